//! The archive of a queue (§7): the part of its log that a bucket holds. The core never touches the bucket. It records
//! what the leader's node has uploaded and verified, and decides which entries the replicas must keep.

mod encoding;
mod replay;

use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_types::{Index, Offset, Position};

use crate::notes::Note;
use crate::record::{Entry, Record};

pub use replay::Replay;

/// The maximum number of [`LocalPart`]s. Smaller parts release more evenly, but every note repeats all of them.
const MAX_LOCAL_PARTS: usize = 32;

/// The author of objects: one leader process in one epoch. It uploads only committed entries of one log, so all of its
/// objects agree, even if they overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriterId {
    /// The ID that the cluster had at the time.
    pub cluster: u64,
    /// A random number, because a cluster that is restored from disk snapshots reuses epochs (§5.5).
    pub nonce: u64,
}

/// Consecutive entries whose objects have the same writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Run {
    /// The writer.
    pub writer: WriterId,
    /// The first entry.
    pub first: Index,
    /// The last entry.
    pub last: Index,
}

/// A checkpoint from which a restore can replay the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ArchivedCheckpoint {
    /// The last entry that its state includes.
    pub at: Position,
    /// When it was taken, in milliseconds since 1970.
    pub time: u64,
    /// No earlier entry holds a message that is live in this checkpoint, or in any later state.
    pub needed: Index,
}

/// Archived entries that replicas may still have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct LocalPart {
    last: Index,
    bytes: u64,
}

/// A queue's archive. Its size depends on the number of leaders, but not on the number of objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Archive {
    /// Every change raises it by one. A note takes effect only with a higher version, so of two changes to the same
    /// state, only the first applies.
    pub version: u64,
    /// Ascending. Entries between two runs were settled and released while archiving was off.
    pub runs: Vec<Run>,
    /// The last archived entry.
    pub end: Index,
    /// The time of that entry, in milliseconds since 1970; 0 after [`Change::Rewind`].
    pub time: u64,
    /// The size of all entries that were ever uploaded, in bytes.
    pub uploaded_bytes: u64,
    /// The entries up to this one may exist only in the bucket.
    pub offloaded: Index,
    /// The entries up to this one are needed by neither readers nor restores, so their objects may be deleted.
    pub expired: Index,
    /// The objects up to this entry have been deleted.
    pub swept: Index,
    /// The newest checkpoint in the bucket.
    pub checkpoint: Option<ArchivedCheckpoint>,
    /// The last entry that a restore would miss. An upload is due while it is after `end`.
    pub changed: Index,
    local: Vec<LocalPart>,
}

/// The archived entries that stay on each replica's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalLimit {
    /// The size of the newest ones.
    pub bytes: u64,
    /// This message stays too, and so do all later ones.
    pub pinned: Option<Offset>,
}

impl LocalLimit {
    /// A limit that depends only on the size.
    #[must_use]
    pub const fn of(bytes: u64) -> Self {
        Self { bytes, pinned: None }
    }
}

/// A change of an archive, which the leader's node proposes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// Committed entries are in the bucket, and were read back and verified.
    Uploaded {
        /// The author of their objects.
        writer: WriterId,
        /// The first of them.
        first: Index,
        /// The last of them.
        last: Position,
        /// The time of the last one, in milliseconds since 1970.
        time: u64,
        /// Their size in bytes.
        bytes: u64,
    },
    /// A checkpoint is in the bucket, and was read back and verified.
    Checkpointed(ArchivedCheckpoint),
    /// Only applies the limit on local bytes, as the other changes do too.
    Offload,
    /// No restore starts before this checkpoint any more.
    Expire(ArchivedCheckpoint),
    /// The objects of the expired entries up to this one have been deleted.
    Swept(Index),
    /// The bucket lacks recorded objects, or compaction has removed tombstones of their records. Forgets the checkpoint
    /// and the entries that are neither offloaded nor expired, so that they are uploaded again. It offloads nothing.
    Rewind,
}

impl Archive {
    /// The run that holds an entry.
    #[must_use]
    pub fn run_of(&self, index: Index) -> Option<Run> {
        let run = self.runs.get(self.runs.partition_point(|run| run.last < index))?;
        (run.first <= index).then_some(*run)
    }

    /// Whether the bucket holds all of these entries.
    #[must_use]
    pub fn covers(&self, mut entries: Range<Index>) -> bool {
        while !entries.is_empty() {
            let Some(run) = self.run_of(entries.start) else { return false };
            entries.start = run.last.next();
        }
        true
    }

    /// The entry after which the archive has no gaps. It holds all live messages up to its end from there on.
    pub(crate) fn base(&self) -> Index {
        let joined = |base: Index, run: &Run| if run.last == base { run.first.before() } else { base };
        self.runs.iter().rfold(self.end, joined)
    }

    /// Appends uploaded entries of this size in bytes.
    pub(crate) fn extend(&mut self, added: Run, time: u64, bytes: u64) {
        match self.runs.last_mut() {
            Some(run) if run.writer == added.writer && run.last.next() == added.first => run.last = added.last,
            _ => self.runs.push(added),
        }
        self.end = added.last;
        self.time = time;
        self.uploaded_bytes = self.uploaded_bytes.saturating_add(bytes);
        self.local.push(LocalPart { last: added.last, bytes });
        if self.local.len() > MAX_LOCAL_PARTS {
            let merged = |nth: &usize| self.local[*nth - 1].bytes.saturating_add(self.local[*nth].bytes);
            let nth = (1..self.local.len()).min_by_key(merged).unwrap_or(1);
            self.local[nth].bytes = merged(&nth);
            self.local.remove(nth - 1);
        }
    }

    /// Drops the entries up to `through`.
    pub(crate) fn expire(&mut self, through: Index) {
        self.expired = self.expired.max(through);
        self.runs.retain(|run| run.last > through);
        if let Some(run) = self.runs.first_mut() {
            run.first = run.first.max(through.next());
        }
    }

    /// Applies [`Change::Rewind`] at this commit index.
    pub(crate) fn rewind(&mut self, commit: Index) {
        let end = self.offloaded.max(self.expired);
        self.runs.retain(|run| run.first <= end);
        if let Some(run) = self.runs.last_mut() {
            run.last = run.last.min(end);
        }
        self.end = end;
        self.time = 0;
        self.checkpoint = None;
        self.changed = commit;
        self.local.clear();
    }

    /// The last entry to offload so that at most `max_bytes` of archived entries stay local. It is within `allowed`.
    pub(crate) fn offload_point(&self, max_bytes: u64, allowed: Range<Index>) -> Option<Index> {
        let mut kept = 0u64;
        let excess = self.local.iter().rev().skip_while(|part| {
            kept = kept.saturating_add(part.bytes);
            kept <= max_bytes
        });
        excess.map(|part| part.last).find(|last| allowed.contains(last))
    }

    /// Stops tracking the sizes of the entries up to `through`, which are released or offloaded.
    pub(crate) fn forget_local(&mut self, through: Index) {
        self.local.retain(|part| part.last > through);
    }
}

/// Whether a restore depends on this entry. Failovers and the archive's own notes do not count, so that an idle queue
/// causes no uploads.
pub(crate) fn affects_restore(entry: &Entry) -> bool {
    entry.messages > 0
        || entry.records.iter().any(|record| match record {
            Record::Note(note) => !matches!(
                note,
                Note::Archive(_)
                    | Note::Counters(_)
                    | Note::MaxTimestamp(_)
                    | Note::Recipients(_)
                    | Note::Undelivered(_)
                    | Note::Usage(_)
            ),
            Record::EpochStart { unclean, .. } => *unclean,
            Record::Watermark(_) | Record::EndSession(_) | Record::EndOrigin(_) => false,
            _ => true,
        })
}

#[cfg(test)]
mod tests;
