//! Tests every permission that archiving needs, with a temporary object.

use std::fmt::Display;
use std::path::Path;

use bytes::Bytes;
use tokio::fs;

use crate::{Backend, Bucket};

const DIRECTORY: &str = "doctor";
const CONTENTS: &[u8] = b"Written by `warren doctor`. This object can be deleted.\n";

/// The first operation of [`Bucket::probe`] that failed, with its cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The object was not stored.
    #[error("cannot write an object: {0}")]
    Write(String),
    /// The object was not read back intact.
    #[error("cannot read an object: {0}")]
    Read(String),
    /// The listing failed, or lacked the object.
    #[error("cannot list objects: {0}")]
    List(String),
    /// The object remains in the bucket.
    #[error("cannot delete an object: {0}")]
    Delete(String),
}

impl Bucket {
    /// Writes, reads, lists and deletes an object. Concurrent probes need different nonces.
    ///
    /// # Errors
    /// One of the operations failed.
    pub async fn probe(&self, nonce: u64) -> Result<(), ProbeError> {
        if let Backend::Directory(directory) = &self.0.backend {
            return probe_directory(directory.root(), nonce).await;
        }
        let key = format!("{DIRECTORY}/{nonce:016x}");
        let parts = vec![Bytes::from_static(CONTENTS)];
        self.write(&key, parts.clone()).await.map_err(failed(ProbeError::Write))?;
        let read = self.verify(&key, parts).await.map_err(failed(ProbeError::Read));
        let listed = self.list(DIRECTORY).await.map_err(failed(ProbeError::List));
        let deleted = self.delete(vec![key.clone()]).await.map_err(failed(ProbeError::Delete));
        read?;
        if !listed?.iter().any(|object| object.key == key) {
            return Err(ProbeError::List("a new object is not listed immediately".to_owned()));
        }
        deleted
    }
}

/// A regular write would create the bucket's marker, and running nodes would then accept an unmounted mount point.
async fn probe_directory(root: &Path, nonce: u64) -> Result<(), ProbeError> {
    let path = root.join(format!(".{DIRECTORY}-{nonce:016x}"));
    let written = fs::write(&path, CONTENTS).await.map_err(failed(ProbeError::Write));
    let read = fs::read(&path).await.map_err(failed(ProbeError::Read));
    let listed = fs::read_dir(root).await.map_err(failed(ProbeError::List));
    let deleted = fs::remove_file(&path).await.map_err(failed(ProbeError::Delete));
    written.and(read).and(listed).and(deleted)
}

fn failed<E: Display>(operation: fn(String) -> ProbeError) -> impl Fn(E) -> ProbeError {
    move |error| operation(error.to_string())
}
