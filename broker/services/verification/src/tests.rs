//! Comparisons of replicas in memory.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use warren_broker::storage::integrity::{EntryDigest, EntryPage, Findings, LiveOffsets, StateAt, StateReport};
use warren_http_client::model::ReplicaVerdict::{self, Damaged, Different, NotVerified, Verified};
use warren_message::Message;
use warren_ranges::RangeSet;
use warren_replication::record::{self, Entry, Layout, Record};
use warren_service::{BoxFuture, PeerError};
use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Offset, Position, Process, QueueId, Session};

use crate::comparison::{Placement, Replicas};
use crate::{Reply, Request, report};

const LAST: Position = Position { epoch: Epoch(1), index: Index(6) };

/// The entry at an index, with the offsets `2 * index` and `2 * index + 1`.
fn entry(index: u64, time: u64, fill: u8) -> Bytes {
    let session = Session::new(Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) }, 1, 1, 0);
    let records = [Record::Publish { session, floor: 1, runs: vec![(2 * index, 2 * index + 1)] }];
    let message = Message { body: vec![fill; 500].into(), ..Message::default() };
    let position = Position { epoch: Epoch(1), index: Index(index) };
    Entry::encode(Layout::Table, position, Offset(2 * index), time, &records, &[message.clone(), message])
}

/// The entry without its second message.
fn compacted(entry: &Bytes) -> Bytes {
    let first = record::offsets(entry).unwrap().start;
    record::compact(entry, &std::iter::once(first..first + 1).collect::<RangeSet>()).unwrap().unwrap()
}

struct Replica {
    entries: BTreeMap<u64, Bytes>,
    state: StateAt,
}

/// Three replicas, led by node 1. The offsets from 6 on are live, except 9.
struct Queue {
    replicas: BTreeMap<u64, Replica>,
    may_lack_bodies: bool,
    /// The live offsets that the leader reports after its first page.
    live_later: Option<StateAt>,
    pages: AtomicU64,
    /// If set, the epoch increases whenever it is read.
    epochs: Option<AtomicU64>,
    /// The last entry that each node has offloaded, and an entry that the bucket has lost.
    offloaded: [u64; 3],
    lost: Option<Index>,
}

fn live(ranges: &[(u64, u64)]) -> StateAt {
    StateAt::Known(LiveOffsets {
        position: LAST,
        next: 14,
        live: ranges.iter().map(|(start, end)| *start..*end).collect(),
    })
}

impl Queue {
    fn new() -> Self {
        let entries = || (1..=6).map(|index| (index, entry(index, 1, 0))).collect();
        let replicas = (1..=3).map(|node| (node, Replica { entries: entries(), state: live(&[(6, 9), (10, 14)]) }));
        Self {
            replicas: replicas.collect(),
            may_lack_bodies: false,
            live_later: None,
            pages: 0.into(),
            epochs: None,
            offloaded: [0; 3],
            lost: None,
        }
    }

    fn node(&mut self, node: u64) -> &mut Replica {
        self.replicas.get_mut(&node).unwrap()
    }

    /// The verdicts, and the first index and reason of the differences from node 1.
    async fn verify(&self) -> (Vec<ReplicaVerdict>, Vec<String>) {
        let (replicas, differences) = report::verify(self, QueueId(1)).await.unwrap().rows(|node| node.0.to_string());
        let differences = differences.into_iter().filter(|difference| difference.nodes[0] == "1");
        let differences = differences.map(|it| format!("node {} at {}: {}", it.nodes[1], it.index, it.reason));
        (replicas.into_iter().map(|replica| replica.state).collect(), differences.collect())
    }
}

impl Replicas for Queue {
    fn placement(&self) -> Option<Placement> {
        let nodes = || (1..=3).map(NodeId).collect();
        let epoch = Epoch(self.epochs.as_ref().map_or(1, |epochs| epochs.fetch_add(1, Relaxed)));
        Some(Placement {
            epoch,
            leader: Some(NodeId(1)),
            nodes: nodes(),
            members: nodes(),
            may_lack_bodies: self.may_lack_bodies,
        })
    }

    fn inspect(&self, node: NodeId, request: Request) -> BoxFuture<'static, Result<Reply, PeerError>> {
        let offloaded = Index(self.offloaded[node.0 as usize - 1]);
        let reply = self.replicas.get(&node.0).ok_or(PeerError::Down).map(|replica| match request {
            Request::State { .. } => {
                let later = self.live_later.clone().filter(|_| self.pages.load(Relaxed) > 0);
                let state = later.unwrap_or_else(|| replica.state.clone());
                Reply::State(StateReport { state, durable: LAST.index, findings: Findings::default() })
            }
            Request::Entries { first, last, with_messages, .. } => {
                self.pages.fetch_add(1, Relaxed);
                // The pages of different replicas end at different entries.
                let entries = replica.entries.range(first.0..=last.0).take(node.0 as usize);
                let entries: Vec<_> =
                    entries.map(|(_, entry)| EntryDigest::of(entry, with_messages).unwrap()).collect();
                let next = entries.last().map_or(last, |entry| entry.index).next();
                Reply::Entries(EntryPage { entries, next, offloaded, findings: Findings::default() })
            }
            Request::Offloaded { first, .. } if Some(first) == self.lost => Reply::Lost(String::new()),
            Request::Offloaded { first, .. } => Reply::Entries(EntryPage {
                entries: vec![],
                next: first.next(),
                offloaded,
                findings: Findings::default(),
            }),
        });
        Box::pin(async { reply })
    }
}

#[tokio::test(start_paused = true)]
async fn different_bases_and_compacted_forms_are_equal() {
    let mut queue = Queue::new();
    queue.node(1).entries.remove(&1);
    queue.node(2).entries.retain(|index, _| *index > 2);
    queue.node(3).entries.insert(4, compacted(&entry(4, 1, 0)));
    assert_eq!(queue.verify().await, (vec![Verified; 3], vec![]));
}

#[tokio::test(start_paused = true)]
async fn offloaded_entries_are_checked_in_the_bucket_by_the_leader() {
    let mut queue = Queue { offloaded: [4, 0, 5], ..Queue::new() };
    queue.node(1).entries.retain(|index, _| *index > 4);
    queue.node(3).entries.retain(|index, _| *index > 5);
    assert_eq!(queue.verify().await, (vec![Verified; 3], vec![]));
    queue.lost = Some(Index(4));
    assert_eq!(queue.verify().await, (vec![Damaged, Verified, Verified], vec![]));
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_difference_is_reported_at_its_first_index() {
    type Change = fn(&mut Replica);
    let changes: [(Change, &str); 6] = [
        (|it| it.entries.extend([(2, entry(2, 7, 0)), (5, entry(5, 7, 0))]), "2: the entry's epoch or records differ"),
        (|it| it.entries.extend([(3, entry(3, 1, 7))]), "3: the entry's messages differ"),
        (|it| it.entries.extend([(4, compacted(&entry(4, 1, 7)))]), "4: the entry's messages differ"),
        (|it| it.entries.extend([(5, compacted(&entry(5, 1, 0)))]), "5: only one of them has a live message"),
        (|it| it.entries.retain(|index, _| *index > 3), "3: only one of them has a live message"),
        (|it| it.state = live(&[(6, 9), (11, 14)]), "6: the live offsets differ"),
    ];
    for (change, expected) in changes {
        let mut queue = Queue::new();
        change(queue.node(3));
        assert_eq!(queue.verify().await, (vec![Different; 3], vec![format!("node 3 at {expected}")]));
    }
}

#[tokio::test(start_paused = true)]
async fn key_compaction_may_remove_live_messages() {
    let mut queue = Queue { may_lack_bodies: true, ..Queue::new() };
    queue.node(3).entries.insert(5, compacted(&entry(5, 1, 0)));
    assert_eq!(queue.verify().await, (vec![Verified; 3], vec![]));
}

#[tokio::test(start_paused = true)]
async fn messages_may_be_settled_and_released_during_the_comparison() {
    let mut queue = Queue { live_later: Some(live(&[(12, 14)])), ..Queue::new() };
    queue.node(3).entries.retain(|index, _| *index > 5);
    assert_eq!(queue.verify().await, (vec![Verified; 3], vec![]));
    assert_eq!(queue.pages.into_inner(), 6 + 3 + 1, "one comparison was enough");
}

#[tokio::test(start_paused = true)]
async fn replicas_that_lag_or_are_down_are_not_verified() {
    let mut queue = Queue::new();
    queue.replicas.remove(&2);
    *queue.node(3) = Replica { entries: [(1, entry(1, 7, 7))].into(), state: StateAt::Behind };
    assert_eq!(queue.verify().await, (vec![Verified, NotVerified, NotVerified], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_difference_during_failovers_is_not_reported() {
    let mut queue = Queue { epochs: Some(1.into()), ..Queue::new() };
    queue.node(3).entries.insert(6, entry(6, 7, 0));
    assert_eq!(queue.verify().await, (vec![NotVerified; 3], vec![]));
}
