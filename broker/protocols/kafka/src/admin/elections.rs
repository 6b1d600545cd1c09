//! ElectLeaders. A preferred election is a handover. Unclean elections can lose records, and are left to operators.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use warren_broker::operations::{Election, PLACEMENT_TAG, Partition};
use warren_catalog::Command;
use warren_kafka::ErrorCode;
use warren_kafka::messages::elect_leaders::{PREFERRED, PartitionResult, Request, Response, TopicResult, UNCLEAN};
use warren_types::{Epoch, NodeId, QueueId};

use super::reassignments::named_or_all;
use crate::audit::Audit;
use crate::error::Failure;
use crate::session::{Call, Session, partition_of};

/// The longest wait for handovers, in milliseconds.
const MAX_TIMEOUT: i32 = 60_000;

type Handover = (QueueId, Epoch, NodeId);

async fn plan(session: &Session, partition: &Partition, kind: i8) -> Result<Handover, Failure> {
    let live = session.broker().live();
    let election = session.operate(|ops| ops.elect_preferred(partition, &live)).await?;
    let (code, message) = match (kind, election) {
        (PREFERRED, Election::Handover(handover)) => return Ok(handover),
        (PREFERRED, Election::NotNeeded) => (ErrorCode::ELECTION_NOT_NEEDED, "the first replica leads".to_owned()),
        (PREFERRED, Election::Unavailable(why)) => (ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, why),
        (UNCLEAN, _) if partition.leader().is_some() => {
            (ErrorCode::ELECTION_NOT_NEEDED, "the partition has a leader".to_owned())
        }
        (UNCLEAN, _) => (
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            format!(
                "an unclean election can lose records: run `warren queues elect --unclean` for stream '{}'",
                partition.stream
            ),
        ),
        _ => (ErrorCode::INVALID_REQUEST, format!("unknown election type {kind}")),
    };
    Err(Failure::new(code, message))
}

/// Waits until a planned handover has completed or is cancelled.
async fn completion(session: &Session, (stream, _, to): Handover, deadline: Instant) -> Result<(), Failure> {
    let mut changes = session.broker().catalog_changes();
    loop {
        let state = session.look_up(|ops| {
            ops.catalog.queue(stream).map(|it| (it.assignment.leader.map(|leader| leader.node), it.handover))
        });
        match state {
            Some((leader, _)) if leader == Some(to) => return Ok(()),
            Some((_, next)) if next == Some(to) => {}
            _ => return Err(Failure::new(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, "the handover was cancelled")),
        }
        if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the handover is still in progress"));
        }
    }
}

pub(crate) async fn elect_leaders(Call { session, .. }: Call, request: Request) -> Response {
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.clamp(0, MAX_TIMEOUT) as u64);
    let is_named = request.topic_partitions.is_some();
    let permitted = session.require(PLACEMENT_TAG);
    let named = request.topic_partitions.map(|topics| topics.into_iter().map(|it| (it.topic, it.partitions)));
    // All handovers start before the first is awaited.
    let mut started = Vec::new();
    for (name, indexes) in named_or_all(&session, named) {
        let topic = permitted.clone().and(session.topic(&name).await);
        let mut plans = Vec::new();
        for index in indexes {
            let planned = match partition_of(&topic, index) {
                Ok(partition) => plan(&session, partition, request.election_type).await,
                Err(failure) => Err(failure),
            };
            plans.push((index, planned));
        }
        let moves: Vec<_> = plans.iter().filter_map(|(_, planned)| planned.as_ref().ok().copied()).collect();
        if !moves.is_empty()
            && let Err(failure) = session.propose(Command::PlanHandovers { moves }).await
        {
            plans.iter_mut().filter(|(_, it)| it.is_ok()).for_each(|(_, it)| *it = Err(failure.clone()));
        }
        started.push((name, plans));
    }
    let mut response = Response { error_code: Failure::fields(&permitted).0, ..Response::default() };
    let mut audit = Audit::new(&session, "ElectLeaders");
    for (topic, plans) in started {
        let mut partition_result = Vec::new();
        for (partition_id, planned) in plans {
            let result = match planned {
                Ok(handover) => completion(&session, handover, deadline).await,
                Err(failure) => Err(failure),
            };
            let (error_code, error_message) = Failure::fields(&result);
            let is_hidden =
                [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::CLUSTER_AUTHORIZATION_FAILED].contains(&error_code);
            let is_needed = error_code != ErrorCode::ELECTION_NOT_NEEDED;
            if is_needed && (is_named || !is_hidden) {
                audit.record(format_args!("{topic}:{partition_id}"), error_code);
            }
            if is_named || (is_needed && !is_hidden) {
                partition_result.push(PartitionResult { partition_id, error_code, error_message });
            }
        }
        if !partition_result.is_empty() {
            response.replica_election_results.push(TopicResult { topic, partition_result });
        }
    }
    response
}
