//! One comparison of a queue's replicas. The leader chooses a committed entry. Each replica derives its live offsets
//! at that entry from its disk, and then the logs up to it are merged page by page. Finally the leader reads its
//! offloaded entries from the bucket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tokio::task::JoinSet;
use warren_broker::storage::integrity::{EntryDigest, Findings, LiveOffsets, StateAt};
use warren_ranges::RangeSet;
use warren_service::{BoxFuture, PeerError};
use warren_types::{Assignment, Epoch, Index, NodeId, Position, QueueId};

use crate::difference::{Difference, Match, compare};
use crate::request::{Reply, Request};

/// How long a node may take for one request, including its waits for repairs.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often another entry is chosen if a replica's checkpoint has passed the chosen one or is being rewritten, and
/// the delay in between.
const STATE_ATTEMPTS: usize = 10;
const STATE_DELAY: Duration = Duration::from_millis(20);

/// The replicas of one queue.
pub(crate) trait Replicas: Send + Sync {
    /// Where they are now; `None` if the queue has been deleted.
    fn placement(&self) -> Option<Placement>;

    fn inspect(&self, node: NodeId, request: Request) -> BoxFuture<'static, Result<Reply, PeerError>>;
}

/// The parts of a queue's assignment that a comparison depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) epoch: Epoch,
    pub(crate) leader: Option<NodeId>,
    /// The nodes that should have a replica.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The in-sync and trailing replicas. The others may be incomplete or have a log that will be replaced.
    pub(crate) members: BTreeSet<NodeId>,
    /// Whether live messages may have been compacted: by key in a stream, or before an unclean election (§3).
    pub(crate) may_lack_bodies: bool,
}

impl Placement {
    pub(crate) fn of(assignment: &Assignment, is_stream: bool) -> Self {
        let members: BTreeSet<NodeId> = assignment.isr.iter().chain(&assignment.trailing).map(|it| it.node).collect();
        let others = assignment.eligible.iter().map(|it| it.node).chain(assignment.replicas.iter().copied());
        Self {
            epoch: assignment.epoch,
            leader: assignment.leader.map(|leader| leader.node),
            nodes: members.iter().copied().chain(others).collect(),
            members,
            may_lack_bodies: is_stream || assignment.unclean > Epoch(0),
        }
    }
}

/// Why a replica was not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Skipped {
    Unreachable(PeerError),
    Unreadable(String),
    /// An offloaded entry is missing or damaged.
    Lost(String),
    NoReplica,
    NoLeader,
    Lagging,
    TooBusy,
    Changing,
}

/// The findings for one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaResult {
    pub(crate) bytes: u64,
    /// Indexes; 0 is the checkpoint.
    pub(crate) repaired: RangeSet,
    pub(crate) damaged: RangeSet,
    pub(crate) skipped: Option<Skipped>,
}

impl ReplicaResult {
    fn add(&mut self, findings: &Findings) {
        self.bytes += findings.bytes;
        findings.repaired.iter().chain(&findings.damaged).for_each(|index| _ = self.damaged.insert_one(index.0));
        findings.repaired.iter().for_each(|index| self.is_intact(*index));
    }

    /// Notes that an entry has been read successfully.
    fn is_intact(&mut self, index: Index) {
        if self.damaged.remove_one(index.0) {
            self.repaired.insert_one(index.0);
        }
    }
}

/// The result of a comparison.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) index: Option<Index>,
    pub(crate) replicas: BTreeMap<NodeId, ReplicaResult>,
    /// The first difference of each pair.
    pub(crate) differences: BTreeMap<[NodeId; 2], (Index, Difference)>,
}

/// The unread part of one replica's log.
struct Cursor {
    entries: VecDeque<EntryDigest>,
    /// The entries that follow `entries`.
    next: Index,
    last: Index,
    /// The replica may lack the entries up to this one, because the bucket has them.
    offloaded: Index,
    /// If not set, the replica only checks its disk.
    is_compared: bool,
}

impl Cursor {
    /// The entry that stands for this index. A merged entry stays until its last index is taken.
    fn take(&mut self, index: Index) -> Option<EntryDigest> {
        let ending = self.entries.pop_front_if(|entry| entry.index == index);
        ending.or_else(|| self.entries.front().filter(|entry| entry.merged_from.is_some_and(|it| it <= index)).cloned())
    }
}

pub(crate) struct Comparison<'a> {
    replicas: &'a dyn Replicas,
    queue: QueueId,
    placement: &'a Placement,
    outcome: &'a mut Outcome,
    cursors: BTreeMap<NodeId, Cursor>,
    /// The leader's live offsets, and whether they are newer than all pages.
    live: RangeSet,
    is_live_current: bool,
    /// Whether pages have the digests of messages, which only compacted entries need.
    has_messages: bool,
}

impl<'a> Comparison<'a> {
    /// Compares the replicas. `outcome` keeps the damage that earlier comparisons have found.
    pub(crate) async fn run(
        replicas: &'a dyn Replicas,
        queue: QueueId,
        placement: &'a Placement,
        outcome: &'a mut Outcome,
    ) {
        outcome.differences.clear();
        outcome.replicas.retain(|node, _| placement.nodes.contains(node));
        let cursors = BTreeMap::new();
        let live = RangeSet::new();
        let mut this =
            Self { replicas, queue, placement, outcome, cursors, live, is_live_current: false, has_messages: false };
        let mut states = BTreeMap::new();
        for attempt in 1..=STATE_ATTEMPTS {
            if !this.read_states(&mut states).await || attempt == STATE_ATTEMPTS {
                break;
            }
            tokio::time::sleep(STATE_DELAY).await;
        }
        this.compare_logs().await;
        this.check_offloaded().await;
        for (pair, [one, other]) in pairs(&states) {
            if one != other {
                this.outcome.differences.entry(pair).or_insert((one.position.index, Difference::LiveOffsets));
            }
        }
    }

    /// Chooses the entry to compare at, reads the replicas' states there, and positions the cursors. Returns whether
    /// another attempt may read more states.
    async fn read_states(&mut self, states: &mut BTreeMap<NodeId, LiveOffsets>) -> bool {
        let placement = self.placement;
        let queue = self.queue;
        states.clear();
        self.cursors.clear();
        placement.nodes.iter().for_each(|node| self.result(*node).skipped = None);
        let mut replies = self.ask(placement.leader.map(|leader| (leader, Request::State { queue, at: None }))).await;
        let at: Option<Position> = replies.first().and_then(|(_, reply)| match reply {
            Reply::State(report) => known(&report.state).map(|state| state.position),
            _ => None,
        });
        self.outcome.index = at.map(|at| at.index);
        let others = placement.nodes.iter().filter(|node| Some(**node) != placement.leader);
        let request =
            |node: &NodeId| (*node, Request::State { queue, at: at.filter(|_| placement.members.contains(node)) });
        replies.extend(self.ask(others.map(request).collect::<Vec<_>>()).await);

        let mut should_retry = false;
        for (node, reply) in replies {
            let Reply::State(report) = reply else { continue };
            let result = self.outcome.replicas.entry(node).or_default();
            let is_checkpoint_damaged = report.findings.damaged.contains(&Index(0));
            if !is_checkpoint_damaged {
                result.is_intact(Index(0));
            }
            result.add(&report.findings);
            let at = at.filter(|_| placement.members.contains(&node) && report.state != StateAt::Behind);
            result.skipped = match (at, &report.state) {
                (Some(_), StateAt::Known(_)) => None,
                (Some(_), _) => Some(Skipped::TooBusy),
                (None, _) if self.outcome.index.is_none() => Some(Skipped::NoLeader),
                (None, _) => Some(Skipped::Lagging),
            };
            should_retry |= is_checkpoint_damaged || report.state == StateAt::Passed;
            let last = at.map_or(report.durable, |at| at.index);
            let entries = VecDeque::new();
            let is_compared = at.is_some();
            self.cursors.insert(node, Cursor { entries, next: Index(1), last, offloaded: Index(0), is_compared });
            if let (Some(_), StateAt::Known(state)) = (at, report.state) {
                if Some(node) == placement.leader {
                    self.live = state.live.iter().cloned().collect();
                }
                states.insert(node, state);
            }
        }
        should_retry
    }

    async fn compare_logs(&mut self) {
        loop {
            self.refill().await;
            let fronts = self.cursors.values().filter_map(|cursor| cursor.entries.front());
            let Some(index) = fronts.map(|entry| entry.index).min() else { return };
            let mut entries = BTreeMap::new();
            for (node, cursor) in &mut self.cursors {
                let entry = cursor.take(index);
                let result = self.outcome.replicas.entry(*node).or_default();
                if entry.is_some() {
                    result.is_intact(index);
                }
                let is_offloaded = entry.is_none() && index <= cursor.offloaded;
                if cursor.is_compared && !is_offloaded && !result.damaged.contains(index.0) {
                    entries.insert(*node, entry);
                }
            }
            for (pair, [one, other]) in pairs(&entries) {
                if self.outcome.differences.contains_key(&pair) {
                    continue;
                }
                let difference =
                    match compare([one.as_ref(), other.as_ref()], self.has_messages, self.placement.may_lack_bodies) {
                        Match::Differs(difference) => Some(difference),
                        Match::UnlessLive(offsets) => {
                            self.is_live(&offsets).await.then_some(Difference::MissingMessage)
                        }
                        Match::NeedsMessages => {
                            self.read_again_with_messages(index);
                            break;
                        }
                    };
                self.outcome.differences.extend(difference.map(|difference| (pair, (index, difference))));
            }
        }
    }

    /// All replicas share the offloaded entries, so only the leader reads them.
    async fn check_offloaded(&mut self) {
        let Some(leader) = self.placement.leader else { return };
        let mut first = Index(1);
        let mut last = self.cursors.get(&leader).map_or(Index(0), |cursor| cursor.offloaded);
        while first <= last {
            let request = Request::Offloaded { queue: self.queue, first };
            let Some((_, Reply::Entries(page))) = self.ask([(leader, request)]).await.pop() else { return };
            self.result(leader).add(&page.findings);
            first = page.next;
            last = last.min(page.offloaded);
        }
    }

    fn read_again_with_messages(&mut self, index: Index) {
        self.has_messages = true;
        for cursor in self.cursors.values_mut().filter(|cursor| cursor.is_compared) {
            cursor.entries.clear();
            cursor.next = index;
        }
    }

    /// Reads pages until every cursor has an entry or is at its end. A replica that fails loses its cursor.
    async fn refill(&mut self) {
        loop {
            let queue = self.queue;
            let has_messages = self.has_messages;
            let empty =
                self.cursors.iter().filter(|(_, cursor)| cursor.entries.is_empty() && cursor.next <= cursor.last);
            let request = |(node, cursor): (&NodeId, &Cursor)| {
                let with_messages = has_messages && cursor.is_compared;
                (*node, Request::Entries { queue, first: cursor.next, last: cursor.last, with_messages })
            };
            let requests: Vec<_> = empty.map(request).collect();
            if requests.is_empty() {
                return;
            }
            self.is_live_current = false;
            for (node, reply) in self.ask(requests).await {
                let (Reply::Entries(page), Some(cursor)) = (reply, self.cursors.get_mut(&node)) else { continue };
                cursor.entries = page.entries.into();
                cursor.next = page.next;
                cursor.offloaded = page.offloaded;
                self.result(node).add(&page.findings);
            }
        }
    }

    /// Whether any of these offsets is live, although a replica has removed its message. The message may have been
    /// settled during the comparison, so only a state that is newer than the replica's page is evidence.
    async fn is_live(&mut self, offsets: &[Range<u64>]) -> bool {
        let any_in = |live: &RangeSet| offsets.iter().any(|it| live.first_from(it.start).is_some_and(|at| at < it.end));
        if any_in(&self.live) && !self.is_live_current {
            let Some(leader) = self.replicas.placement().and_then(|placement| placement.leader) else { return false };
            let reply = tokio::time::timeout(
                TIMEOUT,
                self.replicas.inspect(leader, Request::State { queue: self.queue, at: None }),
            );
            let Ok(Ok(Reply::State(report))) = reply.await else {
                self.live = RangeSet::new();
                self.cursors.keys().for_each(|node| {
                    self.outcome.replicas.entry(*node).or_default().skipped.get_or_insert(Skipped::NoLeader);
                });
                return false;
            };
            let Some(state) = known(&report.state) else { return false };
            self.live = state.live.iter().cloned().collect();
            self.is_live_current = true;
        }
        any_in(&self.live)
    }

    /// Sends requests concurrently, and returns the successful replies.
    async fn ask(&mut self, requests: impl IntoIterator<Item = (NodeId, Request)>) -> Vec<(NodeId, Reply)> {
        let mut asked = JoinSet::new();
        for (node, request) in requests {
            let reply = tokio::time::timeout(TIMEOUT, self.replicas.inspect(node, request));
            asked.spawn(warren_tasks::inherited(async move {
                (node, reply.await.unwrap_or(Err(PeerError::Timeout(TIMEOUT))))
            }));
        }
        let mut replies = Vec::new();
        for (node, reply) in asked.join_all().await {
            self.result(node).skipped = Some(match reply {
                Ok(Reply::NoReplica) => Skipped::NoReplica,
                Ok(Reply::Failed(reason)) => Skipped::Unreadable(reason),
                Ok(Reply::Lost(reason)) => Skipped::Lost(reason),
                Err(error) => Skipped::Unreachable(error),
                Ok(reply) => {
                    replies.push((node, reply));
                    continue;
                }
            });
            self.cursors.remove(&node);
        }
        replies
    }

    fn result(&mut self, node: NodeId) -> &mut ReplicaResult {
        self.outcome.replicas.entry(node).or_default()
    }
}

const fn known(state: &StateAt) -> Option<&LiveOffsets> {
    if let StateAt::Known(state) = state { Some(state) } else { None }
}

/// All pairs of nodes, with their values.
fn pairs<T>(values: &BTreeMap<NodeId, T>) -> Vec<([NodeId; 2], [&T; 2])> {
    let mut pairs = Vec::new();
    for (nth, (a, one)) in values.iter().enumerate() {
        pairs.extend(values.iter().skip(nth + 1).map(|(b, other)| ([*a, *b], [one, other])));
    }
    pairs
}
