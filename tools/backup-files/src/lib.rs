//! The files of `warren backup` and `warren restore`: a cluster's messages and definitions.
//!
//! - `manifest`: the list of queues and files; `definitions`: selects the definitions in a scope
//! - `storage`: a directory or a tar archive; `parts`: splits a queue's messages into files
//! - `save`, `restore`: the transfer from and to a cluster; `topics`: keeps partitions in their places
//! - `records`: reads messages; `lock`: one backup at a time; `earlier`: fills gaps from the previous backup
//! - `past`: presents a past state in a bucket as a backup
//! - `redirect`: presents a queue or virtual host under another name; `isolation`: checks its target
//! - `originals`: finds the messages that a restore must skip
//! - `positions`: keeps restored groups from skipping messages
//! - `subscriptions`: adapts the JMS subscriptions of earlier releases
//!
//! The manifest is written last and completes a backup. Until then, the directory holds the previous one.

mod definitions;
mod earlier;
mod isolation;
mod lock;
mod manifest;
mod originals;
mod parts;
mod past;
mod positions;
mod records;
mod redirect;
mod restore;
mod save;
mod storage;
mod subscriptions;
mod topics;

use std::path::PathBuf;

use warren_http_client::ClientError;

pub use manifest::{Manifest, SavedFile, SavedQueue, Scope, Unread};
pub use originals::Originals;
pub use past::{Gap, Past, Shortfalls};
pub use redirect::Redirected;
pub use restore::{Files, QueueOutcome, Restore};
pub use save::{Summary, save};
pub use storage::{Source, Target, is_archive};

/// The remedies if a queue cannot be compared with the backup.
const NOT_COMPARED_HINT: &str = "repeat the command later, or add --again and accept duplicates";

/// Why a backup or restore failed as a whole.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The cluster does not respond, or rejects the request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The cluster's response ended early or is corrupt.
    #[error("the backup is incomplete; any previous backup is unchanged: {0}")]
    Broken(String),
    /// The node's description of a past state ended early or is invalid.
    #[error("nothing was restored, because the node's response cannot be read: {0}")]
    Plan(serde_json::Error),
    /// The queues of the backup still exist, and could not be compared with it.
    #[error(
        "nothing was restored, because the messages that the queues still have are not known: {0}; {NOT_COMPARED_HINT}"
    )]
    NotCompared(String),
    /// The cluster has topics whose partitions are other streams than in the backup.
    #[error("nothing was restored: {}; delete these topics in the cluster, or restore into another one", .0.join("; "))]
    Misplaced(Vec<String>),
    /// The target of a copy would mix it with live messages, or would not keep it.
    #[error("no messages were restored: {0}")]
    UnsuitableTarget(String),
    /// A file or directory cannot be read or written.
    #[error("{}: {reason}", path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
}
