//! A node's copy of one virtual host's state. It applies the state stream, and notifies the local connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use warren_catalog::mqtt::TOMBSTONE_RETENTION;
use warren_client_layer::report::Protocol;
use warren_client_layer::streams::{Fetch, Offset, QueueId, Start, Stored, Stream, StreamError, Streams};
use warren_membership::clock;
use warren_memory::Reservation;
use warren_message::Message;

use crate::claim::Slot;
use crate::error::StateError;
use crate::record::{Id, Key, Lineage, Logged, Owner, Record};
use crate::search::Searches;
use crate::service::{Node, TICK};
use crate::state::{Eviction, Standing, State};
use crate::summary::PacketCounters;
use crate::sweeper;

/// `Streams` needs a protocol, although it counts no messages of the node itself.
static PROTOCOL: Protocol = Protocol { name: "MQTT", event_name: "MQTT", metrics_label: "mqtt311" };

/// How long a fetch waits for records, in milliseconds.
const FETCH_WAIT: u32 = 5_000;
/// The longest wait for this node to apply committed records.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// The most records of ended connections that may wait for the stream. Beyond that, new connections are rejected.
const MAX_UNRECORDED: usize = 100_000;

pub(crate) struct Follower {
    pub(crate) node: Arc<Node>,
    pub(crate) vhost: String,
    /// This process.
    pub(crate) owner: Owner,
    /// Lock it before the catalog and the slots.
    pub(crate) state: RwLock<State>,
    /// The size of `state` in the node's pool.
    charge: Mutex<Reservation>,
    pub(crate) searches: Searches,
    /// The offset before which all records are applied; `None` while the state is being loaded.
    pub(crate) applied: watch::Sender<Option<Offset>>,
    /// When the last record of another lineage was appended, in milliseconds since 1970.
    pub(crate) imported_at: AtomicU64,
    /// The local connections by their numbers.
    pub(crate) slots: Mutex<HashMap<u64, Arc<Slot>>>,
    /// The packets of the local connections.
    pub(crate) received: PacketCounters,
    pub(crate) sent: PacketCounters,
    stream: Stream,
    /// The number of requests for the stream's end, and the number and result of the last finished one.
    syncs_started: AtomicU64,
    last_sync: tokio::sync::Mutex<(u64, Result<Offset, StreamError>)>,
    unrecorded: AtomicUsize,
    stop: CancellationToken,
    runtime: Handle,
}

impl Follower {
    /// Spawns the tasks that follow the stream, and that sweep while this node leads it.
    pub(crate) fn start(node: Arc<Node>, vhost: &str, stream: QueueId) -> Result<Arc<Self>, StreamError> {
        let lineage = Lineage(node.broker.cluster_number() ^ stream.0);
        let follower = Arc::new(Self {
            stream: Streams::for_node(Arc::clone(&node.clients), &PROTOCOL, vhost).open_by_id(stream)?,
            vhost: vhost.to_owned(),
            owner: Owner { lineage, process: node.broker.process() },
            state: RwLock::default(),
            charge: Mutex::new(node.memory.charge(0)),
            searches: Searches::default(),
            applied: watch::Sender::new(None),
            imported_at: AtomicU64::new(0),
            slots: Mutex::default(),
            received: PacketCounters::default(),
            sent: PacketCounters::default(),
            syncs_started: AtomicU64::new(0),
            last_sync: tokio::sync::Mutex::new((0, Ok(Offset(0)))),
            unrecorded: AtomicUsize::new(0),
            stop: node.stop.child_token(),
            runtime: Handle::current(),
            node,
        });
        follower.spawn("mqtt-follower", Arc::clone(&follower).follow());
        follower.spawn("mqtt-sweeper", sweeper::run(Arc::clone(&follower)));
        Ok(follower)
    }

    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::JoinHandle<Option<()>> {
        self.runtime.spawn(warren_tasks::supervised(name, self.stop.clone().run_until_cancelled_owned(task)))
    }

    /// Ends the tasks, and closes the local connections.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
        self.evict_all(Eviction::LeaseLost);
    }

    pub(crate) fn stream_id(&self) -> QueueId {
        self.stream.id()
    }

    /// A new ID for a connection or a retained message.
    pub(crate) fn next_id(&self) -> Id {
        Id { owner: self.owner, number: self.node.next_number() }
    }

    /// Closes the local connections, and returns how many were not closing yet.
    pub(crate) fn evict_all(&self, reason: Eviction) -> usize {
        self.slots.lock().values().filter(|slot| slot.update(Standing::Evicted(reason))).count()
    }

    async fn follow(self: Arc<Self>) {
        loop {
            match self.load_and_follow().await {
                Ok(()) => {
                    warn!(vhost = self.vhost, "reloading MQTT's state: this node's copy may differ from the stream")
                }
                Err(error) => debug!(vhost = self.vhost, %error, "cannot read MQTT's state stream"),
            }
            self.applied.send_replace(None);
            sleep(TICK).await;
        }
    }

    /// The last epoch whose leader may have lacked committed records.
    fn unclean_epoch(&self) -> Option<u64> {
        self.node.broker.catalog().queue(self.stream.id()).map(|queue| queue.assignment.unclean.0)
    }

    /// Returns when the state has to be loaded again: unread records were truncated, compaction may have removed unread
    /// tombstones, or an unclean election may have removed applied records.
    async fn load_and_follow(&self) -> Result<(), StreamError> {
        let unclean = self.unclean_epoch();
        let mut end = self.stream.bounds().await?.end;
        let mut current_at = clock::wall();
        let mut loading = Some(State::default());
        let mut from = Start::First;
        loop {
            let wait_ms = if loading.is_some() { 0 } else { FETCH_WAIT };
            let fetched = match self.stream.fetch(Fetch { wait_ms, ..Fetch::new(from) }).await {
                Err(StreamError::Unavailable) => {
                    sleep(TICK).await;
                    continue;
                }
                other => other?,
            };
            let now = clock::wall();
            if now.saturating_sub(current_at) > TOMBSTONE_RETENTION / 2 || self.unclean_epoch() != unclean {
                return Ok(());
            } else if fetched.next >= fetched.bounds.end {
                current_at = now;
            }
            let first = fetched.bounds.first;
            match std::mem::replace(&mut from, Start::Offset(fetched.next)) {
                Start::Offset(next) if next < first => return Ok(()),
                Start::Offset(_) => {}
                // The stream may now begin with a snapshot that ends after the earlier end.
                _ => end = end.max(fetched.bounds.end),
            }
            let records = self.decode(&fetched.messages);
            let _no_search = self.searches.exclude().await;
            match &mut loading {
                None => self.apply(first, records),
                Some(state) => {
                    state.history.start_at(first.0);
                    records.into_iter().for_each(|logged| _ = state.read(logged));
                }
            }
            if let Some(state) = loading.take_if(|_| fetched.next >= end) {
                self.replace(state);
            }
            if loading.is_none() {
                self.applied.send_replace(Some(fetched.next));
            }
        }
    }

    /// Unreadable records are reported as incidents.
    fn decode(&self, messages: &[Stored]) -> Vec<Logged> {
        let decode = |stored: &Stored| {
            let Some((lineage, record)) = Record::decode(&stored.message).filter(|(_, record)| record.is_valid())
            else {
                self.stream.report_skipped(stored.offset, "the loader of MQTT's state", "the record cannot be decoded");
                return None;
            };
            if lineage != self.owner.lineage {
                self.imported_at.store(stored.time, SeqCst);
            }
            Some(Logged { offset: stored.offset.0, time: stored.time, lineage, record })
        };
        messages.iter().filter_map(decode).collect()
    }

    /// `first` is the start of the stream.
    fn apply(&self, first: Offset, records: Vec<Logged>) {
        let mut state = self.state.write();
        let slots = self.slots.lock();
        state.history.start_at(first.0);
        let notify = |id: Id, standing| {
            if let Some(slot) = slots.get(&id.number).filter(|_| id.owner == self.owner) {
                slot.update(standing);
            }
        };
        for logged in records {
            if let Record::Deleted(Key::Opened(id)) = logged.record {
                notify(id, Standing::Evicted(Eviction::LeaseLost));
            }
            if let Some(client_id) = state.read(logged) {
                state.sessions.standings(&client_id).for_each(|(id, standing)| notify(id, standing));
            }
        }
        self.charge.lock().resize(state.memory());
    }

    fn replace(&self, loaded: State) {
        let mut state = self.state.write();
        *state = loaded;
        self.charge.lock().resize(state.memory());
        for (number, slot) in self.slots.lock().iter() {
            match state.sessions.standing(Id { owner: self.owner, number: *number }) {
                Some(standing) => _ = slot.update(standing),
                // The record of a waiting connection may still be under way.
                None if slot.standing() == Standing::Waiting => {}
                None => _ = slot.update(Standing::Evicted(Eviction::LeaseLost)),
            }
        }
    }

    /// Waits until the state is loaded and the records before an offset are applied.
    pub(crate) async fn wait_for(&self, end: Offset) -> Result<(), StateError> {
        let mut applied = self.applied.subscribe();
        let reached = async { applied.wait_for(|applied| *applied >= Some(end)).await.is_ok() };
        match timeout(APPLY_TIMEOUT, self.stop.run_until_cancelled(reached)).await {
            Ok(Some(true)) => Ok(()),
            _ => Err(StateError::unavailable("this node cannot read the state stream")),
        }
    }

    /// Waits until all records that were committed before this call are applied. Concurrent calls share one request.
    pub(crate) async fn sync(&self) -> Result<(), StateError> {
        let outdated = self.syncs_started.load(SeqCst);
        let end = {
            let mut last = self.last_sync.lock().await;
            if last.0 <= outdated {
                let number = self.syncs_started.fetch_add(1, SeqCst) + 1;
                *last = (number, self.stream.bounds().await.map(|bounds| bounds.end));
            }
            last.1.clone()
        };
        self.wait_for(end?).await
    }

    /// Appends records in the order of the calls. The result is the offset of the first one, if it is known.
    pub(crate) fn append(
        &self,
        records: &[Record],
    ) -> impl Future<Output = Result<Option<Offset>, StreamError>> + use<> {
        self.append_messages(records.iter().map(|record| record.encode(self.owner.lineage, None)).collect())
    }

    pub(crate) fn append_messages(
        &self,
        messages: Vec<Message>,
    ) -> impl Future<Output = Result<Option<Offset>, StreamError>> + use<> {
        self.stream.append(messages)
    }

    /// Removes the records before an offset, at which a complete snapshot must begin.
    pub(crate) async fn truncate(&self, before: Offset) -> Result<(), StateError> {
        let bounds = self.stream.truncate(before).await?;
        let _no_search = self.searches.exclude().await;
        self.state.write().history.start_at(bounds.first.0);
        Ok(())
    }

    /// Appends the last record of a local connection, and retries until it is committed. Nobody else would end the
    /// connection of a live process. Dropping the result does not cancel this.
    pub(crate) fn record_end(self: &Arc<Self>, record: Record) -> tokio::task::JoinHandle<Option<()>> {
        let follower = Arc::clone(self);
        let records = [record];
        let mut appended = self.append(&records);
        self.unrecorded.fetch_add(1, SeqCst);
        self.spawn("mqtt-follower", async move {
            while appended.await.is_err() {
                sleep(Duration::from_secs(1)).await;
                appended = follower.append(&records);
            }
            follower.unrecorded.fetch_sub(1, SeqCst);
        })
    }

    /// Checks that the node may accept another connection.
    pub(crate) fn check_serving(&self) -> Result<(), StateError> {
        if self.stop.is_cancelled() || self.unrecorded.load(SeqCst) >= MAX_UNRECORDED {
            return Err(StateError::unavailable("the state stream accepts no records"));
        }
        Ok(())
    }
}
