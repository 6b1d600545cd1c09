//! The partitions that one consumer fetches.
//!
//! A partition that has been read to its end gets a *watch*: a fetch without messages, which waits at the leader until
//! the stream's bounds change. Watches outlive requests, and follow failovers. A request handles only the *active*
//! partitions: those that it names, whose watches have ended, or that have unread records or an error.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};
use warren_catalog::Verb;
use warren_client_layer::streams::{Bounds, Isolation, Offset, Stream, StreamError};
use warren_kafka::messages::fetch::Request;
use warren_kafka::{ErrorCode, Uuid};

use super::isolation;
use crate::dispatch::Boxed;
use crate::error::Failure;
use crate::exchange;
use crate::session::Session;
use crate::topic_cache::CatalogChanges;

/// How long a partition may take to answer before the others are returned without it.
pub(super) const SLOW_PARTITION: Duration = Duration::from_secs(5);
/// How long a watch lasts without a change. Its end proves that the leader is reachable, and renews the authorization.
const WATCH_TIME: Duration = Duration::from_secs(5);

/// A partition as the client names it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The topic's name or its ID, depending on the request's version.
    pub(super) topic: Arc<(String, Uuid)>,
    pub(super) partition: i32,
}

/// Dropping it cancels the watch.
struct Watch(AbortHandle);

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The state of one partition.
#[derive(Default)]
pub(super) struct Cursor {
    /// The client's fetch offset, and its limit in bytes.
    pub(super) offset: u64,
    pub(super) max_bytes: usize,
    /// `None` until it is opened, and after an error.
    pub(super) stream: Option<Stream>,
    pub(super) error: ErrorCode,
    /// The bounds at the last read, and the version of those in the last response.
    pub(super) bounds: Bounds,
    pub(super) reported: Option<u64>,
    watch: Option<Watch>,
    is_active: bool,
}

impl Cursor {
    fn is_at_end(&self, offset: u64, isolation: Isolation) -> bool {
        (self.bounds.limit(isolation)..=self.bounds.end).contains(&Offset(offset))
    }

    /// Whether a read from this offset would return nothing new.
    pub(super) fn is_idle(&self, offset: u64, isolation: Isolation) -> bool {
        self.watch.is_some() && self.is_at_end(offset, isolation)
    }

    /// Closes the stream. The next request opens it again.
    pub(super) fn fail(&mut self, error: StreamError) {
        self.stream = None;
        self.watch = None;
        self.error = match error {
            // Clients refresh their metadata and retry after this error.
            StreamError::Unavailable => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            other => Failure::from(other).code,
        };
    }
}

/// The partition whose watch has ended, and the result.
type Change = (Key, Result<(), StreamError>);

pub(super) struct Cursors {
    pub(super) all: HashMap<Key, Cursor>,
    /// The active partitions, in the order in which they are read.
    pub(super) active: Vec<Key>,
    pub(super) isolation: Isolation,
    watches: FuturesUnordered<Abortable<Boxed<Change>>>,
    catalog: CatalogChanges,
}

impl Cursors {
    pub(super) fn new(session: &Session) -> Self {
        Self {
            all: HashMap::new(),
            active: Vec::new(),
            isolation: Isolation::Uncommitted,
            watches: FuturesUnordered::new(),
            catalog: CatalogChanges::of(session.broker()),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    /// Applies a full request. All of its partitions become active, in its order.
    pub(super) fn replace(&mut self, request: &Request) {
        self.active.clear();
        self.all.values_mut().for_each(|cursor| cursor.is_active = false);
        self.add(request);
        self.all.retain(|_, cursor| cursor.is_active);
        self.set_isolation(request);
    }

    /// Applies an incremental request.
    pub(super) fn update(&mut self, request: &Request) {
        self.add(request);
        for forgotten in &request.forgotten_topics_data {
            let topic = Arc::new((forgotten.topic.clone(), forgotten.topic_id));
            for &partition in &forgotten.partitions {
                self.all.remove(&Key { topic: Arc::clone(&topic), partition });
            }
        }
        self.active.retain(|key| self.all.contains_key(key));
        self.set_isolation(request);
    }

    fn add(&mut self, request: &Request) {
        for wanted in &request.topics {
            let topic = Arc::new((wanted.topic.clone(), wanted.topic_id));
            for partition in &wanted.partitions {
                let key = Key { topic: Arc::clone(&topic), partition: partition.partition };
                let cursor = self.all.entry(key.clone()).or_default();
                // A negative offset is out of range, like one beyond the end.
                cursor.offset = u64::try_from(partition.fetch_offset).unwrap_or(i64::MAX as u64);
                cursor.max_bytes = partition.partition_max_bytes.max(1) as usize;
                activate(&mut self.active, &key, cursor);
            }
        }
    }

    fn set_isolation(&mut self, request: &Request) {
        let wanted = isolation(request.isolation_level);
        if std::mem::replace(&mut self.isolation, wanted) != wanted {
            for (key, cursor) in &mut self.all {
                cursor.watch = None;
                activate(&mut self.active, key, cursor);
            }
        }
    }

    /// Activates the partitions that have changed since the last request, and opens the streams that are not open. A
    /// change of the catalog may concern any topic or permission, so all streams are then opened again.
    pub(super) async fn refresh(&mut self, session: &Session) {
        self.collect_changes();
        let is_outdated = self.catalog.take();
        if is_outdated {
            self.all.iter_mut().for_each(|(key, cursor)| activate(&mut self.active, key, cursor));
        }
        for key in &self.active {
            let Some(cursor) = self.all.get_mut(key).filter(|it| is_outdated || it.stream.is_none()) else { continue };
            let opened = open(session, key).await;
            cursor.error = opened.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
            if opened.as_ref().ok().map(Stream::id) != cursor.stream.as_ref().map(Stream::id) {
                cursor.stream = opened.ok();
                cursor.watch = None;
            }
        }
    }

    /// Starts a watch if a read of the active partition with this index has reached its end at `next`.
    pub(super) fn watch(&mut self, index: usize, next: u64) {
        let key = &self.active[index];
        let Some(cursor) = self.all.get_mut(key) else { return };
        let is_needed = cursor.watch.is_none() && cursor.is_at_end(next, self.isolation);
        let Some(stream) = cursor.stream.as_ref().filter(|_| is_needed) else { return };
        let key = key.clone();
        let deadline = Instant::now() + WATCH_TIME + SLOW_PARTITION;
        let changed = timeout_at(deadline, stream.changed(cursor.bounds, self.isolation, WATCH_TIME));
        let change: Boxed<Change> =
            Box::pin(async move { (key, changed.await.unwrap_or(Err(StreamError::Unavailable))) });
        let (watch, handle) = abortable(change);
        cursor.watch = Some(Watch(handle));
        self.watches.push(watch);
    }

    /// Waits until a watch has ended, and activates its partition. Cancel safe.
    pub(super) async fn changed(&mut self) {
        while let Some(ended) = self.watches.next().await {
            let Ok(change) = ended else { continue };
            self.on_change(change);
            return self.collect_changes();
        }
        std::future::pending().await
    }

    fn collect_changes(&mut self) {
        // An exhausted budget of the task would hide answers that have arrived.
        while let Some(Some(ended)) = unconstrained(self.watches.next()).now_or_never() {
            let Ok(change) = ended else { continue };
            self.on_change(change);
        }
    }

    fn on_change(&mut self, (key, result): Change) {
        let Some(cursor) = self.all.get_mut(&key) else { return };
        cursor.watch = None;
        if let Err(error) = result {
            cursor.fail(error);
        }
        activate(&mut self.active, &key, cursor);
    }

    /// Ends a request. `has_records` is set for each active partition that has returned records. These partitions move
    /// to the end, so that all get their turn in responses of limited size.
    pub(super) fn finish(&mut self, has_records: &[bool]) {
        let mut active: Vec<_> = has_records.iter().zip(self.active.drain(..)).collect();
        active.sort_by_key(|(has_records, _)| **has_records);
        for (_, key) in active {
            let Some(cursor) = self.all.get_mut(&key) else { continue };
            cursor.is_active = !cursor.is_idle(cursor.offset, self.isolation);
            self.active.extend(cursor.is_active.then_some(key));
        }
    }
}

fn activate(active: &mut Vec<Key>, key: &Key, cursor: &mut Cursor) {
    if !std::mem::replace(&mut cursor.is_active, true) {
        active.push(key.clone());
    }
}

async fn open(session: &Session, key: &Key) -> Result<Stream, ErrorCode> {
    let (name, id) = &*key.topic;
    let topic = session.cached_topic(name, *id).await;
    if topic.is_err() && exchange::find(session, name, *id).is_some() {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    session.open(&topic, key.partition, Verb::Read).await.map_err(|failure| failure.code)
}
