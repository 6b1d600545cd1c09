//! Tests of individual protocol rules, each on a single replica. § references are to docs/internals/REPLICATION.md.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod archiving;
mod bypassing;
pub(crate) mod compacting;
mod conflicts;
pub(crate) mod damaging;
pub(crate) mod leading;
pub(crate) mod mirroring;
mod publishing;
pub(crate) mod receiving;
mod scrubbing;
mod synchronizing;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::exit::Exit;
use crate::message::{MirrorMessage, SettleReason, UncleanReset};
use crate::record::{self, Entry, Layout, Record, push_run};
use crate::replica::MirrorState;
use crate::step::{Action, Committed, Conflict, Event, Proposal, Terms, Write};
use crate::{Recovery, Replica, Settings};
use warren_message::{Message, Origin, RemoteQueue, Sender};
use warren_types::{
    Assignment, Boot, Clock, Confirm, Epoch, Incarnation, Index, Moment, NodeId, Offset, Position, Process, QueueId,
    Session, SessionKind, Version,
};

const A: u64 = 1;
const B: u64 = 2;
const C: u64 = 3;
/// The version that a mirror knows if it has always been a replica.
const LATEST_VERSION: Version = Version(u64::MAX);

fn process(node: u64) -> Process {
    Process { node: NodeId(node), incarnation: Incarnation(node * 10), boot: Boot(1) }
}

fn at(epoch: u64, index: u64) -> Position {
    Position { epoch: Epoch(epoch), index: Index(index) }
}

fn assigned(epoch: u64, version: u64, leader: Process, isr: &[u64], min_in_sync: u32) -> Event {
    Event::Assigned(Arc::new(Assignment {
        epoch: Epoch(epoch),
        version: Version(version),
        leader: Some(leader),
        replicas: [A, B, C].map(NodeId).into(),
        isr: isr.iter().map(|&node| process(node).member()).collect(),
        min_in_sync,
        ..Assignment::default()
    }))
}

fn session() -> Session {
    Session::new(process(A), 9, 1, 0)
}

fn message(sequence: u64) -> (u64, Message) {
    (sequence, Message { body: Bytes::from(format!("message {sequence}")), ..Message::default() })
}

fn publish(floor: u64, prev: u64, sequences: &[u64]) -> Proposal {
    let messages = sequences.iter().copied().map(message).collect();
    Proposal::Publish { session: session(), floor, prev, messages, terms: None }
}

/// The confirm of these sequences, with the offset of the first.
fn confirm(first: u64, last: u64, offset: Option<u64>) -> Vec<Confirm> {
    vec![Confirm { first, last, offset: offset.map(Offset) }]
}

/// An entry as another leader would have sent it.
fn entry(epoch: u64, index: u64, first_offset: u64, sequences: &[u64]) -> Bytes {
    let mut runs = Vec::new();
    sequences.iter().for_each(|&sequence| push_run(&mut runs, sequence));
    let records = [Record::Publish { session: session(), floor: 1, runs }];
    let messages: Vec<_> = sequences.iter().map(|&sequence| message(sequence).1).collect();
    Entry::encode(Layout::Table, at(epoch, index), Offset(first_offset), 1_000, &records, &messages)
}

/// Settings with which each proposal becomes an entry of its own.
fn unbatched() -> Settings {
    Settings { gather_bytes: 0, ..Settings::default() }
}

/// A replica on node A, with a clock and a count of its writes.
struct Harness {
    replica: Replica,
    now: Moment,
    wall: u64,
    writes: u64,
}

impl Harness {
    fn new(recovery: Recovery) -> Self {
        Self::with(recovery, unbatched())
    }

    fn with(recovery: Recovery, settings: Settings) -> Self {
        let replica = Replica::new(process(A), recovery, settings);
        Self { replica, now: Moment(1_000_000), wall: 0, writes: 0 }
    }

    fn empty() -> Self {
        Self::new(Recovery::empty(QueueId(1)))
    }

    /// The leader of epoch 1. Its EpochStart is only on its own disk.
    fn leader(isr: &[u64], min_in_sync: u32) -> Self {
        let mut harness = Self::empty();
        harness.step(assigned(1, 1, process(A), isr, min_in_sync));
        harness.persist();
        harness
    }

    fn collect(&mut self, take: impl FnOnce(&mut Replica, Clock, &mut Vec<Action>)) -> Vec<Action> {
        let mut out = Vec::new();
        take(&mut self.replica, Clock { now: self.now, wall: self.wall }, &mut out);
        self.writes += out.iter().filter(|action| matches!(action, Action::Write(_))).count() as u64;
        out
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        self.collect(|replica, now, out| replica.step(now, event, out))
    }

    fn receive_from(&mut self, from: Process, message: MirrorMessage) -> Vec<Action> {
        self.step(Event::Mirror { from, message })
    }

    fn propose(&mut self, proposal: Proposal) -> Vec<Action> {
        self.collect(|replica, now, out| {
            replica.propose(now, proposal, out);
            replica.seal(now, out);
        })
    }

    /// Ends a turn.
    fn seal(&mut self) -> Vec<Action> {
        self.collect(|replica, now, out| replica.seal(now, out))
    }

    /// Completes all writes so far.
    fn persist(&mut self) -> Vec<Action> {
        self.step(Event::Persisted(self.writes))
    }

    fn durable(&mut self, node: u64, epoch: u64, index: u64) -> Vec<Action> {
        self.receive_from(
            process(node),
            MirrorMessage::Durable {
                epoch: Epoch(epoch),
                version: LATEST_VERSION,
                index: Index(index),
                received: false,
            },
        )
    }

    fn append(&mut self, epoch: u64, prev: Position, commit: u64, entries: Vec<Bytes>) -> Vec<Action> {
        let unclean = Position::default();
        let message = MirrorMessage::Append {
            epoch: Epoch(epoch),
            version: LATEST_VERSION,
            prev,
            commit: Index(commit),
            unclean,
            proven: Some(true),
            entries,
        };
        self.receive_from(process(B), message)
    }

    /// Advances the clock, then sends a tick.
    fn pass(&mut self, micros: u64) -> Vec<Action> {
        self.now = self.now.plus_micros(micros);
        self.step(Event::Tick)
    }
}

fn committed(actions: &[Action]) -> Vec<&Committed> {
    actions
        .iter()
        .filter_map(|action| if let Action::Committed(effects) = action { Some(effects) } else { None })
        .collect()
}

fn proposed(actions: &[Action]) -> Vec<Vec<u64>> {
    let proposals = actions.iter().filter_map(|action| match action {
        Action::ProposeIsr { isr, .. } => Some(isr.iter().map(|member| member.node.0).collect()),
        _ => None,
    });
    proposals.collect()
}

fn reported(actions: &[Action]) -> Vec<(u64, u64)> {
    let reports = actions.iter().filter_map(|action| match action {
        Action::Send { message: MirrorMessage::Durable { epoch, index, .. }, .. } => Some((epoch.0, index.0)),
        _ => None,
    });
    reports.collect()
}

fn diverged(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Send { message: MirrorMessage::Diverged { .. }, .. }))
}

/// A message that no correct replica would send.
fn invalid_event((kind, a, b, c): (u8, u64, u64, u64)) -> Event {
    // Numbers at both ends of their range.
    let number = |n: u64| if n > 12 { u64::MAX - (n - 12) } else { n };
    let epoch = Epoch(number(a));
    let index = Index(number(b));
    let message = match kind % 9 {
        0 => MirrorMessage::Append {
            epoch,
            version: Version(number(c)),
            prev: at(number(c), number(b)),
            commit: Index(number(c)),
            unclean: at(a, number(b)),
            proven: [None, Some(false), Some(true)][c as usize % 3],
            entries: vec![entry(a, b + 1, number(c), &[1 + c]), Bytes::from_static(b"no entry")],
        },
        1 => MirrorMessage::Durable { epoch, version: Version(number(c)), index, received: c > 9 },
        2 => MirrorMessage::Diverged {
            epoch,
            last: at(b, number(c)),
            base: index,
            committed: at(c, number(a)),
            left_behind: a > c,
            history: vec![at(b, c), at(c, b)],
        },
        3 => MirrorMessage::Install {
            epoch,
            version: Version(number(c)),
            checkpoint: Bytes::from(vec![kind; 40]),
            reset: (a > b).then(|| UncleanReset { unclean: at(b, c), common: Index(number(c)) }),
        },
        4 => return Event::LogRead { reader: NodeId(b % 4), first: index, entries: vec![entry(a, c, 0, &[1])] },
        5 => MirrorMessage::Fetch { first: at(a, number(b)), last: Index(number(c)) },
        6 => MirrorMessage::Fetched { entries: vec![entry(a, number(b), number(c), &[1]), Bytes::new()] },
        7 => return Event::Damaged(index),
        _ => return Event::Persisted(number(c)),
    };
    Event::Mirror { from: process(c % 4), message }
}

proptest::proptest! {
    /// No message from a peer or the disk makes a replica inconsistent, or reverts a commit.
    #[test]
    fn invalid_messages_leave_the_replica_consistent(messages in proptest::collection::vec((0u8..9, 0u64..16, 0u64..16, 0u64..16), 0..40)) {
        let mut harness = Harness::leader(&[A, B], 1);
        for (nth, message) in messages.into_iter().enumerate() {
            let epoch = harness.replica.known_epoch();
            let commit = harness.replica.commit();
            let was_leading = harness.replica.is_leading();
            harness.step(invalid_event(message));
            harness.propose(publish(1, nth as u64, &[nth as u64 + 1]));
            harness.pass(300_000);
            let replica = &harness.replica;
            proptest::prop_assert!(replica.check_invariants().is_ok());
            proptest::prop_assert!(replica.known_epoch() >= epoch && replica.commit() <= replica.last().index);
            proptest::prop_assert!(!replica.is_leading() || was_leading && replica.commit() >= commit);
        }
    }
}
