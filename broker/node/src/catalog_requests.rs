//! Turns requests of shards into catalog commands. The answer to a command means nothing to a
//! shard (§4.3: the applied catalog shows when a proposal has ended), so failures are only
//! logged, and shards ask again. A request is not proposed again while its command is unanswered:
//! after the loss of a node very many queues have a request each, and repeat it faster than the
//! catalog can answer all.

use std::collections::{BTreeSet, VecDeque};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tracing::debug;
use warren_broker::monitoring::events::{self, Events};
use warren_broker::shard::CatalogRequests;
use warren_catalog::{Capability, Command, PartitionCommand};
use warren_membership::Membership;
use warren_shard::step::CatalogRequest;
use warren_types::{Assignment, Epoch, Member, Process, QueueId};

use super::handle::propose;

/// The maximum number of requests that are proposed at a time.
const PROPOSED: usize = 4096;

/// The subject of a request. Of two requests about the same subject only the later one counts.
type Subject = (QueueId, Discriminant<CatalogRequest>, Epoch);

/// Requests on their way to the catalog.
#[derive(Debug, Default)]
struct Wanted {
    /// Not proposed yet: the latest request about each subject.
    waiting: FxHashMap<Subject, CatalogRequest>,
    /// The order in which subjects are proposed, the oldest first.
    order: VecDeque<Subject>,
    /// Proposed, but not answered yet.
    proposed: FxHashMap<Subject, CatalogRequest>,
}

impl Wanted {
    fn add(&mut self, queue: QueueId, request: CatalogRequest) {
        let subject = (queue, discriminant(&request), epoch(&request));
        if self.proposed.get(&subject) == Some(&request) {
            return;
        }
        if self.waiting.insert(subject, request).is_none() && !self.proposed.contains_key(&subject) {
            self.order.push_back(subject);
        }
    }

    /// The next request to propose, if another one may be proposed.
    fn next(&mut self) -> Option<(Subject, CatalogRequest)> {
        if self.proposed.len() >= PROPOSED {
            return None;
        }
        let subject = self.order.pop_front()?;
        let request = self.waiting.remove(&subject)?;
        self.proposed.insert(subject, request.clone());
        Some((subject, request))
    }

    /// The request was answered. A newer one about the same subject may follow.
    fn answered(&mut self, subject: Subject) {
        self.proposed.remove(&subject);
        if self.waiting.contains_key(&subject) {
            self.order.push_back(subject);
        }
    }
}

/// The epoch that a request is about.
fn epoch(request: &CatalogRequest) -> Epoch {
    match request {
        CatalogRequest::Isr { from, .. } | CatalogRequest::HandOver { from, .. } => from.epoch,
        CatalogRequest::Resign(from)
        | CatalogRequest::Contest(from)
        | CatalogRequest::KeepLeading(from)
        | CatalogRequest::DeleteUnused(from) => from.epoch,
        CatalogRequest::Offer { to, .. } => to.epoch,
        CatalogRequest::Witness { epoch, .. } => *epoch,
        CatalogRequest::Damaged(_) | CatalogRequest::AddPartitions(_) | CatalogRequest::PartitionClear(_) => {
            Epoch::default()
        }
    }
}

/// Holds back the repeated requests that one fault causes, for a limited time.
#[derive(Debug, Default)]
struct Hold {
    /// The times of the first request and of the latest.
    requested: Option<(Instant, Instant)>,
}

impl Hold {
    /// Records a request, and returns whether it must wait. After a pause of `timeout`, a request belongs to a new fault.
    fn holds(&mut self, now: Instant, timeout: Duration) -> bool {
        let ongoing = self.requested.filter(|(_, latest)| now < *latest + timeout);
        let first = ongoing.map_or(now, |(first, _)| first);
        self.requested = Some((first, now));
        now < first + timeout
    }
}

/// Proposes what shards request.
#[derive(Clone)]
pub(super) struct Proposals {
    membership: Membership,
    events: Arc<Events>,
    /// The broker's runtime, on which proposals run.
    runtime: tokio::runtime::Handle,
    wanted: Arc<Mutex<Wanted>>,
    /// For removals that leave out most replicas of a queue.
    hold: Arc<Mutex<Hold>>,
}

impl Proposals {
    pub(super) fn new(membership: Membership, events: Arc<Events>) -> Self {
        Self {
            membership,
            events,
            runtime: tokio::runtime::Handle::current(),
            wanted: Arc::default(),
            hold: Arc::default(),
        }
    }

    /// Proposes as many requests as may be proposed at a time.
    fn propose(&self) {
        loop {
            let Some((subject, request)) = self.wanted.lock().next() else { return };
            let Some(command) = self.command(subject.0, request) else {
                self.wanted.lock().answered(subject);
                continue;
            };
            let this = self.clone();
            self.runtime.spawn(warren_tasks::inherited(async move {
                if let Err(error) = propose(&this.membership, &this.events, events::BROKER, command).await {
                    debug!(queue = %subject.0, %error, "the catalog rejected a queue's request");
                }
                this.wanted.lock().answered(subject);
                this.propose();
            }));
        }
    }

    fn live(&self) -> Vec<Process> {
        self.membership.live().borrow().iter().copied().collect()
    }

    /// Whether a removal of mirrors must wait, because the fault may be this node's own.
    fn awaits_verdict(&self, from: &Assignment, isr: &BTreeSet<Member>) -> bool {
        if from.isr.is_subset(isr) || !self.membership.state().supports(Capability::Impairments) {
            return false;
        }
        let excludes_majority = self.membership.state().excludes_majority(from, isr);
        let timeout = self.membership.verdict_timeout();
        let is_held = excludes_majority && self.hold.lock().holds(Instant::now(), timeout);
        is_held || self.membership.may_be_cut_off()
    }

    /// The command for a request; `None` if it must wait, or this node's catalog shows that it would be refused.
    fn command(&self, queue: QueueId, request: CatalogRequest) -> Option<Command> {
        Some(match request {
            // Mirrors that are missing because this node is cut off must stay in sync, so that they can take over (§6.13).
            CatalogRequest::Isr { from, isr, .. } if self.awaits_verdict(&from, &isr) => {
                return None;
            }
            CatalogRequest::Isr { from, isr, trailing } => {
                Command::ChangeIsr { queue, epoch: from.epoch, version: from.version, isr, trailing }
            }
            CatalogRequest::Offer { to, end } => {
                Command::Offer { queue, epoch: to.epoch, process: self.membership.process(), end }
            }
            CatalogRequest::Witness { epoch, next } => {
                Command::Witness { queue, process: self.membership.process(), epoch, next }
            }
            CatalogRequest::Resign(from) => {
                Command::Resign { queue, epoch: from.epoch, version: from.version, live: self.live(), released: false }
            }
            CatalogRequest::Contest(from) => {
                // With this process as the only candidate, the command of earlier releases elects it.
                let live = vec![self.membership.process()];
                Command::Resign { queue, epoch: from.epoch, version: from.version, live, released: false }
            }
            CatalogRequest::Damaged(damage) => Command::Damaged { queue, process: self.membership.process(), damage },
            CatalogRequest::HandOver { from, to } => Command::Handover {
                queue,
                epoch: from.epoch,
                version: from.version,
                to: Some(to),
                live: self.live(),
                released: true,
            },
            CatalogRequest::KeepLeading(from) => {
                Command::KeepLeading { queue, epoch: from.epoch, version: from.version }
            }
            CatalogRequest::DeleteUnused(from) => {
                let catalog = self.membership.state();
                (catalog.queue(queue)?.assignment.version == from.version)
                    .then(|| Command::DeleteQueue { queue, compared: Some(catalog.position(queue)) })?
            }
            CatalogRequest::AddPartitions(count) => {
                let live = self.live();
                let catalog = self.membership.state();
                let known = catalog.queue(queue).filter(|_| catalog.wanted_partitions(queue) == Ok(Some(count)))?;
                let vhost = known.vhost.clone();
                let name = known.name.clone();
                Command::Partitions(PartitionCommand::Add { vhost, name, count, live })
            }
            CatalogRequest::PartitionClear(count) => Command::Partitions(PartitionCommand::Clear { queue, count }),
        })
    }
}

impl CatalogRequests for Proposals {
    fn allowance(&self) -> Duration {
        self.membership.allowance()
    }

    fn name(&self, queue: QueueId) -> String {
        let catalog = self.membership.state();
        catalog
            .queue(queue)
            .map_or_else(|| format!("queue {queue}"), |known| format!("{} in {}", known.name, known.vhost))
    }

    fn request(&self, requests: Vec<(QueueId, CatalogRequest)>) {
        {
            let mut wanted = self.wanted.lock();
            requests.into_iter().for_each(|(queue, request)| wanted.add(queue, request));
        }
        self.propose();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_types::Version;

    use super::*;

    fn request(version: u64) -> CatalogRequest {
        CatalogRequest::Resign(Arc::new(Assignment { version: Version(version), ..Assignment::default() }))
    }

    #[test]
    fn a_hold_ends_and_starts_again_for_the_next_fault() {
        let mut hold = Hold::default();
        let start = Instant::now();
        let held =
            [0, 4, 5, 9, 14].map(|second| hold.holds(start + Duration::from_secs(second), Duration::from_secs(5)));
        assert_eq!(held, [true, true, false, false, true]);
    }

    #[test]
    fn a_wish_that_is_repeated_until_it_is_answered_is_proposed_once() {
        let mut wanted = Wanted::default();
        (0..10).for_each(|_| wanted.add(QueueId(1), request(1)));
        let (subject, first) = wanted.next().unwrap();
        (0..10).for_each(|_| wanted.add(QueueId(1), request(1)));
        assert_eq!((first, wanted.next()), (request(1), None));
        // Another request about the same subject waits for the answer, and only the latest one
        // counts.
        wanted.add(QueueId(1), request(2));
        wanted.add(QueueId(1), request(3));
        assert_eq!(wanted.next(), None);
        wanted.answered(subject);
        assert_eq!(wanted.next(), Some((subject, request(3))));
        wanted.answered(subject);
        wanted.add(QueueId(1), request(3));
        assert_eq!(wanted.next(), Some((subject, request(3))), "it was not granted");
    }

    #[test]
    fn there_are_only_so_many_proposals_at_a_time() {
        let mut wanted = Wanted::default();
        (0..100_000).for_each(|queue| wanted.add(QueueId(queue), request(1)));
        assert_eq!(std::iter::from_fn(|| wanted.next()).count(), PROPOSED);
        wanted.answered((QueueId(0), discriminant(&request(1)), Epoch::default()));
        assert_eq!(wanted.next().unwrap().0.0, QueueId(PROPOSED as u64));
    }
}
