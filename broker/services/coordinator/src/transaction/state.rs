//! A transactional ID as a pure state machine. Every transition is idempotent, because a request whose outcome was
//! unknown is repeated. Times are milliseconds since 1970.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::limits::{MAX_TRANSACTION_OFFSET_BYTES, MAX_TRANSACTION_PARTITIONS};
use crate::ports::Position;

/// A producer in one of its epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Producer {
    /// The producer ID.
    pub id: i64,
    /// The epoch. A higher one fences the lower ones.
    pub epoch: i16,
}

/// The stage of the latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Empty,
    Ongoing,
    /// The outcome is decided, and some partitions may lack their marker.
    Ending {
        commit: bool,
        marker: Producer,
    },
    Ended {
        commit: bool,
    },
}

/// The state of a transactional ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The only producer that may use the ID.
    pub producer: Producer,
    /// The time after which an open transaction is aborted, in milliseconds.
    pub timeout: i32,
    /// When the unfinished transaction began.
    pub started: Option<u64>,
    /// The streams of the unfinished transaction.
    pub streams: BTreeSet<QueueId>,
    /// The offsets that the unfinished transaction commits, by group.
    pub(crate) offsets: BTreeMap<String, BTreeMap<QueueId, Position>>,
    /// The same client's former epoch, if the client may not know the current one yet.
    previous: Option<Producer>,
    /// Counts the transactions. Streams use it to tell a late request from one for the next transaction.
    pub(crate) number: u64,
    pub(crate) phase: Phase,
}

/// The part of a transaction that decides when it is settled, deleted or evicted.
pub(crate) struct Progress {
    pub(crate) phase: Phase,
    pub(crate) deadline: Option<u64>,
    pub(crate) timeout: Duration,
    /// How many transactions the ID has begun.
    pub(crate) transactions: u64,
    /// The groups whose offsets it holds.
    pub(crate) groups: HashSet<String>,
}

impl Progress {
    pub(crate) fn of(transaction: &Transaction) -> Self {
        Self {
            phase: transaction.phase,
            deadline: transaction.deadline(),
            timeout: Duration::from_millis(transaction.timeout.unsigned_abs().into()),
            transactions: transaction.number,
            groups: transaction.offsets.keys().cloned().collect(),
        }
    }
}

impl Transaction {
    /// Kafka's names of all states.
    pub const STATES: [&str; 8] = [
        "Empty",
        "Ongoing",
        "PrepareCommit",
        "PrepareAbort",
        "CompleteCommit",
        "CompleteAbort",
        "PrepareEpochFence",
        "Dead",
    ];

    pub(crate) const fn new(id: i64, timeout: i32) -> Self {
        Self {
            producer: Producer { id, epoch: 0 },
            timeout,
            started: None,
            streams: BTreeSet::new(),
            offsets: BTreeMap::new(),
            previous: None,
            number: 0,
            phase: Phase::Empty,
        }
    }

    /// Kafka's name of its state.
    #[must_use]
    pub const fn state(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "Empty",
            Phase::Ongoing => "Ongoing",
            Phase::Ending { commit: true, .. } => "PrepareCommit",
            Phase::Ending { commit: false, .. } => "PrepareAbort",
            Phase::Ended { commit: true } => "CompleteCommit",
            Phase::Ended { commit: false } => "CompleteAbort",
        }
    }

    /// Starts a new epoch, and aborts the open transaction. A client that recovers from an error names its `current`
    /// epoch, and a new client fences all others. `spare_id` replaces the producer ID when its epochs are used up.
    pub(crate) fn init(&mut self, current: Option<Producer>, timeout: i32, spare_id: i64) -> Result<(), ErrorCode> {
        if current.is_some() && current == self.previous {
            return Ok(());
        }
        self.check(current.unwrap_or(self.producer)).map_err(|error| match error {
            ErrorCode::INVALID_PRODUCER_ID_MAPPING => ErrorCode::PRODUCER_FENCED,
            other => other,
        })?;
        let marker = self.bump(spare_id);
        self.phase = if self.phase == Phase::Ongoing { Phase::Ending { commit: false, marker } } else { Phase::Empty };
        self.previous = current;
        self.timeout = timeout;
        Ok(())
    }

    /// Adds streams to the open transaction, or begins one.
    pub(crate) fn add(&mut self, producer: Producer, streams: &[QueueId], now: u64) -> Result<(), ErrorCode> {
        self.check(producer)?;
        let new = streams.iter().filter(|stream| !self.streams.contains(stream)).count();
        if self.streams.len() + new > MAX_TRANSACTION_PARTITIONS {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        if self.phase != Phase::Ongoing {
            self.phase = Phase::Ongoing;
            self.started = Some(now);
            self.previous = None;
            self.number += 1;
        }
        self.streams.extend(streams);
        Ok(())
    }

    /// Adds offsets of a group to the open transaction, or begins one. Discard the state after an error.
    pub(crate) fn add_offsets(
        &mut self,
        producer: Producer,
        (group, offsets): (&str, &[(QueueId, Position)]),
        now: u64,
    ) -> Result<(), ErrorCode> {
        self.add(producer, &[], now)?;
        self.offsets.entry(group.to_owned()).or_default().extend(offsets.iter().cloned());
        let size = |(group, offsets): (&String, &BTreeMap<QueueId, Position>)| {
            8 + group.len() + offsets.values().map(|position| 24 + position.metadata.len()).sum::<usize>()
        };
        match self.offsets.iter().map(size).sum::<usize>() <= MAX_TRANSACTION_OFFSET_BYTES {
            true => Ok(()),
            false => Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE),
        }
    }

    /// Decides the outcome. With a `spare_id`, this also starts a new epoch (KIP-890), so that no late request of
    /// this transaction can affect the next one.
    pub(crate) fn end(&mut self, producer: Producer, commit: bool, spare_id: Option<i64>) -> Result<(), ErrorCode> {
        let decided = match self.phase {
            Phase::Ending { commit, .. } | Phase::Ended { commit } => Some(commit),
            Phase::Empty | Phase::Ongoing => None,
        };
        let is_retry = if spare_id.is_some() { Some(producer) == self.previous } else { producer == self.producer };
        if is_retry && decided == Some(commit) {
            return Ok(());
        }
        self.check(producer)?;
        let is_ongoing = self.phase == Phase::Ongoing;
        // A client aborts a transaction that never began if it does not know whether its first request arrived.
        if !is_ongoing && (commit || spare_id.is_none() && decided.is_some()) {
            return Err(ErrorCode::INVALID_TXN_STATE);
        }
        let marker = spare_id.map_or(producer, |spare_id| self.bump(spare_id));
        self.phase = if is_ongoing { Phase::Ending { commit, marker } } else { Phase::Ended { commit } };
        Ok(())
    }

    /// Aborts the open transaction if it has timed out, and fences its epoch.
    pub(crate) fn expire(&mut self, now: u64, spare_id: i64) {
        if self.phase == Phase::Ongoing && self.deadline().is_some_and(|deadline| now > deadline) {
            self.phase = Phase::Ending { commit: false, marker: self.bump(spare_id) };
        }
    }

    /// The time after which the unfinished transaction has timed out.
    pub(crate) fn deadline(&self) -> Option<u64> {
        Some(self.started?.saturating_add(self.timeout.unsigned_abs().into()))
    }

    /// Records that all markers and offsets are written.
    pub(crate) fn complete(&mut self) {
        if let Phase::Ending { commit, .. } = self.phase {
            self.phase = Phase::Ended { commit };
            self.started = None;
            self.streams.clear();
            self.offsets.clear();
        }
    }

    /// The producer IDs of which streams may have an unfinished transaction.
    pub(crate) fn unfinished_producers(&self) -> impl Iterator<Item = i64> + use<> {
        let ending = if let Phase::Ending { marker, .. } = self.phase { Some(marker.id) } else { None };
        ending.into_iter().chain([self.producer.id])
    }

    /// The number of the last transaction that can no longer reach a stream; `None` if the unfinished one includes it.
    pub(crate) fn last_ended_in(&self, stream: QueueId) -> Option<u64> {
        let number = self.number.saturating_sub((self.phase == Phase::Ongoing).into());
        (!self.streams.contains(&stream)).then_some(number)
    }

    fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        if producer.id != self.producer.id && Some(producer) != self.previous {
            Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
        } else if producer != self.producer {
            Err(ErrorCode::PRODUCER_FENCED)
        } else if matches!(self.phase, Phase::Ending { .. }) {
            Err(ErrorCode::CONCURRENT_TRANSACTIONS)
        } else {
            Ok(())
        }
    }

    /// Starts the next epoch, and returns the producer for markers that fence the old one. The highest epoch is
    /// reserved for such markers.
    const fn bump(&mut self, spare_id: i64) -> Producer {
        let marker = Producer { id: self.producer.id, epoch: self.producer.epoch.saturating_add(1) };
        self.previous = Some(self.producer);
        self.producer = if marker.epoch == i16::MAX { Producer { id: spare_id, epoch: 0 } } else { marker };
        marker
    }
}
