//! The heartbeat of the consumer protocol (KIP-848).

use std::collections::BTreeMap;

use regex::Regex;
use warren_broker::operations::Operations;
use warren_catalog::Verb;
use warren_coordinator::group::{Assignor, Heartbeat, Partitions, Subscription, Topic, Topics, compile_pattern};
use warren_kafka::messages::consumer_group_heartbeat::{self as wire, Assignment, Request, Response};
use warren_kafka::{ErrorCode, Nullable};

use crate::error::Failure;
use crate::session::{Call, Session};

/// Compiles a pattern in RE2's syntax that must match whole names.
pub(super) fn compile(pattern: &str) -> Result<Regex, Failure> {
    compile_pattern(pattern).map_err(|reason| Failure::new(ErrorCode::INVALID_REGULAR_EXPRESSION, reason))
}

/// The indexes of partitions by the ID of their topic.
pub(super) fn by_topic(partitions: &Partitions) -> BTreeMap<u64, Vec<i32>> {
    let mut topics: BTreeMap<u64, Vec<i32>> = BTreeMap::new();
    partitions.iter().for_each(|(topic, index)| topics.entry(*topic).or_default().push(*index));
    topics
}

/// The topics of a subscription. A named topic must be readable, whereas a pattern skips those that are not.
async fn resolve(session: &Session, subscription: &Subscription) -> Result<Topics, Failure> {
    let pattern =
        Some(&subscription.regex).filter(|regex| !regex.is_empty()).map(|regex| compile(regex)).transpose()?;
    let names = crate::distinct::distinct(subscription.names.iter().collect());
    let resolve = |ops: Operations<'_>| -> Result<Topics, Failure> {
        let mut topics: Vec<_> = names.iter().filter_map(|name| ops.topic(name)).collect();
        topics.iter().try_for_each(|topic| ops.check_topic(topic, Verb::Read))?;
        if let Some(pattern) = &pattern {
            let names = ops.catalog.topic_names(&ops.access.vhost).into_iter().filter(|name| pattern.is_match(name));
            let matching = names.filter_map(|name| ops.topic(name));
            topics.extend(matching.filter(|topic| ops.check_topic(topic, Verb::Read).is_ok()));
        }
        Ok(topics
            .into_iter()
            .map(|it| (it.id, Topic { partitions: it.partition_count() as i32, name: it.name }))
            .collect())
    };
    session.operate(resolve).await
}

fn validate(request: &Request, version: i16) -> Result<(), Failure> {
    let joins = request.member_epoch == 0;
    let problem = if request.member_id.is_empty() && (version > 0 || !joins) {
        "the member ID is empty"
    } else if request.member_epoch < -2 {
        "the member epoch is invalid"
    } else if request.member_epoch == -2 && request.instance_id.is_none() {
        "only a static member can leave temporarily"
    } else if request.instance_id.as_deref() == Some("") {
        "the instance ID is empty"
    } else if joins && request.rebalance_timeout_ms < 0 {
        "a member that joins must send its rebalance timeout"
    } else if joins && request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() {
        "a member that joins must send its subscription"
    } else if joins && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
        "a member that joins must send an empty list of partitions"
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::INVALID_REQUEST, problem))
}

fn explain(code: ErrorCode) -> Failure {
    let message = match code {
        ErrorCode::GROUP_ID_NOT_FOUND => "the group has members that use the classic protocol",
        ErrorCode::GROUP_MAX_SIZE_REACHED => "the group or the virtual host has reached its limit",
        ErrorCode::UNRELEASED_INSTANCE_ID => "another member still uses this instance ID",
        _ => "",
    };
    Failure::new(code, message)
}

pub(crate) async fn heartbeat(call: Call, request: Request) -> Response {
    try_heartbeat(&call, request).await.unwrap_or_else(|Failure { code, message, .. }| Response {
        error_code: code,
        error_message: Some(message).filter(|message| !message.is_empty()),
        ..Default::default()
    })
}

async fn try_heartbeat(call: &Call, request: Request) -> Result<Response, Failure> {
    let session = &call.session;
    let client = call.client();
    let epoch = request.member_epoch;
    let group = session.group(&request.group_id, Verb::Read).await.map_err(explain)?;
    validate(&request, call.version)?;
    let unsupported = || Failure::new(ErrorCode::UNSUPPORTED_ASSIGNOR, "expected the assignor 'uniform' or 'range'");
    let assignor = request.server_assignor.map(|name| Assignor::named(&name).ok_or_else(unsupported)).transpose()?;
    let member_id = if request.member_id.is_empty() { client.new_member_id() } else { request.member_id };

    // Topics and permissions change, so every heartbeat resolves the subscription again.
    let known = match epoch > 0 {
        true => group.subscription(member_id.clone()).await.map_err(explain)?,
        false => Subscription::default(),
    };
    let subscription = Subscription {
        names: request.subscribed_topic_names.unwrap_or(known.names),
        regex: request.subscribed_topic_regex.unwrap_or(known.regex),
    };
    let topics = if epoch < 0 { Topics::new() } else { resolve(session, &subscription).await? };
    let owned = request.topic_partitions.map(|topics| {
        let known = topics.into_iter().filter_map(|topic| Some((session.id_of(topic.topic_id)?, topic.partitions)));
        known.flat_map(|(id, indexes)| indexes.into_iter().map(move |index| (id, index))).collect()
    });
    let heartbeat = Heartbeat {
        member_id: member_id.clone(),
        epoch,
        instance_id: request.instance_id,
        rack_id: request.rack_id,
        client,
        rebalance_timeout: u64::try_from(request.rebalance_timeout_ms).ok(),
        subscription,
        topics,
        assignor,
        owned,
    };
    let reply = group.consumer_heartbeat(heartbeat).await.map_err(explain)?;
    let topic = |(id, partitions)| wire::Topic { topic_id: session.uuid(id), partitions };
    let assignment = |assigned| Assignment { topic_partitions: by_topic(&assigned).into_iter().map(topic).collect() };
    Ok(Response {
        member_id: Some(member_id),
        member_epoch: reply.epoch,
        heartbeat_interval_ms: reply.interval,
        assignment: Nullable(reply.assignment.map(assignment)),
        ..Default::default()
    })
}
