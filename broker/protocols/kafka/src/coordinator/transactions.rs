//! Requests of transactional producers, and the administration of transactions.

use std::collections::BTreeSet;

use warren_catalog::Verb;
use warren_coordinator::group::Caller;
use warren_coordinator::transaction::{Producer, Transaction};
use warren_kafka::ErrorCode;
use warren_kafka::batch::Batch;
use warren_kafka::messages::{
    add_offsets_to_txn, add_partitions_to_txn, describe_transactions, end_txn, init_producer_id, list_transactions,
    produce, txn_offset_commit,
};
use warren_types::QueueId;

use super::code_of;
use super::consumer::compile;
use super::offsets::{Selection, committed};
use crate::error::Failure;
use crate::session::{Call, Session, check_visible};

/// The first version of Produce that adds its partitions to the transaction (KIP-890).
const IMPLICIT_PRODUCE: i16 = 12;
/// The first version of EndTxn that starts a new epoch.
const BUMPING_END: i16 = 5;

/// The streams that a connection's produce requests have added to a transaction. An epoch has only one transaction.
pub(crate) type Enlisted = Option<(Producer, BTreeSet<QueueId>)>;

/// Older versions of each API have another code for a fenced producer.
fn compatible(code: ErrorCode, knows_fenced: bool) -> ErrorCode {
    if code == ErrorCode::PRODUCER_FENCED && !knows_fenced { ErrorCode::INVALID_PRODUCER_EPOCH } else { code }
}

pub(crate) async fn init_producer_id(
    call: &Call,
    id: &str,
    request: &init_producer_id::Request,
) -> init_producer_id::Response {
    let current = Some(Producer { id: request.producer_id, epoch: request.producer_epoch }).filter(|it| it.id >= 0);
    let timeout = request.transaction_timeout_ms;
    match async { call.session.transaction(id).await?.as_coordinator()?.init(current, timeout).await }.await {
        Ok(it) => init_producer_id::Response { producer_id: it.id, producer_epoch: it.epoch, ..Default::default() },
        Err(code) => {
            init_producer_id::Response { error_code: compatible(code, call.version >= 4), ..Default::default() }
        }
    }
}

pub(crate) async fn add_partitions(
    call: Call,
    request: add_partitions_to_txn::Request,
) -> add_partitions_to_txn::Response {
    let session = &call.session;
    let mut selection = Selection::new();
    for add_partitions_to_txn::Topic { name, partitions } in request.topics {
        selection.add(session, Verb::Write, name, partitions.into_iter().map(|index| (index, Ok(()))).collect()).await;
    }
    let added = async {
        let transaction = session.transaction(&request.transactional_id).await?.as_coordinator()?;
        if !selection.is_complete() {
            return Err(ErrorCode::OPERATION_NOT_ATTEMPTED);
        }
        let producer = Producer { id: request.producer_id, epoch: request.producer_epoch };
        transaction.add_partitions(producer, &selection.streams()).await
    };
    let outcome = added.await.map(|()| Vec::new()).map_err(|code| compatible(code, call.version >= 2));
    add_partitions_to_txn::Response { topics: selection.finish(outcome), throttle_time_ms: 0 }
}

/// Begins the transaction. The offsets themselves name their group when they arrive.
pub(crate) async fn add_offsets(call: Call, request: add_offsets_to_txn::Request) -> add_offsets_to_txn::Response {
    let added = async {
        let transaction = call.session.transaction(&request.transactional_id).await?;
        call.session.group(&request.group_id, Verb::Read).await?;
        let producer = Producer { id: request.producer_id, epoch: request.producer_epoch };
        transaction.as_coordinator()?.add_partitions(producer, &[]).await
    };
    let added = added.await;
    if added.is_ok() {
        let Session { watchdog, server, access, .. } = &*call.session;
        watchdog.start(&server.coordinator, &access.vhost, request.transactional_id, request.group_id).await;
    }
    add_offsets_to_txn::Response { error_code: compatible(code_of(&added), call.version >= 2), throttle_time_ms: 0 }
}

pub(crate) async fn commit_offsets(call: Call, request: txn_offset_commit::Request) -> txn_offset_commit::Response {
    let session = &call.session;
    let mut selection = Selection::new();
    for txn_offset_commit::Topic { name, partitions } in request.topics {
        let value = |it: txn_offset_commit::Partition| {
            (
                it.partition_index,
                committed(session, it.committed_offset, it.committed_leader_epoch, it.committed_metadata),
            )
        };
        selection.add(session, Verb::Read, name, partitions.into_iter().map(value).collect()).await;
    }
    let caller =
        Caller { member_id: request.member_id, instance_id: request.group_instance_id, epoch: request.generation_id };
    let producer = Producer { id: request.producer_id, epoch: request.producer_epoch };
    let staged = async {
        session.transaction(&request.transactional_id).await?;
        let group = session.group(&request.group_id, Verb::Read).await?;
        group.stage_offsets(caller, (&request.transactional_id, producer), &selection.accepted).await
    };
    let outcome = staged.await.map(|()| Vec::new()).map_err(|code| match code {
        // Not all clients repeat this request for the precise code.
        ErrorCode::CONCURRENT_TRANSACTIONS => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        other => compatible(other, false),
    });
    txn_offset_commit::Response { topics: selection.finish(outcome), throttle_time_ms: 0 }
}

pub(crate) async fn end(Call { session, version, .. }: Call, request: end_txn::Request) -> end_txn::Response {
    let producer = Producer { id: request.producer_id, epoch: request.producer_epoch };
    let ended = async {
        let transaction = session.transaction(&request.transactional_id).await?.as_coordinator()?;
        transaction.end(producer, request.committed, version >= BUMPING_END).await
    };
    match ended.await {
        Ok(next) => end_txn::Response { producer_id: next.id, producer_epoch: next.epoch, ..Default::default() },
        Err(code) => end_txn::Response { error_code: compatible(code, version >= 2), ..Default::default() },
    }
}

/// The transaction of one produce request.
pub(crate) struct Producing {
    transactional_id: Option<String>,
    /// The streams that the request adds to the transaction. They are added together, with the first batch.
    streams: Vec<QueueId>,
    failure: Option<Failure>,
}

impl Producing {
    pub(crate) async fn of(call: &Call, request: &produce::Request) -> Self {
        let session = &call.session;
        let mut streams = Vec::new();
        if request.transactional_id.is_some() && call.version >= IMPLICIT_PRODUCE {
            for data in &request.topic_data {
                let topic = session.cached_topic(&data.name, data.topic_id).await;
                for partition in &data.partition_data {
                    streams.extend(session.open(&topic, partition.index, Verb::Write).await.map(|stream| stream.id()));
                }
            }
        }
        Self { transactional_id: request.transactional_id.clone(), streams, failure: None }
    }

    /// Checks that the client may write a batch, and opens its transaction if the client leaves that to the broker.
    pub(crate) async fn admit(&mut self, session: &Session, batch: &Batch) -> Result<(), Failure> {
        if !batch.is_transactional() {
            return Ok(());
        }
        if self.failure.is_none() {
            let producer = Producer { id: batch.producer_id(), epoch: batch.producer_epoch() };
            let has_lease = session.has_lease();
            self.failure = self.enlist(session, producer).await.err().map(|code| match code {
                // The virtual host has no coordinator stream.
                ErrorCode::NOT_COORDINATOR if has_lease => {
                    Failure::new(ErrorCode::INVALID_PRODUCER_ID_MAPPING, "unknown transactional ID")
                }
                // The only retriable code that all clients expect here, and that does not make them refresh metadata.
                ErrorCode::NOT_COORDINATOR
                | ErrorCode::COORDINATOR_NOT_AVAILABLE
                | ErrorCode::CONCURRENT_TRANSACTIONS => {
                    Failure::new(ErrorCode::NOT_ENOUGH_REPLICAS, "the transaction's coordinator is not ready")
                }
                other => Failure::new(compatible(other, false), "cannot add the partition to the transaction"),
            });
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    async fn enlist(&mut self, session: &Session, producer: Producer) -> Result<(), ErrorCode> {
        let transaction = session.transaction(self.transactional_id.as_deref().unwrap_or_default()).await?;
        let mut streams = std::mem::take(&mut self.streams);
        if let Some((_, known)) = session.enlisted.lock().as_ref().filter(|(of, _)| *of == producer) {
            streams.retain(|stream| !known.contains(stream));
        }
        if !streams.is_empty() {
            transaction.add_partitions(producer, &streams).await?;
            let mut enlisted = session.enlisted.lock();
            enlisted.take_if(|(of, _)| *of != producer);
            enlisted.get_or_insert((producer, BTreeSet::new())).1.extend(streams);
        }
        Ok(())
    }
}

pub(crate) async fn describe(
    Call { session, .. }: Call,
    request: describe_transactions::Request,
) -> describe_transactions::Response {
    use describe_transactions::{Topic, Transaction};
    let mut response = describe_transactions::Response::default();
    for transactional_id in BTreeSet::from_iter(request.transactional_ids) {
        let found = async { session.transaction(&transactional_id).await?.describe().await }.await;
        let state = match found.and_then(|found| found.ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)) {
            Ok(state) => state,
            Err(error_code) => {
                response.transaction_states.push(Transaction { transactional_id, error_code, ..Default::default() });
                continue;
            }
        };
        let topics = session.operate(|ops| {
            let name_of = |id: &QueueId| ops.catalog.super_stream_of(*id).or(Some(&ops.catalog.queue(*id)?.name));
            let names: BTreeSet<&str> = state.streams.iter().filter_map(name_of).collect();
            let visible =
                names.into_iter().filter(|name| ops.topic(name).is_some_and(|it| check_visible(ops, &it).is_ok()));
            let topic = |name: &str| {
                let all = ops.catalog.numbered_partitions(&ops.access.vhost, name);
                let partitions =
                    all.filter(|(_, id, _)| state.streams.contains(id)).map(|(index, ..)| index as i32).collect();
                Topic { topic: name.to_owned(), partitions }
            };
            visible.map(topic).collect()
        });
        response.transaction_states.push(Transaction {
            error_code: ErrorCode::NONE,
            transactional_id,
            transaction_state: state.state().to_owned(),
            transaction_timeout_ms: state.timeout,
            transaction_start_time_ms: state.started.map_or(-1, u64::cast_signed),
            producer_id: state.producer.id,
            producer_epoch: state.producer.epoch,
            topics: topics.await,
        });
    }
    response
}

pub(crate) async fn list(
    Call { session, .. }: Call,
    request: list_transactions::Request,
) -> list_transactions::Response {
    let listed = try_list(&session, &request).await;
    let unknown = request.state_filters.into_iter().filter(|state| !Transaction::STATES.contains(&state.as_str()));
    list_transactions::Response {
        throttle_time_ms: 0,
        error_code: code_of(&listed),
        unknown_state_filters: unknown.collect(),
        transaction_states: listed.unwrap_or_default(),
    }
}

async fn try_list(
    session: &Session,
    request: &list_transactions::Request,
) -> Result<Vec<list_transactions::Transaction>, ErrorCode> {
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(compile).transpose().map_err(|failure| failure.code)?;
    if !session.is_coordinator().await? {
        return Ok(Vec::new());
    }
    let all = session.server.coordinator.transactions(&session.access.vhost).await;
    let now = warren_broker::clock::wall();
    let states: BTreeSet<&str> = request.state_filters.iter().map(String::as_str).collect();
    let producers = BTreeSet::from_iter(&request.producer_id_filters);
    let mut listed = Vec::new();
    for (id, it) in all.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)? {
        let is_older = |limit| it.started.is_some_and(|started| now.saturating_sub(started) > limit);
        let is_wanted = (states.is_empty() || states.contains(it.state()))
            && (producers.is_empty() || producers.contains(&it.producer.id))
            && u64::try_from(request.duration_filter).ok().is_none_or(is_older)
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&id));
        if is_wanted && session.may(Verb::Write, &id).await {
            let producer_id = it.producer.id;
            let transaction_state = it.state().to_owned();
            listed.push(list_transactions::Transaction { transactional_id: id, producer_id, transaction_state });
        }
    }
    Ok(listed)
}
