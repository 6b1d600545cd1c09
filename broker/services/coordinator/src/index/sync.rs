//! Makes an entry and its stream's position agree. A pending entry is written to the stream, and any other entry follows
//! the stream. A task per entry repeats this until it succeeds, and serves all requests that arrive meanwhile together.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use warren_types::QueueId;

use super::{Committed, Entry, Key, Listing, OffsetIndex, agrees};
use crate::ports::Failure;

/// How often a task repeats a failed attempt.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How many writes one attempt makes while other nodes change the same offset.
const MAX_WRITES: usize = 8;
/// How long a commit waits for its stream. Its entry is durable by then, so the commit succeeds in either case.
const STREAM_WAIT: Duration = Duration::from_secs(1);
/// How long a write to a stream waits for its entry.
pub(super) const ENTRY_WAIT: Duration = Duration::from_secs(5);

/// The entries that have a task.
pub(super) type Backlog = Mutex<HashMap<Key, Waiting>>;

pub(super) struct Waiting {
    /// The start of the task, or its last success. Waits end relative to it, so one stalled stream delays only one request.
    since: Instant,
    /// Reports the next success to the requests that arrived before its attempt began.
    next: Option<watch::Sender<bool>>,
}

impl OffsetIndex {
    /// Updates the index after a position was changed in its stream, or before it is read there. The update continues
    /// until it succeeds, also if the future is dropped. The future returns whether it has succeeded in time.
    pub fn follow(
        self: &Arc<Self>,
        vhost: &str,
        stream: QueueId,
        name: &[u8],
    ) -> impl Future<Output = bool> + Send + use<> {
        let key = self.table(vhost).and_then(|table| Key::of_position(table, stream, name));
        let synced = key.map(|key| self.schedule(key, Instant::now(), ENTRY_WAIT));
        async move {
            match synced {
                Some(synced) => synced.await,
                None => true,
            }
        }
    }

    /// Requests a synchronization. The future waits for it, at most for `limit` from `since`.
    pub(super) fn schedule(
        self: &Arc<Self>,
        key: Key,
        since: Instant,
        limit: Duration,
    ) -> impl Future<Output = bool> + Send + use<> {
        let mut backlog = self.backlog.lock();
        let waiting = backlog.entry(key).or_insert_with_key(|key| {
            warren_tasks::spawn("kafka-index", Arc::clone(self).serve(key.clone()));
            Waiting { since, next: None }
        });
        let mut done = waiting.next.get_or_insert_with(|| watch::Sender::new(false)).subscribe();
        let deadline = waiting.since + limit;
        async move { matches!(timeout_at(deadline, done.changed()).await, Ok(Ok(()))) }
    }

    async fn serve(self: Arc<Self>, key: Key) {
        while let Some(done) = self.take_requests(&key) {
            let mut result = self.sync(&key).await;
            while result == Err(Failure::Unavailable) && self.cluster.check_leader(key.table) != Err(Failure::Deleted) {
                sleep(RETRY_INTERVAL).await;
                result = self.sync(&key).await;
            }
            match result {
                Ok(_) => _ = done.send(true),
                Err(failure) => {
                    let group = String::from_utf8_lossy(&key.group);
                    tracing::warn!(%group, stream = %key.stream, ?failure, "cannot synchronize a group's offset");
                }
            }
            self.backlog.lock().entry(key.clone()).and_modify(|waiting| waiting.since = Instant::now());
        }
    }

    /// Takes the requests for the next attempt. Without any, the entry leaves the backlog.
    fn take_requests(&self, key: &Key) -> Option<watch::Sender<bool>> {
        let mut backlog = self.backlog.lock();
        let requests = backlog.get_mut(key)?.next.take();
        if requests.is_none() {
            backlog.remove(key);
        }
        requests
    }

    /// One attempt. Returns `false` if the index has no room for the offset, and has recorded a gap instead.
    pub(super) async fn sync(&self, key: &Key) -> Result<bool, Failure> {
        for _ in 0..MAX_WRITES {
            let position = match self.ask_stream(key.stream, key.group.clone()).await {
                Err(Failure::Deleted) => return self.forget(key).await.map(|()| true),
                other => other?,
            };
            // Read second: the write below then cannot replace the position of a later commit.
            let entry = self.read(key).await?;
            let offset = entry.as_ref().and_then(|entry| entry.offset.as_ref());
            let is_same = agrees(offset, position.as_ref());
            if let Some(entry) = entry.as_ref().filter(|entry| entry.is_pending) {
                if is_same || self.write_stream(key, position.map(|it| it.offset), entry).await? {
                    self.complete(key, entry).await?;
                }
            } else if is_same {
                return Ok(true);
            } else if !self.adopt(key, entry.as_ref()).await? {
                return self.add_gap(key.table, key.stream).await.map(|()| false);
            }
        }
        Err(Failure::Unavailable)
    }

    /// Copies the stream's position into an entry that is not pending. Returns `false` if the index has no room.
    async fn adopt(&self, key: &Key, old: Option<&Entry>) -> Result<bool, Failure> {
        // Only a position that is read after the entry is known not to be older than the entry.
        let position = self.ask_stream(key.stream, key.group.clone()).await?;
        if agrees(old.and_then(|old| old.offset.as_ref()), position.as_ref()) {
            return Ok(true);
        }
        // An existing entry must follow in any case, because readers would otherwise use its old offset.
        let length = position.as_ref().filter(|_| old.is_none()).map_or(0, |it| it.metadata.len());
        if !self.has_room_for(key.table, length).await? {
            return Ok(false);
        }
        match self.replace(key, old, &Entry::new(position.map(Committed::of), false)).await {
            Err(Failure::Full) if old.is_none() => Ok(false),
            other => other.map(|_| true),
        }
    }

    /// Removes the entry of a stream that the catalog no longer has.
    async fn forget(&self, key: &Key) -> Result<(), Failure> {
        if self.cluster.check_leader(key.stream) != Err(Failure::Deleted) {
            return Err(Failure::Unavailable);
        }
        match self.read(key).await? {
            Some(old) => self.replace(key, Some(&old), &Entry::new(None, false)).await.map(drop),
            None => Ok(()),
        }
    }

    async fn write_stream(&self, key: &Key, expected: Option<u64>, entry: &Entry) -> Result<bool, Failure> {
        let position = entry.offset.as_ref().and_then(Committed::position);
        self.cluster.swap(key.stream, key.group.clone(), expected, position).await
    }

    /// Records that the stream has a pending entry's offset. The version stays, so a concurrent commit does not conflict.
    async fn complete(&self, key: &Key, entry: &Entry) -> Result<(), Failure> {
        self.replace(key, Some(entry), &Entry { is_pending: false, ..entry.clone() }).await.map(drop)
    }

    /// Writes a commit to its stream, after its pending entry has replaced `old`. It waits briefly and only for a stream
    /// with a leader, so that other protocols and backups normally see every acknowledged commit.
    ///
    /// Fails if the stream refuses writes, as it does while a standby site takes over.
    pub(crate) async fn write_through(
        self: &Arc<Self>,
        key: Key,
        old: Option<Entry>,
        new: Entry,
        since: Instant,
    ) -> Result<(), Failure> {
        let has_leader = self.cluster.check_leader(key.stream).is_ok();
        let mut result = Ok(());
        // An entry that was not pending tells what the stream holds, which saves reading it.
        if has_leader && old.as_ref().is_none_or(|old| !old.is_pending) {
            let expected = old.and_then(|old| u64::try_from(old.offset?.offset).ok());
            match timeout_at(since + STREAM_WAIT, self.write_stream(&key, expected, &new)).await {
                Ok(Ok(true)) => {
                    let index = Arc::clone(self);
                    warren_tasks::spawn("kafka-index", async move {
                        if index.complete(&key, &new).await.is_err() {
                            index.retry(key);
                        }
                    });
                    return Ok(());
                }
                Ok(Err(Failure::Unavailable)) => result = Err(Failure::Unavailable),
                _ => {}
            }
        }
        let synced = self.schedule(key, since, STREAM_WAIT);
        if has_leader && result.is_ok() {
            synced.await;
        }
        result
    }

    /// Requests a synchronization without waiting for it.
    pub(crate) fn retry(self: &Arc<Self>, key: Key) {
        drop(self.schedule(key, Instant::now(), Duration::ZERO));
    }

    /// Resumes the writes that a failed node has left pending, and removes the entries of deleted streams. `missing` has the
    /// streams that the previous call did not find: this node's catalog may lag behind the creation of a stream.
    pub(crate) async fn sweep(self: &Arc<Self>, entries: &Listing, missing: &mut Vec<QueueId>) {
        let suspects = std::mem::take(missing);
        for (key, entry) in entries {
            let is_due = if self.cluster.check_leader(key.stream) == Err(Failure::Deleted) {
                missing.push(key.stream);
                suspects.binary_search(&key.stream).is_ok()
            } else {
                entry.as_ref().is_ok_and(|entry| entry.is_pending)
            };
            if is_due {
                self.retry(key.clone());
            }
            tokio::task::consume_budget().await;
        }
        missing.sort_unstable();
    }
}
