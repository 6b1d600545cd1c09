//! Commits, reads and deletes the offsets of groups.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{timeout, timeout_at};
use warren_broker::clock;
use warren_catalog::Verb;
use warren_client_layer::streams::{Author, Role};
use warren_coordinator::group::Caller;
use warren_coordinator::limits::MAX_OFFSET_METADATA_BYTES;
use warren_coordinator::{Committed, GroupHandle, Offsets};
use warren_kafka::ErrorCode;
use warren_kafka::messages::offset_commit::{PartitionResult, TopicResult};
use warren_kafka::messages::{offset_commit, offset_delete, offset_fetch};
use warren_types::QueueId;

use super::code_of;
use crate::audit::Audit;
use crate::distinct::{distinct_by, distinct_partitions};
use crate::session::{Call, Session};

/// An OffsetFetch response gets no further groups when it has this size.
const MAX_FETCH_BYTES: usize = 16 << 20;
/// How long after its arrival a commit fails, so that the heartbeats behind it get their responses.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for reading a group's offsets. It is longer, because a read that times out makes no progress.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long after the end of the node's lease a commit still waits for the next one.
const LEASE_WAIT: Duration = Duration::from_secs(5);

/// A partition's index with its stream.
type Resolved = (i32, Result<QueueId, ErrorCode>);

/// The partitions of a request with a value for each, divided into those that were refused and the others.
pub(super) struct Selection<T> {
    results: Vec<TopicResult>,
    /// The partitions without an error in `results`, in the same order.
    pub(super) accepted: Vec<(QueueId, T)>,
}

impl<T> Selection<T> {
    pub(super) const fn new() -> Self {
        Self { results: Vec::new(), accepted: Vec::new() }
    }

    /// Adds a topic's partitions, for each of which the user needs this permission.
    pub(super) async fn add(
        &mut self,
        session: &Session,
        verb: Verb,
        name: String,
        values: Vec<(i32, Result<T, ErrorCode>)>,
    ) {
        let streams = session.streams_of(&name, values.iter().map(|(index, _)| *index).collect(), verb).await;
        let mut partitions = Vec::new();
        for (stream, (partition_index, value)) in streams.into_iter().zip(values) {
            let checked = stream.and_then(|stream| Ok((stream, value?)));
            partitions.push(PartitionResult { partition_index, error_code: code_of(&checked) });
            self.accepted.extend(checked.ok());
        }
        self.results.push(TopicResult { name, partitions });
    }

    pub(super) fn streams(&self) -> Vec<QueueId> {
        self.accepted.iter().map(|(stream, _)| *stream).collect()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.results.iter().map(|topic| topic.partitions.len()).sum::<usize>() == self.accepted.len()
    }

    /// The response, from the outcome for the accepted partitions. Those without a result of their own have succeeded.
    pub(super) fn finish(mut self, outcome: Result<Vec<Result<(), ErrorCode>>, ErrorCode>) -> Vec<TopicResult> {
        let all = self.results.iter_mut().flat_map(|topic| &mut topic.partitions);
        for (nth, partition) in all.filter(|partition| partition.error_code == ErrorCode::NONE).enumerate() {
            let results = outcome.as_ref().map_err(|code| *code);
            partition.error_code = code_of(&results.and_then(|results| results.get(nth).copied().unwrap_or(Ok(()))));
        }
        self.results
    }
}

pub(super) fn committed(
    session: &Session,
    offset: i64,
    leader_epoch: i32,
    metadata: Option<String>,
) -> Result<Committed, ErrorCode> {
    let metadata = metadata.unwrap_or_default();
    if metadata.len() > MAX_OFFSET_METADATA_BYTES {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }
    let user = Author::named(&session.access.user, Role::Group).user;
    Ok(Committed { offset, leader_epoch, metadata: metadata.into(), user })
}

/// Waits out a short lapse of the lease, because librdkafka repeats a failed commit only twice.
async fn await_lease(session: &Session) {
    if let Some(expiry) = session.broker().expired_lease() {
        let lapse = Duration::from_micros(clock::now().micros_since(expiry));
        // Without a lease, the coordinator rejects the commit.
        _ = timeout(LEASE_WAIT.saturating_sub(lapse), session.broker().next_lease()).await;
    }
}

pub(crate) async fn commit(
    Call { session, arrival, .. }: Call,
    request: offset_commit::Request,
) -> offset_commit::Response {
    let deadline = arrival + COMMIT_TIMEOUT;
    _ = timeout_at(deadline, await_lease(&session)).await;
    let mut selection = Selection::new();
    for offset_commit::Topic { name, partitions } in request.topics {
        let value = |it: offset_commit::Partition| {
            (
                it.partition_index,
                committed(&session, it.committed_offset, it.committed_leader_epoch, it.committed_metadata),
            )
        };
        selection.add(&session, Verb::Read, name, partitions.into_iter().map(value).collect()).await;
    }
    let member_id = request.member_id;
    let instance_id = request.group_instance_id;
    let caller = Caller { member_id, instance_id, epoch: request.generation_id_or_member_epoch };
    let offsets = std::mem::take(&mut selection.accepted);
    let outcome = async {
        let group = session.group(&request.group_id, Verb::Read).await?;
        session.commits.commit(group, caller, offsets, deadline).await
    };
    offset_commit::Response { topics: selection.finish(outcome.await), throttle_time_ms: 0 }
}

pub(crate) async fn fetch(call: Call, request: offset_fetch::Request) -> offset_fetch::Response {
    let offset_fetch::Request { group_id, topics, groups, require_stable } = request;
    if call.version >= 8 {
        let mut response = offset_fetch::Response::default();
        let mut size = 0;
        for group in distinct_by(groups, |group| group.group_id.clone()) {
            // Clients ask again for the groups that have this error.
            let found = match size < MAX_FETCH_BYTES {
                true => fetch_group(&call.session, &group, require_stable).await,
                false => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            };
            let partitions = found.iter().flatten().flat_map(|topic| &topic.partitions);
            size += partitions.map(|it| size_of_val(it) + it.metadata.as_ref().map_or(0, String::len)).sum::<usize>();
            let group_id = group.group_id;
            let error_code = code_of(&found);
            response.groups.push(offset_fetch::GroupResult { group_id, error_code, topics: found.unwrap_or_default() });
        }
        return response;
    }
    let group = offset_fetch::Group { group_id, topics, ..Default::default() };
    match fetch_group(&call.session, &group, require_stable).await {
        Ok(topics) => offset_fetch::Response { topics, ..Default::default() },
        Err(error_code) => {
            // Version 1 has no error for the whole group.
            let failed = |topic: offset_fetch::Topic| offset_fetch::TopicResult {
                name: topic.name,
                partitions: topic.partition_indexes.into_iter().map(|index| fetched(index, Err(error_code))).collect(),
            };
            let topics =
                group.topics.filter(|_| call.version < 2).unwrap_or_default().into_iter().map(failed).collect();
            offset_fetch::Response { error_code, topics, ..Default::default() }
        }
    }
}

fn fetched(partition_index: i32, found: Result<Option<Committed>, ErrorCode>) -> offset_fetch::PartitionResult {
    let error_code = Some(code_of(&found)).filter(|code| *code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let found = found.ok().flatten();
    offset_fetch::PartitionResult {
        partition_index,
        committed_offset: found.as_ref().map_or(-1, |it| it.offset),
        committed_leader_epoch: found.as_ref().map_or(-1, |it| it.leader_epoch),
        metadata: Some(found.map(|it| String::from_utf8_lossy(&it.metadata).into_owned()).unwrap_or_default()),
        error_code: error_code.unwrap_or_default(),
    }
}

/// Reports every temporary failure as `COORDINATOR_LOAD_IN_PROGRESS`. After the other codes, librdkafka keeps its partitions
/// without ever reading them. Any node can read offsets, and a member learns of a new coordinator from its heartbeats.
async fn fetch_group(
    session: &Session,
    request: &offset_fetch::Group,
    is_stable: bool,
) -> Result<Vec<offset_fetch::TopicResult>, ErrorCode> {
    // A topic that an outdated catalog lacks would seem to have no offset, and the consumer would reset its position.
    if !session.has_lease() {
        return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
    let found = timeout(FETCH_TIMEOUT, read_group(session, request, is_stable)).await;
    found.unwrap_or(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)).map_err(|code| match code {
        ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        other => other,
    })
}

async fn read_group(
    session: &Session,
    request: &offset_fetch::Group,
    is_stable: bool,
) -> Result<Vec<offset_fetch::TopicResult>, ErrorCode> {
    let group = session.group(&request.group_id, Verb::Read).await?;
    if let Some(member_id) = request.member_id.clone().filter(|_| request.member_epoch >= 0) {
        group.check_member(member_id, request.member_epoch).await?;
    }
    let mut wanted: Vec<(String, Vec<Resolved>)> = Vec::new();
    let named = request.topics.iter().flatten().map(|topic| (topic.name.clone(), topic.partition_indexes.clone()));
    for (name, indexes) in distinct_partitions(named.collect::<Vec<_>>(), |index| *index) {
        let streams = session.streams_of(&name, indexes.clone(), Verb::Read).await;
        wanted.push((name, indexes.into_iter().zip(streams).collect()));
    }
    let streams = wanted.iter().flat_map(|(_, all)| all).filter_map(|(_, stream)| stream.ok());
    let streams: Option<BTreeSet<QueueId>> = request.topics.is_some().then_some(streams.collect());
    let found = match is_stable {
        true => group.fetch_stable_offsets(streams.as_ref()).await?,
        false => group.fetch_offsets(streams.as_ref()).await?,
    };
    if streams.is_none() {
        for topic in session.readable(&found.keys().copied().collect()).await.chunk_by(|a, b| a.topic == b.topic) {
            wanted.push((topic[0].topic.clone(), topic.iter().map(|it| (it.index, Ok(it.stream))).collect()));
        }
    }
    let partition =
        |(index, stream): Resolved| fetched(index, stream.and_then(|it| found.get(&it).cloned().transpose()));
    let topic = |(name, partitions): (String, Vec<Resolved>)| offset_fetch::TopicResult {
        name,
        partitions: partitions.into_iter().map(partition).collect(),
    };
    let topics: Vec<_> = wanted.into_iter().map(topic).collect();
    // Clients retry only if the error concerns the whole group.
    let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
    if partitions.any(|it| it.error_code == ErrorCode::COORDINATOR_NOT_AVAILABLE) {
        return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
    Ok(topics)
}

/// The group's offsets in the streams that the user may read.
async fn readable_offsets(session: &Session, group: GroupHandle<'_>) -> Result<Offsets, ErrorCode> {
    let mut found = group.fetch_offsets(None).await?;
    let readable = session.readable(&found.keys().copied().collect()).await;
    Ok(readable.iter().filter_map(|partition| found.remove_entry(&partition.stream)).collect())
}

/// The streams in which the group has an offset, among those that the user may read.
pub(super) async fn streams_with_offsets(session: &Session, group: GroupHandle<'_>) -> Result<Vec<QueueId>, ErrorCode> {
    readable_offsets(session, group).await?.into_iter().map(|(stream, offset)| offset.map(|_| stream)).collect()
}

/// Whether the group has an offset in a stream that the user may read.
pub(super) async fn has_offsets(session: &Session, group: GroupHandle<'_>) -> Result<bool, ErrorCode> {
    let found = readable_offsets(session, group).await?;
    if found.values().any(Result::is_ok) {
        return Ok(true);
    }
    found.into_values().find_map(Result::err).map_or(Ok(false), Err)
}

pub(crate) async fn delete(Call { session, .. }: Call, request: offset_delete::Request) -> offset_delete::Response {
    let deleted = async {
        let group = session.group(&request.group_id, Verb::Configure).await?;
        let state = group.describe().await?;
        if state.is_none() && !has_offsets(&session, group).await? {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        let mut selection = Selection::new();
        let mut topics = Vec::new();
        for offset_delete::Topic { name, partitions } in request.topics {
            let is_used =
                state.as_ref().map_or(Some(false), |it| it.subscribes_to(&name)).ok_or(ErrorCode::NON_EMPTY_GROUP)?;
            let value = if is_used { Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC) } else { Ok(()) };
            topics.extend((!is_used).then(|| name.clone()));
            selection
                .add(&session, Verb::Read, name, partitions.into_iter().map(|index| (index, value)).collect())
                .await;
        }
        let results = group.delete_offsets(topics, &selection.streams()).await?;
        Ok(selection.finish(Ok(results)))
    };
    let deleted = deleted.await;
    Audit::new(&session, "OffsetDelete").record(&request.group_id, code_of(&deleted));
    offset_delete::Response { error_code: code_of(&deleted), topics: deleted.unwrap_or_default(), throttle_time_ms: 0 }
}
