//! Notices when files change, so that certificates, secrets and keys can be replaced without a restart.
//!
//! Contents are compared, because `cp -p`, `rsync` and image layers preserve modification times.

use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Files whose changes are of interest.
#[derive(Debug)]
pub struct Changes {
    files: Vec<PathBuf>,
    /// The hash of each file; `None` if it could not be read.
    seen: Mutex<Vec<Option<u64>>>,
}

impl Changes {
    /// Notices changes from now on. Read the files after this call, so that none is missed.
    #[must_use]
    pub fn of(files: impl IntoIterator<Item = PathBuf>) -> Self {
        let files = Vec::from_iter(files);
        let seen = Mutex::new(hashes(&files));
        Self { files, seen }
    }

    /// Waits until one of the files has changed since the call before. Only one task may wait.
    pub async fn next(&self) {
        loop {
            let now = hashes(&self.files);
            let seen = std::mem::replace(&mut *self.seen.lock().unwrap_or_else(PoisonError::into_inner), now.clone());
            if now != seen {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn hashes(files: &[PathBuf]) -> Vec<Option<u64>> {
    files.iter().map(|file| hash(file)).collect()
}

fn hash(file: &Path) -> Option<u64> {
    // Reading a pipe would block, or consume its contents.
    let contents = file.is_file().then(|| std::fs::read(file).ok())??;
    let mut hasher = DefaultHasher::new();
    hasher.write(&contents);
    Some(hasher.finish())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_before_one_waits_is_noticed_and_each_only_once() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a");
        let changes = Changes::of([file.clone()]);
        std::fs::write(&file, "x").unwrap();
        tokio::time::timeout(POLL_INTERVAL / 2, changes.next()).await.unwrap();
        tokio::time::timeout(POLL_INTERVAL * 3, changes.next()).await.unwrap_err();
        std::fs::remove_file(&file).unwrap();
        tokio::time::timeout(POLL_INTERVAL * 2, changes.next()).await.unwrap();
    }
}
