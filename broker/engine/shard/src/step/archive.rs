//! A shard's reports about a queue's archive (§7).

use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_replication::archive::Archive;
use warren_types::{Epoch, Index};

/// The archiver's view of a queue that this process leads, and that is archived or has an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveProgress {
    /// The epoch of the leadership.
    pub epoch: Epoch,
    /// Whether the rules ask for uploads. Otherwise the archive remains from an earlier policy.
    pub is_archiving: bool,
    /// See [`warren_replication::Replica::archive_pauses`].
    pub pauses: u32,
    /// Whether the queue is a stream, whose compacted entries may lack tombstones.
    pub is_stream: bool,
    /// Whether the inherited log is committed. Until then the other fields may be outdated, and changes are ignored.
    pub may_archive: bool,
    /// The committed state of the archive; `None` before the first change.
    pub archive: Option<Archive>,
    /// The committed entries that the archive lacks.
    pub unarchived: Range<Index>,
    /// Their approximate size in bytes.
    pub unarchived_bytes: u64,
    /// A restore can replay them only from a checkpoint that includes this entry.
    pub replayable_from: Index,
    /// Whether a restore from the archive would miss something that is committed.
    pub has_unarchived_changes: bool,
    /// Whether more archived bytes are local than the rules allow, and can be offloaded.
    pub can_offload: bool,
}

/// Where a replica's log is stored. All sizes are approximate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveStatus {
    /// The bytes that wait for their upload.
    pub unarchived_bytes: u64,
    /// The bytes that only the bucket holds, from the oldest message on.
    pub offloaded_bytes: u64,
    /// The bytes on this node's disk, including the unarchived ones.
    pub local_bytes: u64,
    /// Whether offloading has stopped at a message that must stay local (§7.7).
    pub is_pinned: bool,
}
