//! Drives the node's shards. Each has one task with one mailbox. The task runs a turn of `warren_shard::Shard` over the
//! contents of the mailbox, and then performs the turn's sends, writes and requests. This module contains no queue
//! logic.
//!
//! - `batch.rs`: a connection's requests to queues; `mailbox.rs`: the inputs and their bounds
//! - `used_queues.rs`: the queues that a channel has sent requests to
//! - `driver.rs`: the task
//! - `reader.rs`: threads that read logs, so that no turn waits for the disk
//! - `recovery.rs`: loads the queues from the store at startup
//! - `repairs.rs`: reports the damage that other readers of logs find
//! - `lookup.rs`: reads chosen messages, for `browsing.rs` and for the delay queues that `scheduled.rs` lists
//! - `standby.rs`: reads queues for a standby site, and updates its copies
//! - `archive.rs`: the archiver's view of the queues

mod accounts;
mod archive;
pub mod batch;
mod browsing;
mod driver;
mod longest_turn;
mod lookup;
mod mailbox;
mod positions;
mod read_queue;
mod reader;
mod recovery;
mod repairs;
mod scheduled;
mod standby;
#[cfg(test)]
mod tests;
mod throttle;
pub mod used_queues;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use warren_bucket::Bucket;
use warren_membership::clock::read as clock;
use warren_memory::{Budget, Pool, Purpose};
use warren_message::RemoteQueue;
use warren_queue_messages::QueueMessage;
use warren_shard::step::{CatalogRequest, Input, Local, QueueStatus};
use warren_store::{CommitStats, Done, GroupCommit, LogStore, StoreError, is_shortage, is_table_damage};
use warren_types::{Damage, Moment, NodeId, Process, QueueId};

use crate::monitoring::incidents::Incidents;
use crate::monitoring::traces::Traces;
use crate::peer::{LinkEvents, LinkHandle};
use crate::ports::Events;
use crate::process::restart;
use crate::storage::offloaded::OffloadedReader;
use crate::transfer::{Reports, ToMover};
use accounts::Accounts;
use driver::{Driver, NodeContext};
use longest_turn::LongestTurn;
use mailbox::{Mail, Mailbox};
use reader::Readers;
use throttle::Throttle;

pub use browsing::{Browse, Browsed, Page};
pub use positions::StreamPositions;
pub use recovery::RecoveryFailure;
pub use scheduled::ScheduledMessage;

/// Receives the shards' requests to the catalog. It is called from a shard's task, so it must not block.
pub trait CatalogRequests: Send + Sync + 'static {
    /// Submits the requests of one turn. A shard repeats essential requests until the applied catalog shows their
    /// result.
    fn request(&self, requests: Vec<(QueueId, CatalogRequest)>);

    /// The time by which a shard postpones requests that follow from a timeout, because the cluster is slow (§6.14).
    fn allowance(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// A name of a queue for log lines.
    fn name(&self, queue: QueueId) -> String {
        format!("queue {queue}")
    }
}

/// The configuration of a node's shards.
pub struct ShardsConfig {
    /// This process.
    pub me: Process,
    /// The number of shards. A queue belongs to the shard `id % count`. The number may change when the node restarts.
    pub count: usize,
    /// The settings of each shard.
    pub settings: warren_shard::Settings,
    /// The node's memory budget.
    pub memory: Budget,
    /// Where logs are stored.
    pub store: Arc<dyn LogStore>,
    /// Where offloaded entries are read from.
    pub bucket: Option<Bucket>,
    /// Receives the shards' requests to the catalog.
    pub catalog: Arc<dyn CatalogRequests>,
    /// Receives dead letters and other messages that must move to other queues.
    pub transfers: ToMover,
    /// Records the incidents that the shards detect.
    pub incidents: Incidents,
}

/// Why the shards could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A queue's copy cannot be used.
    #[error(transparent)]
    Recovery(#[from] RecoveryFailure),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The system cannot start another thread.
    #[error("cannot start the storage thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A shared handle to all shards of a node.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<Inner>,
}

struct Inner {
    mailboxes: Vec<Mailbox>,
    commit: GroupCommit,
    offloaded: OffloadedReader,
    store: Arc<dyn LogStore>,
    catalog: Arc<dyn CatalogRequests>,
    /// The expiry of the node's lease, as last renewed. A shard checks it immediately before it sends anything (§6.7).
    lease: Arc<AtomicU64>,
    recovered: Vec<QueueId>,
    damaged: Vec<(QueueId, Damage)>,
    traces: Arc<Traces>,
    throttle: Arc<Throttle>,
    longest_turn: Arc<LongestTurn>,
    removals: browsing::RemovalLocks,
    bookmarks: standby::Bookmarks,
}

impl Shards {
    /// Loads all queues from the store and starts one task for each shard on the current runtime.
    /// Loading blocks, so call this before anything else needs the runtime.
    ///
    /// # Errors
    /// A queue's copy cannot be used, or the store or the system fails.
    pub fn start(config: ShardsConfig) -> Result<Self, StartError> {
        let count = config.count.max(1);
        let mut shards: Vec<warren_shard::Shard> =
            (0..count).map(|_| warren_shard::Shard::new(config.me, config.settings.clone())).collect();
        let mut recovered = Vec::new();
        let mut damaged = Vec::new();
        recovery::replicas(&*config.store, config.me, &config.settings.replica, |queue, replica| {
            damaged.extend(replica.damage().map(|damage| (queue, damage)));
            shards[shard_of(queue, count)].recover(queue, replica);
            recovered.push(queue);
        })?;

        let (mailboxes, mails): (Vec<Mailbox>, Vec<_>) = (0..count).map(|_| Mailbox::new()).unzip();
        let waiting = mailboxes.clone();
        let commit = GroupCommit::start(
            config.store.clone(),
            move |shard, done, except| {
                let input = match done {
                    Done::Written(ticket) if except.is_empty() => Input::Taken(ticket),
                    Done::Synced(ticket) if except.is_empty() => Input::Persisted(ticket),
                    Done::Written(ticket) => Input::TakenExcept(ticket, except.to_vec()),
                    Done::Synced(ticket) => Input::PersistedExcept(ticket, except.to_vec()),
                };
                waiting[shard].put(Mail::Input(input));
            },
            |error| fatal("a write to the store failed", &error),
        )?;
        let throttle = Arc::<Throttle>::default();
        let offloaded = OffloadedReader::new(config.bucket, config.incidents.clone());
        let results = config.memory.pool(Purpose::Reads).clone();
        let readers =
            Readers::start(config.store.clone(), offloaded.clone(), mailboxes.clone(), Arc::clone(&throttle), results)?;
        let lease = Arc::new(AtomicU64::new(0));
        let traces = Arc::<Traces>::default();
        let longest_turn = Arc::<LongestTurn>::default();
        let node = NodeContext {
            lease: lease.clone(),
            catalog: Arc::clone(&config.catalog),
            transfers: config.transfers,
            incidents: config.incidents.clone(),
            traces: Arc::clone(&traces),
            longest_turn: Arc::clone(&longest_turn),
        };
        let mover = Pool::new(config.memory.pool(Purpose::Copies).limit() / 2);
        for (number, (shard, mails)) in shards.into_iter().zip(mails).enumerate() {
            let accounts = Accounts::new(config.me.node, &config.memory, &mover);
            let driver = Driver::new(number, shard, commit.clone(), readers.clone(), accounts, node.clone());
            warren_tasks::spawn("shard", driver.run(mails));
        }
        Ok(Self {
            inner: Arc::new(Inner {
                removals: browsing::RemovalLocks::default(),
                bookmarks: standby::Bookmarks::default(),
                mailboxes,
                longest_turn,
                commit,
                offloaded,
                store: config.store,
                catalog: config.catalog,
                lease,
                recovered,
                damaged,
                traces,
                throttle,
            }),
        })
    }

    /// See [`LogStore::allow_format_3`].
    pub fn allow_format_3(&self) {
        self.inner.store.allow_format_3();
    }

    /// See [`LogStore::allow_format_4`].
    pub fn allow_format_4(&self) {
        self.inner.store.allow_format_4();
    }

    /// Limits the bytes per second that this node sends to these replicas, together, while they catch up.
    pub fn limit_moves(&self, bandwidth: Option<u64>, replicas: BTreeSet<(QueueId, NodeId)>) {
        self.inner.throttle.set(bandwidth, replicas);
    }

    /// The queues that were found in the store. Those that are missing in the applied catalog have
    /// to be passed to [`Shards::catalog`] as [`Input::Deleted`].
    #[must_use]
    pub fn recovered(&self) -> &[QueueId] {
        &self.inner.recovered
    }

    /// The queues whose replicas are damaged. This process must list them in its registration, so that it does not
    /// become their leader (§5.4).
    #[must_use]
    pub fn damaged(&self) -> &[(QueueId, Damage)] {
        &self.inner.damaged
    }

    /// Passes requests from this node's channels to the queues' shards, with one send for each
    /// shard. The order is kept for each queue. The budgets of the connections bound what can be
    /// waiting.
    pub fn submit(&self, batch: Vec<(QueueId, Local)>) {
        let count = self.inner.mailboxes.len();
        let inputs = batch.into_iter().map(|(queue, local)| (queue, Input::Local(queue, local)));
        if count == 1 {
            return self.inner.mailboxes[0].put(Mail::Inputs(inputs.map(|(_, input)| input).collect()));
        }
        let mut grouped: Vec<Vec<Input>> = (0..count).map(|_| Vec::new()).collect();
        inputs.for_each(|(queue, input)| grouped[shard_of(queue, count)].push(input));
        for (mailbox, inputs) in self.inner.mailboxes.iter().zip(grouped) {
            if !inputs.is_empty() {
                mailbox.put(Mail::Inputs(inputs));
            }
        }
    }

    /// Sends events for this connection to `to` from now on, all events of a turn together.
    pub fn register(&self, connection: u64, to: Events) {
        self.broadcast(|| Mail::Register(connection, to.clone()));
    }

    /// Stops sending events for this connection.
    pub fn unregister(&self, connection: u64) {
        self.broadcast(|| Mail::Unregister(connection));
    }

    /// Passes on updates from the applied catalog and from membership, which the caller must supply in order. An input
    /// that concerns one queue goes to its shard, any other to all shards.
    pub fn catalog(&self, input: Input) {
        match &input {
            Input::Lease(until) => {
                self.inner.lease.store(until.0, Relaxed);
            }
            Input::Queue(info) => return self.of(info.queue).put(Mail::Input(input)),
            Input::Deleted(queue) => return self.of(*queue).put(Mail::Input(input)),
            _ => {}
        }
        self.broadcast(|| Mail::Input(input.clone()));
    }

    /// Passes the mover's reports to the leaders on this node.
    pub fn transferred(&self, reports: Reports) {
        for (queue, report) in reports {
            self.of(queue).put(Mail::Input(report));
        }
    }

    /// The longest turn of any shard in this minute and the one before.
    #[must_use]
    pub fn longest_turn(&self) -> std::time::Duration {
        self.inner.longest_turn.get(now())
    }

    /// The status of all queues of this node, by id.
    pub async fn statuses(&self) -> Vec<QueueStatus> {
        Self::collect(self.inner.mailboxes.iter().map(|mailbox| (mailbox, None))).await
    }

    /// The status of each of these queues that this node has, ordered by ID.
    pub async fn statuses_of(&self, queues: impl IntoIterator<Item = QueueId>) -> Vec<QueueStatus> {
        let count = self.inner.mailboxes.len();
        let mut by_shard = vec![Vec::new(); count];
        queues.into_iter().for_each(|queue| by_shard[shard_of(queue, count)].push(queue));
        let requests = self.inner.mailboxes.iter().zip(by_shard).filter(|(_, queues)| !queues.is_empty());
        Self::collect(requests.map(|(mailbox, queues)| (mailbox, Some(queues)))).await
    }

    async fn collect(requests: impl Iterator<Item = (&Mailbox, Option<Vec<QueueId>>)>) -> Vec<QueueStatus> {
        let ask = |(mailbox, only): (&Mailbox, _)| {
            let (answer, answered) = oneshot::channel();
            mailbox.put(Mail::Status(only, answer));
            answered
        };
        let asked: Vec<_> = requests.map(ask).collect();
        let mut statuses = Vec::new();
        for answered in asked {
            statuses.extend(answered.await.unwrap_or_default());
        }
        statuses.sort_unstable_by_key(|status| status.queue);
        statuses
    }

    /// Up to `limit` of a queue's deepest and oldest message groups; `None` unless this node leads it.
    pub async fn top_groups(&self, queue: QueueId, limit: usize) -> Option<warren_shard::step::TopGroups> {
        self.of(queue).inspect(move |shard| shard.top_groups(queue, limit)).await
    }

    /// The status of one queue of this node. The request is sent before the future is polled, so a caller can query
    /// several queues concurrently.
    pub fn status(&self, queue: QueueId) -> impl Future<Output = Option<QueueStatus>> + Send + use<> {
        let (answer, answered) = oneshot::channel();
        self.of(queue).put(Mail::Status(Some(vec![queue]), answer));
        async { answered.await.ok()?.pop() }
    }

    /// The source positions of the messages that were transferred to `queue` from a remote queue; see
    /// [`warren_shard::Shard::brought`]. `None` unless this node leads `queue`.
    pub async fn brought(&self, queue: QueueId, from: RemoteQueue) -> Option<Vec<Range<u64>>> {
        self.of(queue).inspect(move |shard| shard.brought(queue, &from)).await
    }

    /// The trace events of the traced queues that this node leads or has led.
    #[must_use]
    pub fn traces(&self) -> &Traces {
        &self.inner.traces
    }

    /// Statistics of the group commit.
    #[must_use]
    pub fn commit_stats(&self) -> CommitStats {
        self.inner.commit.stats()
    }

    /// Stops the shards' tasks after they have processed what is in their mailboxes.
    pub async fn stop(&self) {
        self.broadcast(|| Mail::Stop);
        for mailbox in &self.inner.mailboxes {
            mailbox.closed().await;
        }
    }

    fn of(&self, queue: QueueId) -> &Mailbox {
        &self.inner.mailboxes[shard_of(queue, self.inner.mailboxes.len())]
    }

    fn broadcast(&self, mail: impl Fn() -> Mail) {
        self.inner.mailboxes.iter().for_each(|mailbox| mailbox.put(mail()));
    }
}

impl LinkEvents for Shards {
    fn up(&self, process: Process, link: LinkHandle) {
        self.broadcast(|| Mail::LinkUp(process, link.clone()));
    }

    fn down(&self, process: Process) {
        self.broadcast(|| Mail::LinkDown(process.node));
    }

    fn messages(&self, from: Process, messages: Vec<(QueueId, QueueMessage)>, permit: OwnedSemaphorePermit) {
        let count = self.inner.mailboxes.len();
        let permit = Arc::new(permit);
        if count == 1 {
            return self.inner.mailboxes[0].put(Mail::Peer(from, messages, permit));
        }
        let mut grouped: Vec<Vec<(QueueId, QueueMessage)>> = (0..count).map(|_| Vec::new()).collect();
        messages.into_iter().for_each(|(queue, message)| grouped[shard_of(queue, count)].push((queue, message)));
        for (mailbox, messages) in self.inner.mailboxes.iter().zip(grouped) {
            if !messages.is_empty() {
                mailbox.put(Mail::Peer(from, messages, permit.clone()));
            }
        }
    }
}

/// The shard of a queue and all its partitions. Base IDs are dense, so this spreads queues evenly.
fn shard_of(queue: QueueId, count: usize) -> usize {
    usize::try_from(queue.base().0 % count as u64).unwrap_or(0)
}

/// The current time, by the clock that leases use.
fn now() -> Moment {
    warren_membership::clock::now()
}

/// Terminates the process without running destructors, because nothing that it sends from now on could be trusted (§1,
/// durable index). If the cause is only a resource shortage, such as a full disk, the program restarts and waits for
/// the resource. It also restarts to replace a damaged table.
fn fatal(what: &str, error: &StoreError) -> ! {
    let remedy = if is_shortage(error) {
        Some("waits until the cause is fixed")
    } else {
        is_table_damage(error).then_some("replaces the damaged table")
    };
    if let Some(remedy) = remedy {
        tracing::error!(%error, "{what}; restarting the node, which {remedy}");
        let error = restart::in_place();
        tracing::error!(%error, "cannot restart the node automatically");
    }
    tracing::error!(%error, "{what}; exiting: restart the node once the cause is fixed");
    restart::abort()
}
