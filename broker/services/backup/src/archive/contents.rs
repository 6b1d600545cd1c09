//! Reads the messages that a queue had at a past time. One pass verifies them and divides them into parts, which
//! `warren restore` then fetches like the files of a backup. The node keeps no state between requests.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use warren_broker::storage::backup::{Extraction, Record, Saved, Wanted};
use warren_bucket::BucketError;
use warren_convert::CODEC;
use warren_http_client::model::{ArchiveContents, ArchivePart};
use warren_replication::archive::Run;
use warren_replication::record;
use warren_types::{Index, QueueId, WallTime};

use super::branches::{self, Branches};
use super::heads::Head;
use super::manifest::Kind;
use super::replay::Entries;
use super::timeline::ClockErrors;
use super::{ArchiveError, document};
use crate::Backups;

/// A part ends with the entry with which it reaches this many bytes of the log.
const PART_BYTES: usize = 4 << 20;

/// The request for the contents of a queue, as a plan states it.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueueRequest {
    pub(super) cluster: u64,
    pub(super) queue: QueueId,
    pub(super) kind: Kind,
    /// The newest head; `None` if it is lost or not written yet.
    pub(super) head: Option<Head>,
    /// The time to restore.
    pub(super) time: WallTime,
    /// The head includes everything that was confirmed at this time.
    pub(super) complete_at: WallTime,
    #[serde(default)]
    pub(super) branches: Branches,
    #[serde(default)]
    pub(super) clock: ClockErrors,
    /// Set if a rollback of the cluster has undone the period from this time up to `time`.
    pub(super) rolled_back_from: Option<WallTime>,
    /// Set if `time` is restorable only for stalled queues: the start of this queue's restore window.
    pub(super) expired_until: Option<WallTime>,
}

/// The request for some messages of a queue, as its contents state it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PartRequest {
    queue: QueueId,
    runs: Vec<Run>,
    first: Index,
    last: Index,
    /// Ascending inclusive ranges of offsets.
    numbers: Vec<(u64, u64)>,
    /// In a delay queue, the due times by offset, in milliseconds since 1970 as backup records have them.
    due: BTreeMap<u64, u64>,
}

impl PartRequest {
    fn add(&mut self, index: Index, saved: &Saved, kind: Kind) {
        let offsets = saved.offsets();
        self.last = index;
        match self.numbers.last_mut() {
            Some((_, last)) if *last + 1 == offsets.start => *last = offsets.end - 1,
            _ => self.numbers.push((offsets.start, offsets.end - 1)),
        }
        if kind == Kind::Delayed {
            self.due.insert(offsets.start, saved.time);
        }
    }

    fn finish(mut self, runs: &[Run]) -> ArchivePart {
        self.runs = runs.iter().filter(|run| run.first <= self.last && self.first <= run.last).copied().collect();
        ArchivePart { request: document::to_json(&self), numbers: self.numbers }
    }

    fn contains(&self, offset: u64) -> bool {
        let range = self.numbers.get(self.numbers.partition_point(|(_, last)| *last < offset));
        range.is_some_and(|(first, _)| *first <= offset)
    }
}

impl Backups {
    /// Reads and verifies all that a queue had at a past time. The result names lost objects and messages.
    ///
    /// # Errors
    /// The bucket is unavailable.
    pub async fn archive_contents(&self, request: &QueueRequest) -> Result<ArchiveContents, ArchiveError> {
        let bucket = self.bucket()?;
        let &QueueRequest { queue, kind, .. } = request;
        let (past, gap) = branches::restore(bucket, request).await?;
        let state = past.replay.state();
        let is_delay_queue = kind == Kind::Delayed;
        let wanted = Wanted { queue, is_delay_queue, has_state: kind == Kind::Stream, has_saved_state: true };
        let mut extraction = Extraction::new(state, wanted);
        let all_entries = || Entries::new(bucket, queue, &past.runs, past.needed, state.applied().index);
        let mut entries = all_entries();
        while is_delay_queue && let Some((_, entry)) = entries.next().await? {
            extraction.learn(&entry);
        }
        let mut entries = all_entries();
        let mut parts = Vec::new();
        let mut part = None::<PartRequest>;
        let mut bytes = 0;
        let mut previous = Index(0);
        while !extraction.is_complete()
            && let Some((index, entry)) = entries.next().await?
        {
            // No part spans a lost object.
            let is_over = bytes >= PART_BYTES || index != previous.next();
            if is_over && let Some(finished) = part.take() {
                parts.push(finished.finish(&past.runs));
            }
            if part.is_none() {
                bytes = 0;
            }
            bytes += entry.len();
            previous = index;
            // Bodies that were dropped while archiving was off count as missing.
            extraction.messages(entry, false, |saved| {
                let begin = || PartRequest { queue, first: index, ..PartRequest::default() };
                part.get_or_insert_with(begin).add(index, &saved, kind);
            });
        }
        parts.extend(part.map(|part| part.finish(&past.runs)));
        let damage = past.damage.clone().or(entries.damage.filter(|_| !extraction.is_complete()));
        let note = serde_json::to_value(extraction.finish()).unwrap_or_default();
        Ok(ArchiveContents {
            parts,
            note,
            ends_at: gap.map(|gap| gap.from.as_millis()),
            end_reason: gap.map(|gap| gap.cause.to_string()),
            has_earlier_positions: past.has_earlier_positions,
            damage,
        })
    }

    /// Reads the messages of a part as backup records.
    ///
    /// # Errors
    /// Any of its entries cannot be read.
    pub async fn archive_part(&self, part: &PartRequest) -> Result<Bytes, ArchiveError> {
        let mut entries = Entries::new(self.bucket()?, part.queue, &part.runs, part.first, part.last);
        let mut records = BytesMut::new();
        let mut bytes = 0;
        while let Some((index, mut entry)) = entries.next().await? {
            if bytes >= PART_BYTES {
                return Err(ArchiveError::NotRestorable("the requested part is too large".to_owned()));
            }
            bytes += entry.len();
            record::add_envelopes(&mut entry, CODEC);
            let damaged = |error| BucketError::Damaged(format!("entry {index} of queue {} ({error})", part.queue));
            let time = record::time(&entry).map_err(damaged)?;
            let messages = record::messages(&entry).map_err(damaged)?;
            for (offset, message) in messages.into_iter().filter(|(offset, _)| part.contains(offset.0)) {
                let time = part.due.get(&offset.0).copied().unwrap_or(time);
                Record::Message(Saved { offset, time, message }).encode(&mut records);
            }
        }
        match entries.damage {
            Some(damage) => Err(ArchiveError::NotRestorable(damage)),
            None => Ok(records.freeze()),
        }
    }
}
