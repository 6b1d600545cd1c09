//! `warren backup` and `warren restore`: a cluster's messages and definitions as files.
//!
//! - `manifest.rs`: what a backup has in which files
//! - `definitions.rs`: which definitions belong to it
//! - `place.rs`: where it is: in a folder, or in one file
//! - `parts.rs`: which messages come into one file
//! - `saving.rs`, `restoring.rs`: the two ways between files and a cluster
//!
//! A backup is whole as soon as its manifest is there, which comes last. Until then the folder has the
//! backup before.

mod definitions;
mod manifest;
mod parts;
mod place;
mod restoring;
mod saving;

use std::path::PathBuf;

use warren_http_client::ClientError;

pub use manifest::{Manifest, Scope};
pub use place::{Source, Target};
pub use restoring::{Back, Restore};
pub use saving::{Summary, Unread, save};

/// Why there is no backup, or nothing of it comes back.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The cluster does not answer, or refuses.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The cluster's answer broke off.
    #[error("the backup is incomplete; any previous backup is unchanged: {0}")]
    Broken(String),
    /// A file or folder cannot be read or written.
    #[error("{}: {reason}", path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}
