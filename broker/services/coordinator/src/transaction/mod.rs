//! Transactions: a two-phase commit whose state is one record per transactional ID.
//!
//! A stream is listed in the record before it opens the transaction, and the outcome is in the record before any
//! stream gets its marker. Each step is a compare-and-set, so any node can take it, and whichever request finds a
//! decided transaction completes it first.

mod state;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;
use warren_kafka::ErrorCode;
use warren_types::QueueId;

pub(crate) use state::{Phase, Progress};
pub use state::{Producer, Transaction};

use crate::ports::{Failure, Position, Term};
use crate::records::{Records, Stored};
use crate::{Committed, Coordinator, concurrently};

/// How often a change is attempted while other requests change the same record. One of them always succeeds.
const MAX_ATTEMPTS: usize = 16;
/// How long `EndTxn` waits for the markers before it reports the decision.
const MARKER_WAIT: Duration = Duration::from_secs(2);

/// One transactional ID, which need not exist.
#[derive(Clone, Copy)]
pub struct TransactionHandle<'a> {
    coordinator: &'a Coordinator,
    vhost: &'a str,
    id: &'a str,
    /// Set if the request is valid only within this term.
    term: Option<Term>,
}

/// A group's offsets in one open transaction. Two values are equal if the producer has made no progress between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Staged {
    transaction: u64,
    offsets: Option<BTreeMap<QueueId, Position>>,
}

/// Producer IDs are random, so they differ from those in streams that were restored from another cluster.
fn new_producer_id() -> i64 {
    rand::random::<i64>() & i64::MAX
}

impl Coordinator {
    /// The transactional ID of this name. The caller checks the user's permissions.
    #[must_use]
    pub const fn transaction<'a>(&'a self, vhost: &'a str, id: &'a str) -> TransactionHandle<'a> {
        TransactionHandle { coordinator: self, vhost, id, term: None }
    }

    /// All transactional IDs of a virtual host.
    ///
    /// # Errors
    /// The coordinator stream is unavailable.
    pub async fn transactions(&self, vhost: &str) -> Result<Vec<(String, Transaction)>, ErrorCode> {
        let Some(stream) = self.cluster.coordinator_stream(vhost) else { return Ok(Vec::new()) };
        let all = Records { cluster: &*self.cluster, stream }.list().await?;
        Ok(all.into_iter().map(|(id, stored)| (id, stored.state)).collect())
    }
}

/// All errors are Kafka's codes. `COORDINATOR_NOT_AVAILABLE` and `CONCURRENT_TRANSACTIONS` leave the outcome unknown,
/// and clients repeat the request.
impl<'a> TransactionHandle<'a> {
    fn records(self) -> Result<Records<'a>, ErrorCode> {
        let cluster = &*self.coordinator.cluster;
        Ok(Records { cluster, stream: cluster.coordinator_stream(self.vhost).ok_or(ErrorCode::NOT_COORDINATOR)? })
    }

    /// Restricts the requests to this node's current term. Clients without an epoch per transaction need that: a
    /// request that a frozen or partitioned node handles late would otherwise end their next transaction.
    ///
    /// # Errors
    /// This node is not the coordinator.
    pub fn as_coordinator(self) -> Result<Self, ErrorCode> {
        let term = self.coordinator.cluster.term(self.vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        Ok(Self { term: Some(term), ..self })
    }

    /// The current state, if the ID exists.
    ///
    /// # Errors
    /// The coordinator stream is unavailable.
    pub async fn describe(self) -> Result<Option<Transaction>, ErrorCode> {
        Ok(self.records()?.read(self.id).await?.map(|stored| stored.state))
    }

    /// The offsets of a group in the open transaction; `None` if no transaction is open.
    ///
    /// # Errors
    /// The coordinator stream is unavailable.
    pub async fn staged(self, group: &str) -> Result<Option<Staged>, ErrorCode> {
        let open = self.describe().await?.filter(|it| it.phase == Phase::Ongoing);
        Ok(open.map(|mut it| Staged { transaction: it.number, offsets: it.offsets.remove(group) }))
    }

    /// Starts a new epoch, which fences all earlier ones, after it has finished their transaction.
    ///
    /// # Errors
    /// `INVALID_TRANSACTION_TIMEOUT`, `PRODUCER_FENCED` if `current` may be outdated, or `POLICY_VIOLATION` at the limit.
    pub async fn init(self, current: Option<Producer>, timeout_ms: i32) -> Result<Producer, ErrorCode> {
        let max_timeout = self.coordinator.limits.max_transaction_timeout;
        if timeout_ms <= 0 || Duration::from_millis(timeout_ms.unsigned_abs().into()) > max_timeout {
            return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        let new = Transaction::new(new_producer_id(), timeout_ms);
        let init = |state: &mut Transaction| state.init(current, timeout_ms, new_producer_id());
        let stored = match self.update(current.is_none().then(|| new.clone()), init).await {
            Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING) => {
                // Only the missing record could tell the ID's last producer from those that it has fenced.
                if self.records()?.may_have_evicted_ids().await? {
                    return Err(ErrorCode::PRODUCER_FENCED);
                }
                self.update(Some(new), init).await?
            }
            other => other?,
        };
        self.finish(&stored).await?;
        Ok(stored.state.producer)
    }

    /// Begins the producer's transaction if necessary, and opens it in these streams.
    ///
    /// # Errors
    /// `PRODUCER_FENCED` or `INVALID_PRODUCER_ID_MAPPING`; `POLICY_VIOLATION` at the limit; or the failure of a stream.
    pub async fn add_partitions(self, producer: Producer, streams: &[QueueId]) -> Result<(), ErrorCode> {
        let cluster = &self.coordinator.cluster;
        let number = self.update(None, |state| state.add(producer, streams, cluster.now())).await?.state.number;
        let begin = |stream| async move { Ok(cluster.begin(stream, producer, number).await?) };
        concurrently(streams.iter().copied().map(begin).collect()).await.into_iter().collect()
    }

    pub(crate) async fn add_offsets(
        self,
        producer: Producer,
        group: &str,
        offsets: &[(QueueId, Position)],
    ) -> Result<(), ErrorCode> {
        let now = self.coordinator.cluster.now();
        self.update(None, |state| state.add_offsets(producer, (group, offsets), now)).await.map(drop)
    }

    /// Commits or aborts the transaction, and returns the producer of the next one, which has a new epoch if `bumps`.
    ///
    /// # Errors
    /// The producer is fenced, or `INVALID_TXN_STATE` if the transaction had the other outcome or never began.
    pub async fn end(self, producer: Producer, commit: bool, bumps: bool) -> Result<Producer, ErrorCode> {
        let stored = self.update(None, |state| state.end(producer, commit, bumps.then(new_producer_id))).await?;
        // The decision is durable. If this attempt fails, the next request or the sweeper completes the transaction.
        _ = timeout(MARKER_WAIT, self.finish(&stored)).await;
        Ok(stored.state.producer)
    }

    /// Aborts the transaction if it has timed out, and completes it if it is decided.
    pub(crate) async fn settle(self) -> Result<(), ErrorCode> {
        let now = self.coordinator.cluster.now();
        let expire = |state: &mut Transaction| {
            state.expire(now, new_producer_id());
            Ok(())
        };
        self.finish(&self.update(None, expire).await?).await
    }

    /// Applies a transition durably. A missing record is created as `initial` instead, if that is given.
    async fn update(
        self,
        initial: Option<Transaction>,
        transition: impl Fn(&mut Transaction) -> Result<(), ErrorCode>,
    ) -> Result<Stored<Transaction>, ErrorCode> {
        let records = self.records()?;
        for _ in 0..MAX_ATTEMPTS {
            let found = records.read::<Transaction>(self.id).await?;
            if self.term.is_some() && self.term != self.coordinator.cluster.term(self.vhost) {
                return Err(ErrorCode::NOT_COORDINATOR);
            }
            let (expected, state) = match found {
                None => {
                    let state = initial.clone().ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
                    self.coordinator.make_room::<Transaction>(self.vhost, records, self.id).await?;
                    (None, state)
                }
                Some(stored) => {
                    let mut state = stored.state.clone();
                    match transition(&mut state) {
                        Ok(()) if state == stored.state => return Ok(stored),
                        Ok(()) => (Some(stored.version), state),
                        Err(ErrorCode::CONCURRENT_TRANSACTIONS) => {
                            self.finish(&stored).await?;
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
            };
            if let Some(version) = records.write(self.id, expected, &state).await? {
                return Ok(Stored { state, version, time: self.coordinator.cluster.now() });
            }
        }
        Err(ErrorCode::CONCURRENT_TRANSACTIONS)
    }

    /// Writes the markers and offsets of a decided transaction, and records its completion.
    async fn finish(self, stored: &Stored<Transaction>) -> Result<(), ErrorCode> {
        let Phase::Ending { commit, marker } = stored.state.phase else { return Ok(()) };
        let cluster = &self.coordinator.cluster;
        let number = stored.state.number;
        let end = |stream| async move {
            cluster.check_leader(stream)?;
            cluster.end(stream, marker, number, commit).await
        };
        let markers = concurrently(stored.state.streams.iter().copied().map(end).collect());
        let (ended, written) =
            tokio::join!(markers, async { if commit { self.write_offsets(stored).await } else { Ok(()) } });
        written.map_err(|_| ErrorCode::CONCURRENT_TRANSACTIONS)?;
        let mut state = stored.state.clone();
        // A stream knows a later epoch only if another node has completed this transaction.
        if ended.iter().any(|result| matches!(result, Err(Failure::Unavailable | Failure::Full))) {
            // The offsets are settled, and their groups must not wait for a partition that lacks its marker.
            if !std::mem::take(&mut state.offsets).is_empty() {
                self.records()?.write(self.id, Some(stored.version), &state).await?;
            }
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        state.complete();
        // After a conflict, the transaction is complete, or its record only waits for the next request or sweep.
        self.records()?.write(self.id, Some(stored.version), &state).await.map(drop)
    }

    /// Writes the offsets of a committed transaction, unless another node has completed it.
    async fn write_offsets(self, stored: &Stored<Transaction>) -> Result<(), ErrorCode> {
        let records = self.records()?;
        let is_unfinished = || async {
            let is_same = records.version::<Transaction>(self.id).await? == Some(stored.version);
            if is_same { Ok(()) } else { Err(ErrorCode::INVALID_TXN_STATE) }
        };
        for (group, offsets) in &stored.state.offsets {
            let writes: Vec<_> = offsets.iter().map(|(stream, it)| (*stream, Some(Committed::unstaged(it)))).collect();
            let results = match self.coordinator.group(self.vhost, group).write_if(&writes, is_unfinished).await {
                Err(ErrorCode::INVALID_TXN_STATE) => return Ok(()),
                other => other?,
            };
            let is_deleted = |error: &ErrorCode| *error == Failure::Deleted.into();
            if let Some(error) = results.into_iter().filter_map(Result::err).find(|error| !is_deleted(error)) {
                if error == Failure::Full.into() {
                    tracing::error!(self.vhost, group, "a committed transaction waits: a stream has too many offsets");
                }
                return Err(error);
            }
        }
        Ok(())
    }
}
