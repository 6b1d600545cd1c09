//! The layout of a bucket. Numbers have a fixed width, so keys sort by their first number.
//!
//! | Key under `CLUSTER/queues/QUEUE/NONCE/` | Type |
//! | --- | --- |
//! | `entries/LAST-FIRST-LAST_TIME-FIRST_TIME-HEADER_LENGTH-CHECKSUM` | [`EntriesKey`] |
//! | `checkpoints/TIME-EPOCH-INDEX-NEEDED-CHECKSUM` | [`CheckpointKey`] |

use std::fmt;

use warren_replication::archive::{ArchivedCheckpoint, WriterId};
use warren_types::{Epoch, Index, Position, QueueId, WallTime};

/// The directory of everything that a cluster writes.
#[must_use]
pub fn cluster_directory(cluster: u64) -> String {
    format!("{cluster:016x}")
}

/// The directory that has a subdirectory for each archived queue.
#[must_use]
pub fn queues_directory(cluster: u64) -> String {
    format!("{}/queues", cluster_directory(cluster))
}

/// The directory that has a subdirectory for each writer of a queue.
#[must_use]
pub fn queue_directory(cluster: u64, queue: QueueId) -> String {
    format!("{}/{queue:020}", queues_directory(cluster))
}

pub(crate) fn entries_directory(queue: QueueId, writer: WriterId) -> String {
    format!("{}/{:016x}/entries", queue_directory(writer.cluster, queue), writer.nonce)
}

pub(crate) fn checkpoints_directory(queue: QueueId, writer: WriterId) -> String {
    format!("{}/{:016x}/checkpoints", queue_directory(writer.cluster, queue), writer.nonce)
}

/// The key of an object with consecutive log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntriesKey {
    /// The queue.
    pub queue: QueueId,
    /// The author.
    pub writer: WriterId,
    /// The last entry.
    pub last: Index,
    /// The first entry.
    pub first: Index,
    /// The time of the last entry.
    pub last_time: WallTime,
    /// The time of the first entry.
    pub first_time: WallTime,
    /// The length of the header in bytes.
    pub header_len: u64,
    /// The CRC-32C of the header, which contains the checksums of the rest.
    pub checksum: u32,
}

impl EntriesKey {
    /// The inverse of `to_string`; `None` for any other key.
    #[must_use]
    pub fn parse(key: &str) -> Option<Self> {
        let Fields { queue, writer, numbers, checksum } = Fields::parse(key)?;
        let [last, first, last_time, first_time, header_len] = numbers;
        let last = Index(last);
        let first = Index(first);
        let last_time = WallTime::from_millis(last_time);
        let first_time = WallTime::from_millis(first_time);
        let parsed = Self { queue, writer, last, first, last_time, first_time, header_len, checksum };
        (first <= last && last.0 < u64::MAX && parsed.to_string() == key).then_some(parsed)
    }
}

impl fmt::Display for EntriesKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, writer, last, first, last_time, first_time, header_len, checksum } = *self;
        let directory = entries_directory(queue, writer);
        let last_time = last_time.as_millis();
        let first_time = first_time.as_millis();
        write!(f, "{directory}/{last:020}-{first:020}-{last_time:015}-{first_time:015}-{header_len:06}-{checksum:08x}")
    }
}

/// The key of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CheckpointKey {
    /// The queue.
    pub queue: QueueId,
    /// The author.
    pub writer: WriterId,
    /// The time and position of the checkpoint.
    pub checkpoint: ArchivedCheckpoint,
    /// The CRC-32C of the object.
    pub checksum: u32,
}

impl CheckpointKey {
    /// The inverse of `to_string`; `None` for any other key.
    #[must_use]
    pub fn parse(key: &str) -> Option<Self> {
        let Fields { queue, writer, numbers, checksum } = Fields::parse(key)?;
        let [time, epoch, index, needed] = numbers;
        let at = Position { epoch: Epoch(epoch), index: Index(index) };
        let checkpoint = ArchivedCheckpoint { at, time, needed: Index(needed) };
        let parsed = Self { queue, writer, checkpoint, checksum };
        (index < u64::MAX && parsed.to_string() == key).then_some(parsed)
    }
}

impl fmt::Display for CheckpointKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ArchivedCheckpoint { at: Position { epoch, index }, time, needed } = self.checkpoint;
        let directory = checkpoints_directory(self.queue, self.writer);
        write!(f, "{directory}/{time:015}-{epoch:020}-{index:020}-{needed:020}-{:08x}", self.checksum)
    }
}

/// The parts that both kinds of key have.
struct Fields<const N: usize> {
    queue: QueueId,
    writer: WriterId,
    /// The decimal numbers of the object's name.
    numbers: [u64; N],
    checksum: u32,
}

impl<const N: usize> Fields<N> {
    fn parse(key: &str) -> Option<Self> {
        let [cluster, _, queue, nonce, _, name] = key.split('/').collect::<Vec<_>>()[..] else { return None };
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let (numbers, checksum) = name.rsplit_once('-')?;
        let numbers: Vec<u64> = numbers.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        Some(Self {
            queue: QueueId(queue.parse().ok()?),
            writer: WriterId { cluster: hex(cluster)?, nonce: hex(nonce)? },
            numbers: numbers.try_into().ok()?,
            checksum: hex(checksum)?.try_into().ok()?,
        })
    }
}
