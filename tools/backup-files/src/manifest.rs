//! The manifest of a backup: its queues, and the files with their messages.

use serde::{Deserialize, Serialize};
use warren_ranges::RangeSet;

/// The version of the files' format. Later versions of Warren read all earlier ones.
pub(super) const FORMAT: u32 = 1;

/// The contents of a backup, stored in [`super::storage::MANIFEST`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of the format.
    pub format: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's number, which no other cluster has.
    pub number: u64,
    /// What was backed up.
    #[serde(default)]
    pub scope: Scope,
    /// When it was made, in milliseconds since 1970.
    pub time: u64,
    /// The queues, by virtual host and name. A partitioned queue has an entry for each partition, in order.
    pub queues: Vec<SavedQueue>,
    /// The queues that the cluster could not read completely. Releases up to 0.4.0 did not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<Unread>,
}

/// A queue that could not be read completely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The reason.
    pub why: String,
    /// The time of the previous backup, if messages of the queue were kept from it.
    pub earlier: Option<u64>,
}

/// Groups the entries of a manifest by queue.
pub(super) fn by_queue(entries: &[SavedQueue]) -> impl Iterator<Item = &[SavedQueue]> {
    entries.chunk_by(|one, other| (&one.vhost, &one.name) == (&other.vhost, &other.name))
}

/// The scope of a backup: everything, a virtual host, or a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// Only this virtual host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// Only this queue of it, and the partitions of the super stream with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
}

impl Scope {
    /// The scope for these options. A queue is one of vhost `/` unless another one is given.
    #[must_use]
    pub fn new(vhost: Option<&String>, queue: Option<&String>) -> Self {
        let vhost = vhost.cloned().or_else(|| queue.map(|_| "/".to_owned()));
        Self { vhost, queue: queue.cloned() }
    }

    /// Whether it covers a queue, other than as a partition.
    pub(super) fn has(&self, vhost: &str, queue: &str) -> bool {
        let is_selected = |filter: &Option<String>, name: &str| filter.as_ref().is_none_or(|filter| filter == name);
        is_selected(&self.vhost, vhost) && is_selected(&self.queue, queue)
    }
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (&self.vhost, &self.queue) {
            (Some(vhost), Some(queue)) => write!(f, "queue '{queue}' in vhost '{vhost}'"),
            (Some(vhost), None) => write!(f, "vhost '{vhost}'"),
            (None, _) => f.write_str("everything"),
        }
    }
}

/// A queue, or one of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedQueue {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Its id in its cluster.
    pub id: u64,
    /// When the queue was read, in milliseconds since 1970. Earlier than the backup's if the queue could not be read then.
    pub time: u64,
    /// The number of the next message after that moment.
    pub next: u64,
    /// The first and last numbers of messages that the cluster could not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<(u64, u64)>,
    /// Its messages, in order.
    pub files: Vec<SavedFile>,
    /// A stream's producers and stored offsets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<SavedFile>,
    /// The states of its messages, such as delivery counts, and its deduplication keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_state: Option<SavedFile>,
}

impl SavedQueue {
    /// The files with its messages and states.
    pub(super) fn all_files(&self) -> impl Iterator<Item = &SavedFile> {
        self.files.iter().chain(&self.state).chain(&self.saved_state)
    }

    /// How many messages its files have.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.files.iter().map(SavedFile::messages).sum()
    }
}

/// A file with messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFile {
    /// Its path in the backup.
    pub name: String,
    /// SHA-256 of it, in hexadecimal digits.
    pub sha256: String,
    /// The first and last numbers of the messages in it.
    pub numbers: Vec<(u64, u64)>,
}

impl SavedFile {
    /// How many messages it has.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.numbers.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// The numbers of its messages.
    pub(super) fn set(&self) -> RangeSet {
        self.numbers.iter().map(|(first, last)| *first..last + 1).collect()
    }
}
