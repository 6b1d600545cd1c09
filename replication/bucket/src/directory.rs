//! Distinguishes a directory bucket that is gone from one that is empty.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Mutex;

use crate::{BucketError, blocking};

/// An empty file that the first write creates. It also keeps deletions from removing the directory itself.
pub(crate) const MARKER: &str = ".warren-bucket";

pub(crate) struct Directory {
    root: PathBuf,
    /// Whether this process has seen the marker. A check holds the lock, so a hung mount occupies only one thread.
    was_marked: Arc<Mutex<bool>>,
}

impl Directory {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, was_marked: Arc::default() }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Fails if the directory does not exist, or has lost its marker, as an unmounted mount point has.
    pub(crate) async fn check(&self, is_write: bool) -> Result<(), BucketError> {
        let root = self.root.clone();
        let mut was_marked = Arc::clone(&self.was_marked).lock_owned().await;
        let checked = blocking(move || check(&root, &mut was_marked, is_write)).await?;
        checked.map_err(|error| BucketError::Unavailable(format!("{}: {error}", self.root.display())))
    }
}

fn check(root: &Path, was_marked: &mut bool, is_write: bool) -> io::Result<()> {
    let marker = root.join(MARKER);
    if !marker.try_exists()? {
        let directory = File::open(root)?;
        if *was_marked {
            return Err(io::Error::other(format!("the file {MARKER} has disappeared; is the directory mounted?")));
        } else if !is_write {
            return Ok(());
        }
        File::create(marker)?.sync_all()?;
        directory.sync_all()?;
    }
    *was_marked = true;
    Ok(())
}
