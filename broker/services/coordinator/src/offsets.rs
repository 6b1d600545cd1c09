//! The offsets of groups, which are named positions in the streams that the groups read.
//!
//! A write to a stream can be delayed past a rebalance or a failover. Each commit therefore reads the position, then
//! checks the member against the group's durable state, and then writes on the condition that the position is
//! unchanged. A late write cannot replace the commit of a partition's next owner.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_kafka::ErrorCode;
use warren_replication::types::QueueId;

use crate::group::{Caller, Group};
use crate::ports::Position;
use crate::records::Records;
use crate::transaction::{Producer, Transaction};
use crate::{Coordinator, GroupHandle, concurrently};

/// How often a write is attempted while other clients change the same position.
const MAX_ATTEMPTS: usize = 5;

/// The result for each of a request's streams, in order.
type Results<T> = Vec<Result<T, ErrorCode>>;

impl Coordinator {
    /// The names that have an offset in any of these streams. Streams that are unavailable are skipped.
    pub async fn names_with_offsets(&self, streams: &[QueueId]) -> BTreeSet<String> {
        let names = |stream| async move {
            let positions = self.cluster.positions(stream, Bytes::new()).await.unwrap_or_default();
            positions.into_iter().filter_map(|(name, _)| String::from_utf8(name.to_vec()).ok()).collect::<Vec<_>>()
        };
        concurrently(streams.iter().copied().map(names).collect()).await.into_iter().flatten().collect()
    }
}

impl GroupHandle<'_> {
    fn name(self) -> Bytes {
        Bytes::copy_from_slice(self.id.as_bytes())
    }

    /// Checks a condition on the group, with proof that no later coordinator has changed the group.
    async fn check(
        self,
        check: impl FnOnce(&Group) -> Result<(), ErrorCode> + Send + 'static,
    ) -> Result<(), ErrorCode> {
        self.call(|active| {
            active.needs_proof = true;
            check(&active.group)
        })
        .await
    }

    /// Checks the epoch of a consumer group's member that fetches offsets.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID` or `STALE_MEMBER_EPOCH`, or this node is not the coordinator.
    pub async fn check_member(self, member_id: String, epoch: i32) -> Result<(), ErrorCode> {
        self.call(move |active| match &active.group {
            Group::Consumer(group) => group.check_epoch(&member_id, epoch),
            Group::Classic(_) => Ok(()),
        })
        .await
    }

    /// Reads the group's offsets. Any node can do so.
    pub async fn fetch_offsets(self, streams: &[QueueId]) -> Results<Option<Position>> {
        let (cluster, name) = (&self.coordinator.cluster, &self.name());
        let read = |stream| async move { Ok(cluster.position(stream, name.clone()).await?) };
        concurrently(streams.iter().copied().map(read).collect()).await
    }

    /// Reads the group's offsets, with `UNSTABLE_OFFSET_COMMIT` for those that an unfinished transaction may change.
    ///
    /// # Errors
    /// The coordinator stream is unavailable, or this node has just ceased to be the coordinator.
    pub async fn fetch_stable_offsets(self, streams: &[QueueId]) -> Result<Results<Option<Position>>, ErrorCode> {
        // Read first: a transaction lists its offsets until it has written them.
        let transactions = self.staging_transactions().await?;
        let staged = transactions.iter().filter_map(|transaction| transaction.offsets.get(self.id));
        let unstable: BTreeSet<&QueueId> = staged.flat_map(BTreeMap::keys).collect();
        let found = streams.iter().zip(self.fetch_offsets(streams).await);
        let error = ErrorCode::UNSTABLE_OFFSET_COMMIT;
        Ok(found.map(|(stream, found)| if unstable.contains(stream) { Err(error) } else { found }).collect())
    }

    /// The transactions that may hold offsets of this group. Only the coordinator can avoid reading all of them.
    async fn staging_transactions(self) -> Result<Vec<Transaction>, ErrorCode> {
        let Some(index) = self.coordinator.staging_index(self.vhost) else {
            return Ok(self.coordinator.transactions(self.vhost).await?.into_iter().map(|(_, state)| state).collect());
        };
        let records = Records { cluster: &*self.coordinator.cluster, stream: index.term.stream };
        let ids = index.candidates(records, self.id).await?;
        let reads = concurrently(ids.iter().map(|id| records.read::<Transaction>(id)).collect());
        let (found, confirmed) = tokio::join!(reads, self.coordinator.confirm_index(self.vhost, &index));
        confirmed?;
        found.into_iter().filter_map(Result::transpose).map(|stored| Ok(stored?.state)).collect()
    }

    /// Commits offsets.
    ///
    /// # Errors
    /// The caller is fenced, or this node is not the coordinator.
    pub async fn commit_offsets(
        self,
        caller: Caller,
        offsets: Vec<(QueueId, Position)>,
    ) -> Result<Results<()>, ErrorCode> {
        let writes = offsets.into_iter().map(|(stream, position)| (stream, Some(position))).collect();
        self.write(writes, move |group| group.check_commit(&caller, false)).await
    }

    /// Deletes the group's offsets in streams of these topics.
    ///
    /// # Errors
    /// `GROUP_SUBSCRIBED_TO_TOPIC`, `NON_EMPTY_GROUP` if the members are not consumers, or this node is not the
    /// coordinator.
    pub async fn delete_offsets(self, topics: Vec<String>, streams: &[QueueId]) -> Result<Results<()>, ErrorCode> {
        let check = move |group: &Group| {
            topics.iter().try_for_each(|topic| match group.subscribes_to(topic) {
                Some(false) => Ok(()),
                Some(true) => Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC),
                None => Err(ErrorCode::NON_EMPTY_GROUP),
            })
        };
        self.write(streams.iter().map(|stream| (*stream, None)).collect(), check).await
    }

    pub(crate) async fn write(
        self,
        writes: Vec<(QueueId, Option<Position>)>,
        check: impl Fn(&Group) -> Result<(), ErrorCode> + Clone + Send + 'static,
    ) -> Result<Results<()>, ErrorCode> {
        self.coordinator.cluster.term(self.vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        self.write_if(&writes, || self.check(check.clone())).await
    }

    /// Writes positions, each only if it has not changed since before `check` succeeded.
    pub(crate) async fn write_if<F: Future<Output = Result<(), ErrorCode>>>(
        self,
        writes: &[(QueueId, Option<Position>)],
        check: impl Fn() -> F,
    ) -> Result<Results<()>, ErrorCode> {
        let (cluster, name) = (&self.coordinator.cluster, &self.name());
        let mut results = vec![Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS); writes.len()];
        let mut remaining: Vec<usize> = (0..writes.len()).collect();
        for _ in 0..MAX_ATTEMPTS {
            let streams: Vec<QueueId> = remaining.iter().map(|nth| writes[*nth].0).collect();
            let found = self.fetch_offsets(&streams).await;
            check().await?;
            let swap = |(nth, found): (usize, Result<Option<Position>, ErrorCode>)| async move {
                let ((stream, new), old) = (&writes[nth], found?);
                if old.as_ref().map(Position::content) == new.as_ref().map(Position::content) {
                    return Ok(true);
                }
                Ok(cluster.swap(*stream, name.clone(), old.map(|old| old.offset), new.clone()).await?)
            };
            let swapped = concurrently(remaining.iter().copied().zip(found).map(swap).collect()).await;
            for (nth, swapped) in std::mem::take(&mut remaining).into_iter().zip(swapped) {
                match swapped {
                    Ok(false) => remaining.push(nth),
                    other => results[nth] = other.map(drop),
                }
            }
            if remaining.is_empty() {
                break;
            }
        }
        Ok(results)
    }

    /// Adds offsets to a transaction. They are pending until the transaction ends.
    ///
    /// # Errors
    /// The caller or the producer is fenced, this node is not the coordinator, or the outcome is unknown.
    pub async fn stage_offsets(
        self,
        caller: Caller,
        (transactional_id, producer): (&str, Producer),
        offsets: &[(QueueId, Position)],
    ) -> Result<(), ErrorCode> {
        let check = move |group: &Group| group.check_commit(&caller, true);
        let first_check = check.clone();
        self.call(move |active| first_check(&active.group)).await?;
        let index = self.coordinator.staging_index(self.vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        self.coordinator
            .transaction(self.vhost, transactional_id)
            .as_coordinator()?
            .add_offsets(producer, self.id, offsets)
            .await?;
        index.insert(self.id, transactional_id);
        // If the member is still current, the next owner of its partitions will find the pending offsets and wait.
        tokio::try_join!(self.check(check), self.coordinator.confirm_index(self.vhost, &index)).map(drop)
    }
}
