//! The offsets of groups. They are named positions in the streams that the groups read, with a copy in the `index`.
//!
//! A write can be delayed past a rebalance or a failover. Each commit therefore reads the entry, then checks the member
//! against the group's durable state, and then writes on the condition that the entry is unchanged. A late write cannot
//! replace the commit of a partition's next owner. Without an index, or without room in it, the stream's position is
//! written in the same way.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;
use warren_kafka::ErrorCode;
use warren_types::QueueId;

use crate::active::Active;
use crate::group::{Caller, Group};
use crate::index::{Entry, Key, agrees};
use crate::ports::{Failure, Position};
use crate::records::Records;
use crate::transaction::{Producer, Transaction};
use crate::{Committed, Coordinator, GroupHandle, concurrently};

/// How often a write is attempted while other clients change the same offset.
const MAX_ATTEMPTS: usize = 5;

/// The result for each of a request's streams, in order.
pub(crate) type Results = Vec<Result<(), ErrorCode>>;
/// A stream with its new offset, or with `None` for a deletion.
type Write = (QueueId, Option<Committed>);

/// A group's offsets by stream. A stream that is not listed has none, and one with an error may have one.
pub type Offsets = BTreeMap<QueueId, Result<Committed, ErrorCode>>;

impl Coordinator {
    /// The names that have an offset, each with its streams. Unavailable streams that the index lacks are skipped.
    ///
    /// # Errors
    /// The coordinator stream is missing or unavailable.
    pub async fn names_with_offsets(&self, vhost: &str) -> Result<BTreeMap<String, Vec<QueueId>>, ErrorCode> {
        let table = self.cluster.coordinator_stream(vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let gaps = self.index.gaps(vhost).await?;
        let entries = self.index.list(table, None).await?;
        let listed = concurrently(gaps.into_iter().map(|stream| self.index.keys_in(table, stream)).collect()).await;
        let indexed = entries.into_iter().filter(|(_, entry)| !matches!(entry, Ok(Entry { offset: None, .. })));
        let mut names: BTreeMap<String, Vec<QueueId>> = BTreeMap::new();
        for key in indexed.map(|(key, _)| key).chain(listed.into_iter().flatten().flatten()) {
            names.entry(String::from_utf8_lossy(&key.group).into_owned()).or_default().push(key.stream);
        }
        Ok(names)
    }
}

impl GroupHandle<'_> {
    fn name(self) -> Bytes {
        Bytes::copy_from_slice(self.id.as_bytes())
    }

    /// Checks a condition on the group, with proof that no later coordinator has changed the group.
    async fn check(
        self,
        check: impl FnOnce(&mut Active) -> Result<(), ErrorCode> + Send + 'static,
    ) -> Result<(), ErrorCode> {
        self.call(|active| {
            active.needs_proof = true;
            check(active)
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

    /// Reads the group's offsets in these streams, or in all. Any node can do so.
    ///
    /// # Errors
    /// The coordinator stream is unavailable.
    pub async fn fetch_offsets(self, wanted: Option<&BTreeSet<QueueId>>) -> Result<Offsets, ErrorCode> {
        let index = &self.coordinator.index;
        let mut offsets = Offsets::new();
        let is_wanted = |stream: &QueueId| wanted.is_none_or(|wanted| wanted.contains(stream));
        let mut gaps = index.gaps(self.vhost).await?;
        gaps.retain(is_wanted);
        if let Some(table) = index.table(self.vhost) {
            let entries = index.list(table, Some(self.id)).await?;
            for (Key { stream, .. }, entry) in entries.into_iter().filter(|(key, _)| is_wanted(&key.stream)) {
                gaps.remove(&stream);
                let offset = entry.map(|entry| entry.offset).map_err(ErrorCode::from);
                offsets.extend(offset.transpose().map(|offset| (stream, offset)));
            }
        }
        let found = concurrently(gaps.iter().map(|stream| index.ask_stream(*stream, self.name())).collect()).await;
        for (stream, found) in gaps.into_iter().zip(found).filter(|(_, found)| *found != Err(Failure::Deleted)) {
            offsets.extend(found.transpose().map(|found| (stream, found.map(Committed::of).map_err(ErrorCode::from))));
        }
        Ok(offsets)
    }

    /// Like [`Self::fetch_offsets`], with `UNSTABLE_OFFSET_COMMIT` for those that an unfinished transaction may change.
    ///
    /// # Errors
    /// The coordinator stream is unavailable, or this node has just ceased to be the coordinator.
    pub async fn fetch_stable_offsets(self, wanted: Option<&BTreeSet<QueueId>>) -> Result<Offsets, ErrorCode> {
        // Read first: a transaction lists its offsets until it has written them.
        let transactions = self.staging_transactions().await?;
        let mut offsets = self.fetch_offsets(wanted).await?;
        let staged = transactions.iter().filter_map(|transaction| transaction.offsets.get(self.id));
        let unstable = staged.flat_map(BTreeMap::keys).filter(|stream| wanted.is_none_or(|it| it.contains(stream)));
        offsets.extend(unstable.map(|stream| (*stream, Err(ErrorCode::UNSTABLE_OFFSET_COMMIT))));
        Ok(offsets)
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

    /// Checks that the cluster can store an offset.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` for a negative offset until all nodes are upgraded, or `INVALID_COMMIT_OFFSET_SIZE` for long
    /// metadata in a large table.
    async fn admit(self, offset: &Committed) -> Result<(), ErrorCode> {
        match self.coordinator.index.table(self.vhost) {
            None if offset.offset < 0 => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            Some(table) if !self.coordinator.index.has_room_for(table, offset.metadata.len()).await? => {
                Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
            }
            _ => Ok(()),
        }
    }

    /// Commits offsets, but replaces none that was written after `is_current` became false.
    pub(crate) async fn commit_while(
        self,
        caller: Caller,
        offsets: Vec<(QueueId, Committed)>,
        is_current: impl Fn() -> bool,
    ) -> Result<Results, ErrorCode> {
        let admitted = concurrently(offsets.iter().map(|(_, offset)| self.admit(offset)).collect()).await;
        let accepted = offsets.into_iter().zip(&admitted).filter(|(_, result)| result.is_ok());
        let writes: Vec<Write> = accepted.map(|((stream, offset), _)| (stream, Some(offset))).collect();
        let check = move |active: &mut Active| {
            active.group.check_commit(&caller, false).map(|()| active.group.renew(&caller.member_id, active.now))
        };
        let may_write =
            || async { if is_current() { self.check(check.clone()).await } else { Err(ErrorCode::NOT_COORDINATOR) } };
        let mut written = self.write_if(&writes, may_write).await?.into_iter();
        Ok(admitted.into_iter().map(|result| result.and_then(|()| written.next().unwrap_or(Ok(())))).collect())
    }

    /// Deletes the group's offsets in streams of these topics.
    ///
    /// # Errors
    /// `GROUP_SUBSCRIBED_TO_TOPIC`, `NON_EMPTY_GROUP` if the members are not consumers, or this node is not the
    /// coordinator.
    pub async fn delete_offsets(self, topics: Vec<String>, streams: &[QueueId]) -> Result<Results, ErrorCode> {
        let check = move |active: &mut Active| {
            topics.iter().try_for_each(|topic| match active.group.subscribes_to(topic) {
                Some(false) => Ok(()),
                Some(true) => Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC),
                None => Err(ErrorCode::NON_EMPTY_GROUP),
            })
        };
        self.write(streams.iter().map(|stream| (*stream, None)).collect(), check).await
    }

    /// Deletes these entries with their offsets, up to the first that has changed. Returns the number of deletions.
    ///
    /// # Errors
    /// `NON_EMPTY_GROUP` if the group has a record, or a client is about to join it.
    pub(crate) async fn delete_abandoned(self, entries: &[(&Key, &Entry)]) -> Result<usize, ErrorCode> {
        let is_unused = |active: &Active| active.version.is_none() && active.group.is_idle();
        self.check(move |active| if is_unused(active) { Ok(()) } else { Err(ErrorCode::NON_EMPTY_GROUP) }).await?;
        let mut deleted = 0;
        for &(key, old) in entries {
            let step = Step { stream: key.stream, new: &None, table: Some(key.table) };
            match self.swap(step, Ok(Before::Entry(key.clone(), Some(old.clone())))).await? {
                Swapped::Pending(key, ..) => self.coordinator.index.retry(key),
                Swapped::Done => {}
                // The group has been used since the entries were listed.
                Swapped::Conflict | Swapped::NoRoom => break,
            }
            deleted += 1;
        }
        Ok(deleted)
    }

    pub(crate) async fn write(
        self,
        writes: Vec<Write>,
        check: impl Fn(&mut Active) -> Result<(), ErrorCode> + Clone + Send + 'static,
    ) -> Result<Results, ErrorCode> {
        self.coordinator.cluster.term(self.vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        self.write_if(&writes, || self.check(check.clone())).await
    }

    /// Writes offsets, each only if it has not changed since before `check` succeeded. The last write to a stream counts.
    pub(crate) async fn write_if<F: Future<Output = Result<(), ErrorCode>>>(
        self,
        writes: &[Write],
        check: impl Fn() -> F,
    ) -> Result<Results, ErrorCode> {
        let last: BTreeMap<QueueId, &Option<Committed>> = writes.iter().map(|(stream, new)| (*stream, new)).collect();
        self.coordinator.commits.supersede(self.id, |stream| last.contains_key(stream));
        let table = self.coordinator.index.table(self.vhost);
        let mut remaining: Vec<Step<'_>> = last.into_iter().map(|(stream, new)| Step { stream, new, table }).collect();
        let mut results = BTreeMap::new();
        for _ in 0..MAX_ATTEMPTS {
            let found = concurrently(remaining.iter().map(|step| self.read_before(*step)).collect()).await;
            check().await?;
            let swaps = remaining.iter().zip(found).map(|(step, found)| self.swap(*step, found));
            let swapped = concurrently(swaps.collect()).await;
            let since = Instant::now();
            let mut streams = Vec::new();
            let mut copies = Vec::new();
            for (step, swapped) in std::mem::take(&mut remaining).into_iter().zip(swapped) {
                match swapped {
                    Ok(Swapped::Conflict) => remaining.push(step),
                    Ok(Swapped::NoRoom) => remaining.push(Step { table: None, ..step }),
                    Ok(Swapped::Done) => _ = results.insert(step.stream, Ok(())),
                    Ok(Swapped::Pending(key, old, new)) => {
                        streams.push(step.stream);
                        copies.push(self.coordinator.index.write_through(key, old, new, since));
                    }
                    Err(failure) => _ = results.insert(step.stream, Err(failure)),
                }
            }
            results.extend(streams.into_iter().zip(concurrently(copies).await));
            if remaining.is_empty() {
                break;
            }
        }
        let result = |(stream, _): &Write| match results.get(stream) {
            Some(result) => result.map_err(ErrorCode::from),
            None => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
        };
        Ok(writes.iter().map(result).collect())
    }

    async fn read_before(self, Step { stream, table, .. }: Step<'_>) -> Result<Before, Failure> {
        let index = &self.coordinator.index;
        let Some(table) = table else { return index.ask_stream(stream, self.name()).await.map(Before::Position) };
        let key = Key { table, group: self.name(), stream };
        let entry = index.read(&key).await?;
        Ok(Before::Entry(key, entry))
    }

    async fn swap(self, step: Step<'_>, before: Result<Before, Failure>) -> Result<Swapped, Failure> {
        let (key, old) = match before? {
            Before::Entry(key, old) => (key, old),
            Before::Position(old) => return self.swap_position(step, old).await,
        };
        // An unchanged offset gets a new version too, which fences the delayed commits of earlier owners.
        let is_in_stream = old.as_ref().is_some_and(|old| {
            let position = old.offset.as_ref().and_then(Committed::position);
            !old.is_pending && agrees(step.new.as_ref(), position.as_ref())
        });
        let new = Entry::new(step.new.clone(), !is_in_stream);
        match self.coordinator.index.replace(&key, old.as_ref(), &new).await {
            Ok(true) if is_in_stream => Ok(Swapped::Done),
            Ok(true) => Ok(Swapped::Pending(key, old, new)),
            Ok(false) => Ok(Swapped::Conflict),
            Err(Failure::Full) if old.is_none() => Ok(Swapped::NoRoom),
            Err(failure) => {
                // The write may have taken effect.
                self.coordinator.index.retry(key);
                Err(failure)
            }
        }
    }

    async fn swap_position(
        self,
        Step { stream, new, .. }: Step<'_>,
        old: Option<Position>,
    ) -> Result<Swapped, Failure> {
        let Coordinator { cluster, index, .. } = self.coordinator;
        if !agrees(new.as_ref(), old.as_ref()) {
            let position = new.as_ref().and_then(Committed::position);
            if !cluster.swap(stream, self.name(), old.map(|old| old.offset), position).await? {
                return Ok(Swapped::Conflict);
            }
        }
        // The index needs a gap if it is full, and an entry if the cluster has been upgraded meanwhile.
        let is_found = index.follow(self.vhost, stream, self.id.as_bytes()).await;
        if is_found { Ok(Swapped::Done) } else { Err(Failure::Unavailable) }
    }

    /// Adds offsets to a transaction. They are pending until the transaction ends.
    ///
    /// # Errors
    /// The caller or the producer is fenced, an offset cannot be stored, this node is not the coordinator, or the outcome
    /// is unknown.
    pub async fn stage_offsets(
        self,
        caller: Caller,
        (transactional_id, producer): (&str, Producer),
        offsets: &[(QueueId, Committed)],
    ) -> Result<(), ErrorCode> {
        let check = move |active: &mut Active| active.group.check_commit(&caller, true);
        self.call(check.clone()).await?;
        let admitted = concurrently(offsets.iter().map(|(_, offset)| self.admit(offset)).collect()).await;
        admitted.into_iter().collect::<Result<(), _>>()?;
        // A node of an earlier release might complete the transaction, and would take a leader epoch for metadata.
        let keeps_epochs = self.coordinator.cluster.supports_index();
        let staged = |(stream, offset): &(QueueId, Committed)| match keeps_epochs {
            true => (*stream, offset.staged()),
            false => (*stream, Committed { leader_epoch: -1, ..offset.clone() }.staged()),
        };
        let offsets: Vec<_> = offsets.iter().map(staged).collect();
        let index = self.coordinator.staging_index(self.vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        self.coordinator
            .transaction(self.vhost, transactional_id)
            .as_coordinator()?
            .add_offsets(producer, self.id, &offsets)
            .await?;
        index.insert(self.id, transactional_id);
        // If the member is still current, the next owner of its partitions will find the pending offsets and wait.
        tokio::try_join!(self.check(check), self.coordinator.confirm_index(self.vhost, &index)).map(drop)
    }
}

/// The write of one offset.
#[derive(Clone, Copy)]
struct Step<'a> {
    stream: QueueId,
    new: &'a Option<Committed>,
    /// The stream of the index; `None` to write the position directly.
    table: Option<QueueId>,
}

/// The state that a write replaces.
enum Before {
    Entry(Key, Option<Entry>),
    Position(Option<Position>),
}

enum Swapped {
    Done,
    /// The old entry has been replaced by the new one, which its stream still lacks.
    Pending(Key, Option<Entry>, Entry),
    Conflict,
    /// The index has no room for another entry.
    NoRoom,
}
