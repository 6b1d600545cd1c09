//! The errors of the store. Their messages tell the operator what to do.

use std::path::{Path, PathBuf};

use warren_types::{Index, QueueId};

use crate::identity::ClusterId;

/// Whether an error reports a temporary shortage of disk space, file descriptors or memory. RocksDB and Raft report
/// such causes only as text.
#[must_use]
pub fn is_shortage(error: &dyn std::error::Error) -> bool {
    const CAUSES: [&str; 4] =
        ["No space left on device", "Disk quota exceeded", "Too many open files", "Cannot allocate memory"];
    let text = error.to_string();
    CAUSES.iter().any(|cause| text.contains(cause))
}

/// Whether a write has failed because a compaction could not read one of RocksDB's tables. The next startup replaces
/// the table.
#[must_use]
pub fn is_table_damage(error: &dyn std::error::Error) -> bool {
    const CAUSES: [&str; 3] = ["Corruption", "While pread", "While open a file for random read"];
    let text = error.to_string();
    text.contains(".sst") && CAUSES.iter().any(|cause| text.contains(cause)) && !is_shortage(error)
}

/// The remedy for damage. The node cannot know whether other nodes have its queues.
const DAMAGE_ADVICE: &str = "Delete nothing: this directory may hold the last copy of a queue. If the other nodes \
     are up and `warren queues` shows no queue as down, move the directory away and start the node with an empty one. \
     Otherwise copy the directory, check the disk, and see \"A node cannot open its data directory\" in the \
     troubleshooting guide";

/// The remedy for an error whose text contains one of these causes.
const ADVICE: [(&[&str], &str); 6] = [
    (
        &["Permission denied", "Operation not permitted"],
        "Give the user that runs the node read and write access to the directory and all of its files",
    ),
    (
        &["Read-only file system"],
        "Mount the file system for writing. If the kernel has made it read-only, check the disk first",
    ),
    (&["Not a directory", "File exists"], "Set node.data to a directory"),
    (
        &["Column families not opened"],
        "A newer version of Warren has written it; start that version, and leave the directory as it is",
    ),
    (
        &[crate::page_cache::STALE],
        "Stop the programs that are reading the file, or restart the machine. Then check the disk, which has failed \
         to store a write",
    ),
    (
        &["the file 'vouched'"],
        "The file holds no messages. Move it away and start the node again, which then cannot detect whether its last \
         writes were lost",
    ),
];

/// An error of the store. Only a resource shortage ([`is_shortage`]) may be retried, and never for a write: after a
/// failed write, the contents of the disk are unknown until the store is reopened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the directory open.
    #[error("{} is in use by another process; each node needs its own data directory", path.display())]
    Locked {
        /// The database directory.
        path: PathBuf,
    },
    /// The directory belongs to a node of another name.
    #[error(
        "{} holds the data of node '{found}', but this node is named '{expected}'; give each node its own \
         data directory, or restore node.name",
        path.display()
    )]
    OtherNode {
        /// The database directory.
        path: PathBuf,
        /// The name stored in the directory.
        found: String,
        /// The configured name.
        expected: String,
    },
    /// The directory belongs to another cluster.
    #[error("this node's data belongs to cluster {stored}, not to cluster {given}")]
    OtherCluster {
        /// The cluster that the directory belongs to.
        stored: ClusterId,
        /// The cluster that the node tried to join.
        given: ClusterId,
    },
    /// The directory has a format that this version of the program does not read.
    #[error(
        "{} has storage format {found}, but this version reads formats up to {expected}; start the newer version \
         that has written it, and leave the directory as it is",
        path.display()
    )]
    Format {
        /// The data directory.
        path: PathBuf,
        /// The directory's format.
        found: u64,
        /// The format that this program writes.
        expected: u64,
    },
    /// A file in the directory is damaged, missing or inaccessible.
    #[error("cannot open the data directory {}: {cause}. {advice}", path.display())]
    Unusable {
        /// The data directory.
        path: PathBuf,
        /// The error, which names the file.
        cause: Box<StoreError>,
        /// The remedy to show the operator.
        advice: &'static str,
    },
    /// The disk has too little free space to open the directory.
    #[error(
        "No space left on device: the disk of {} has {} KiB free; {} MiB are required",
        path.display(), free >> 10, required >> 20
    )]
    DiskFull {
        /// The data directory.
        path: PathBuf,
        /// The free bytes.
        free: u64,
        /// The required bytes.
        required: u64,
    },
    /// The database ends before writes that this node has acknowledged, so its write-ahead log is damaged or was rolled
    /// back. A torn last write cannot cause this (§5.5).
    #[error(
        "the write-ahead log ends at sequence {found}, but this node has acknowledged writes up to \
         {vouched}: the log is damaged, or the data directory was rolled back"
    )]
    RolledBack {
        /// The last sequence number in the database.
        found: u64,
        /// The sequence number up to which all writes are known to have been durable.
        vouched: u64,
    },
    /// A write would leave a gap in its log.
    #[error("queue {queue}: entry {expected} is missing from the log, found {found}")]
    Gap {
        /// The queue.
        queue: QueueId,
        /// The expected index.
        expected: Index,
        /// The index that was found instead; 0 if there is none.
        found: Index,
    },
    /// An entry or record on disk cannot be decoded.
    #[error("queue {queue}, index {index}: {reason}")]
    Damaged {
        /// The queue.
        queue: QueueId,
        /// The index of the entry; 0 for the queue's epoch, checkpoint or extent record.
        index: Index,
        /// A description of the damage.
        reason: String,
    },
    /// The node's identity record cannot be decoded.
    #[error("the node's identity in the data directory is damaged: {0}")]
    Identity(&'static str),
    /// The store rejects all writes after a failed one.
    #[error("an earlier write to the data directory has failed; its cause is in the log")]
    Stopped,
    /// RocksDB failed.
    #[error("RocksDB: {0}")]
    Rocks(#[from] rocksdb::Error),
    /// A file outside RocksDB could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

impl StoreError {
    /// Returns a function that adds a path to an I/O error.
    pub(crate) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }

    /// Adds a remedy to an error from opening the data directory, unless the error already has one or is temporary.
    pub(crate) fn with_advice(self, data: &Path) -> Self {
        if is_shortage(&self) || matches!(self, Self::Locked { .. } | Self::OtherNode { .. } | Self::Format { .. }) {
            return self;
        }
        let text = self.to_string();
        let known = ADVICE.iter().find(|(causes, _)| causes.iter().any(|cause| text.contains(cause)));
        let advice = known.map_or(DAMAGE_ADVICE, |(_, advice)| advice);
        Self::Unusable { path: data.to_owned(), cause: Box::new(self), advice }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_is_recognized_by_its_message() {
        for (number, is) in [(28, true), (122, true), (24, true), (23, true), (12, true), (5, false), (13, false)] {
            let source = std::io::Error::from_raw_os_error(number);
            assert_eq!(is_shortage(&StoreError::File { path: PathBuf::from("db"), source }), is, "{number}");
        }
    }
}
