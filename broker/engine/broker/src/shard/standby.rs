//! Reads queues for a standby site, and updates the copies there.

use std::collections::BTreeMap;
use std::time::Instant;

use warren_replication::record;
use warren_shard::standby::{Contents, Query, Snapshot, Update};
use warren_shard::step::Input;
use warren_types::{Position, QueueId};

use super::mailbox::Mail;
use super::{Shards, now};
use crate::storage::backup::{Saved, is_live};
use crate::storage::integrity::LogReader;

/// How many bytes of a log are read at a time.
const READ_BYTES: usize = 256 << 10;
const MAX_BOOKMARKS: usize = 4_096;

/// For each queue that is read from the bucket: the last entry that was read, and the offset after it. One request may be
/// too short to get from a mark of the log to the wanted message.
pub(super) type Bookmarks = parking_lot::Mutex<BTreeMap<QueueId, (Position, u64)>>;

impl Shards {
    /// The committed contents of each of these queues; see [`warren_shard::Shard::contents`].
    pub async fn contents(&self, queues: &[(QueueId, u64)]) -> Vec<Option<Contents>> {
        let ask =
            |&(queue, from): &(QueueId, u64)| self.of(queue).inspect(move |shard| shard.contents(now(), queue, from));
        let asked: Vec<_> = queues.iter().map(ask).collect();
        let mut contents = Vec::with_capacity(asked.len());
        for answer in asked {
            contents.push(answer.await);
        }
        contents
    }

    /// Like [`Self::contents`] for one queue, together with its state at the same instant. The request is sent before
    /// the future is polled.
    pub fn snapshot(&self, query: Query) -> impl Future<Output = Option<Snapshot>> + use<> {
        self.of(query.queue).inspect(move |shard| {
            let contents = shard.contents(now(), query.queue, query.from)?;
            Some(Snapshot::of(contents, shard.replica(query.queue)?.queue_state(), query))
        })
    }

    /// Reads consecutive live messages, starting at offset `from`. Stops at an entry that is damaged or has been
    /// released, or when `budget` bytes are used up. Also returns whether it has reached the end: the last live
    /// offsets of a stream may have no message. Blocks on the disk, and until `deadline` on the bucket.
    pub fn read_live(
        &self,
        queue: QueueId,
        contents: &Contents,
        from: u64,
        budget: &mut usize,
        deadline: Instant,
    ) -> (Vec<Saved>, bool) {
        let live = &contents.live;
        let mut index = contents.entry;
        let mut found = Vec::new();
        let mut wanted = live.first_from(from);
        let is_usable = |(last, end): &(Position, u64)| Some(*end) <= wanted && !contents.log.contradicts(*last);
        let mut bookmark = self.inner.bookmarks.lock().remove(&queue).filter(is_usable);
        index = bookmark.map_or(index, |(last, _)| index.max(last.index.next()));
        let mut reader = LogReader::new(&*self.inner.store, self, queue, contents.log.clone());
        let mut entries = Vec::new().into_iter();
        while let Some(first) = wanted.filter(|_| *budget > 0) {
            if entries.len() == 0 {
                reader = reader.with_bucket_timeout(deadline.saturating_duration_since(Instant::now()));
                // The standby's next request finds the entry repaired or downloaded, or goes to another leader.
                entries = reader.read(index, READ_BYTES).unwrap_or_default().into_iter();
            }
            let Some(entry) = entries.next() else { break };
            index = record::index_after(index, std::slice::from_ref(&entry));
            let Ok(offsets) = record::offsets(&entry) else { break };
            if first < offsets.end {
                let read = record::time(&entry).ok().zip(record::messages(&entry).ok());
                let Some((time, messages)) = read.filter(|_| offsets.start <= first) else { break };
                let messages = messages
                    .into_iter()
                    .filter(|(offset, message)| offset.0 + message.span() > first && is_live(live, *offset, message));
                found.extend(messages.map(|(offset, message)| Saved { offset, time, message }));
                wanted = live.first_from(offsets.end);
            }
            bookmark = record::position(&entry).ok().map(|last| (last, offsets.end));
            // The search for the first message is free, so that every call makes progress.
            if !found.is_empty() {
                *budget = budget.saturating_sub(entry.len());
            }
        }
        if let Some(bookmark) = bookmark.filter(|(last, _)| contents.log.offloaded.contains(&last.index)) {
            let mut bookmarks = self.inner.bookmarks.lock();
            if bookmarks.len() >= MAX_BOOKMARKS {
                bookmarks.pop_first();
            }
            bookmarks.insert(queue, bookmark);
        }
        (found, wanted.is_none())
    }

    /// Updates a standby site's copy of a queue, if this node leads it.
    pub fn follow(&self, queue: QueueId, update: Update) {
        self.of(queue).put(Mail::Input(Input::Follow(queue, Box::new(update))));
    }
}
