//! The work of the node that leads a state stream: it ends the connections of dead processes, carries out the steps of
//! the state machine, and deletes obsolete records and the queues of groups without members.
//!
//! A deposed sweeper does no harm. Its records are fenced by the leader's epoch, it deletes queues by ID, and queues and
//! the state stream drop repeated wills.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};
use warren_client_layer::streams::{Offset, QueueId};
use warren_membership::clock;
use warren_message::Producer;
use warren_types::is_ahead;

use crate::error::StateError;
use crate::follower::Follower;
use crate::queues::{abandoned_groups, find_session_queue};
use crate::record::{Owner, Record};
use crate::service::{GRACE, TICK};
use crate::state::Step;
use crate::wills;

/// The most steps or deletions in one job, and the most jobs at a time.
const BATCH: usize = 1024;
const MAX_JOBS: usize = 64;
/// The pause between two plans, in which work accumulates.
const PAUSE: Duration = Duration::from_millis(2);
/// How long the sweeper pauses after a record of another lineage, in milliseconds. During a restore, the records that end
/// a connection or withdraw its will may still follow.
const IMPORT_PAUSE: u64 = 5_000;
/// How often groups are checked for members. A queue is deleted if two checks in a row find none.
const GROUP_INTERVAL: Duration = Duration::from_secs(2);

/// The work that a finished job no longer reserves.
enum Done {
    Clients(Vec<Arc<str>>),
    Records,
}

/// A period in which this node leads the stream.
#[derive(Clone, Copy)]
pub(crate) struct Term<'a> {
    pub(crate) follower: &'a Follower,
    epoch: u64,
}

struct Sweeper<'a> {
    term: Term<'a>,
    jobs: FuturesUnordered<BoxFuture<'a, Done>>,
    /// The clients whose step is not applied yet.
    busy: HashSet<Arc<str>>,
    /// Whether a job for dead owners and obsolete records is under way.
    is_writing: bool,
    silent_since: BTreeMap<Owner, Instant>,
}

/// Sweeps whenever this node leads the stream.
pub(crate) async fn run(follower: Arc<Follower>) {
    loop {
        // The sweeper must know every record of its predecessor.
        if let Some(term) = Term::current(&follower)
            && follower.sync().await.is_ok()
        {
            let (jobs, busy, silent_since) = Default::default();
            tokio::select! {
                () = Sweeper { term, jobs, busy, is_writing: false, silent_since }.run() => {}
                () = term.delete_abandoned_groups() => {}
                () = term.truncate_history() => {}
            }
        }
        sleep(TICK).await;
    }
}

impl Follower {
    /// The epoch in which this node leads the stream, if it does.
    pub(crate) fn leader_epoch(&self) -> Option<u64> {
        let catalog = self.node.broker.catalog();
        let assignment = &catalog.queue(self.stream_id())?.assignment;
        (assignment.leader == Some(self.owner.process)).then_some(assignment.epoch.0)
    }
}

impl Sweeper<'_> {
    async fn run(mut self) {
        let mut applied = self.term.follower.applied.subscribe();
        while self.term.follower.leader_epoch() == Some(self.term.epoch) {
            let is_loaded = applied.borrow_and_update().is_some();
            if is_loaded && self.term.may_act() {
                self.plan();
            }
            let woken = async {
                _ = tokio::time::timeout(TICK, applied.changed()).await;
                sleep(PAUSE).await;
            };
            tokio::select! {
                Some(done) = self.jobs.next() => match done {
                    Done::Clients(clients) => clients.iter().for_each(|client| _ = self.busy.remove(client)),
                    Done::Records => self.is_writing = false,
                },
                () = woken => {}
            }
        }
    }

    fn plan(&mut self) {
        let term = self.term;
        let now = clock::wall();
        let follower = term.follower;
        let lineage = follower.owner.lineage;
        let live = follower.node.broker.live();
        let is_live = |owner: Owner| owner.lineage == lineage && live.contains(&owner.process);
        let state = follower.state.read();
        let dead = self.find_dead(state.sessions.owners().map(|(owner, _)| owner).filter(|it| !is_live(*it)).collect());
        if !self.is_writing {
            let mut records: Vec<Record> = state.garbage(now).take(BATCH).collect();
            if !dead.is_empty() {
                let ended = state.sessions.sweep_owners(&dead, now);
                info!(vhost = follower.vhost, connections = ended.len(), "ending the MQTT connections of a lost node");
                records.extend(ended);
            }
            if !records.is_empty() {
                // Sent now, so that no later step of the same connection overtakes these records.
                let written = term.write(&records);
                self.is_writing = true;
                self.jobs.push(Box::pin(async move {
                    term.pause_after(written.await).await;
                    Done::Records
                }));
            }
        }
        if self.jobs.len() >= MAX_JOBS {
            return;
        }
        let is_busy = |client_id: &str| self.busy.contains(client_id);
        // A will may wait for an unavailable queue, which must not delay the clients without one.
        let (with_will, others): (Vec<Step>, Vec<Step>) =
            state.sessions.steps(now, &is_busy, &is_live).take(BATCH).partition(|step| step.will.is_some());
        for steps in [with_will, others].into_iter().filter(|steps| !steps.is_empty()) {
            let clients: Vec<Arc<str>> = steps.iter().map(|step| Arc::clone(&step.client_id)).collect();
            self.busy.extend(clients.iter().cloned());
            // The IDs are read while the steps are current. Later, a name may belong to the queue of a new session.
            let catalog = follower.node.broker.catalog();
            let queue =
                |step: &Step| step.ends_session.then(|| find_session_queue(&catalog, &follower.vhost, &step.client_id));
            let queues = steps.iter().filter_map(queue).flatten().collect();
            self.jobs.push(Box::pin(async move {
                term.pause_after(term.carry_out(steps, queues).await).await;
                Done::Clients(clients)
            }));
        }
    }

    /// The silent owners that have been replaced, or have been silent for long enough.
    fn find_dead(&mut self, mut silent: Vec<Owner>) -> Vec<Owner> {
        let follower = self.term.follower;
        let now = Instant::now();
        self.silent_since.retain(|owner, _| silent.contains(owner));
        silent.retain(|owner| {
            let is_replaced = owner.lineage != follower.owner.lineage
                || !follower.node.broker.catalog().is_registered(&owner.process);
            is_replaced || now - *self.silent_since.entry(*owner).or_insert(now) >= GRACE
        });
        silent
    }
}

impl<'a> Term<'a> {
    fn current(follower: &'a Follower) -> Option<Self> {
        follower.leader_epoch().map(|epoch| Self { follower, epoch })
    }

    pub(crate) fn may_act(self) -> bool {
        let now = clock::wall();
        let imported_at = self.follower.imported_at.load(SeqCst);
        let is_importing = now < imported_at.saturating_add(IMPORT_PAUSE) && !is_ahead(imported_at, now);
        // The lease is read first: it is renewed only after the catalog is up to date.
        let has_lease = self.follower.node.broker.expired_lease().is_none();
        has_lease && self.follower.leader_epoch() == Some(self.epoch) && !is_importing
    }

    async fn carry_out(self, steps: Vec<Step>, queues: Vec<QueueId>) -> Result<(), StateError> {
        let records = wills::publish(self.follower, steps).await?;
        let deleted = join_all(queues.into_iter().map(|queue| self.follower.node.delete_queue(queue))).await;
        deleted.into_iter().collect::<Result<(), _>>()?;
        self.write(&records).await
    }

    /// Appends records now. The result is ready when this node has applied them.
    pub(crate) fn write(self, records: &[Record]) -> impl Future<Output = Result<(), StateError>> + use<'a> {
        let follower = self.follower;
        let lineage = self.follower.owner.lineage;
        // A restored stream remembers the producer of another lineage, whose epochs are unrelated.
        let name = bytes::Bytes::from(format!("sweeper-{:x}", lineage.0));
        let encode = |record: &Record| {
            let sequence = follower.node.next_number();
            record
                .encode(lineage, Some(Producer { name: name.clone(), epoch: self.epoch, sequence, allows_gaps: true }))
        };
        let append =
            |chunk: &[Record]| (follower.append_messages(chunk.iter().map(encode).collect()), chunk.len() as u64);
        let appends: Vec<_> = records.chunks(BATCH).map(append).collect();
        async move {
            for (appended, count) in appends {
                match appended.await? {
                    Some(first) => follower.wait_for(Offset(first.0 + count)).await?,
                    None => follower.sync().await?,
                }
            }
            Ok(())
        }
    }

    /// After a failure, waits for whatever was committed, so that the retry is planned from the current state.
    async fn pause_after(self, result: Result<(), StateError>) {
        let Err(error) = result else { return };
        debug!(vhost = self.follower.vhost, %error, "MQTT's sweeper will retry");
        loop {
            sleep(TICK).await;
            if self.follower.sync().await.is_ok() {
                return;
            }
        }
    }

    /// Never returns.
    async fn delete_abandoned_groups(self) {
        let node = &self.follower.node;
        let mut suspects = HashSet::new();
        let mut changes = node.broker.catalog_changes();
        changes.mark_changed();
        loop {
            sleep(GROUP_INTERVAL).await;
            if !self.may_act() || suspects.is_empty() && !changes.has_changed().unwrap_or(false) {
                continue;
            }
            changes.mark_unchanged();
            let abandoned = abandoned_groups(&node.broker.catalog(), &self.follower.vhost, &node.settings.exchange);
            // A deletion that fails is repeated after the next check.
            join_all(abandoned.iter().filter(|queue| suspects.contains(*queue)).map(|queue| node.delete_queue(*queue)))
                .await;
            suspects = abandoned.into_iter().collect();
        }
    }
}
