//! Lists, describes and deletes groups. A name that only has offsets is an empty classic group, also if another
//! protocol has stored them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use warren_catalog::Verb;
use warren_coordinator::group::{ConsumerGroup, Group, Partitions};
use warren_kafka::ErrorCode;
use warren_kafka::messages::{consumer_group_describe, delete_groups, describe_groups, list_groups};

use super::code_of;
use super::consumer::by_topic;
use super::offsets::{has_offsets, streams_with_offsets};
use crate::audit::Audit;
use crate::concurrent::in_order;
use crate::distinct::distinct;
use crate::session::{Call, Session, check_visible};

/// The bits of Kafka's ACL operations on a group: read and describe, and delete.
const READ: i32 = 1 << 3 | 1 << 8;
const DELETE: i32 = 1 << 6;
/// `member_type` of a member that uses the consumer protocol.
const CONSUMER_MEMBER: i8 = 1;

async fn authorized_operations(session: &Session, group: &str) -> i32 {
    if session.may(Verb::Configure, group).await { READ | DELETE } else { READ }
}

pub(crate) async fn list_groups(Call { session, .. }: Call, request: list_groups::Request) -> list_groups::Response {
    let all = match all_groups(&session).await {
        Ok(all) => all,
        Err(_) => {
            return list_groups::Response { error_code: ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, ..Default::default() };
        }
    };
    let passes =
        |filter: &[String], value: &str| filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(value));
    let mut response = list_groups::Response::default();
    for group in all {
        let is_wanted =
            passes(&request.states_filter, &group.group_state) && passes(&request.types_filter, &group.group_type);
        if is_wanted && session.may(Verb::Read, &group.group_id).await {
            response.groups.push(group);
        }
    }
    response
}

async fn all_groups(session: &Session) -> Result<Vec<list_groups::Group>, ErrorCode> {
    if !session.is_coordinator().await? {
        return Ok(Vec::new());
    }
    let coordinator = &session.server.coordinator;
    let names = coordinator.names_with_offsets(&session.access.vhost).await?;
    let readable = session.readable(&names.values().flatten().copied().collect()).await;
    let readable: BTreeSet<_> = readable.iter().map(|partition| partition.stream).collect();
    let visible = names.iter().filter(|(_, streams)| streams.iter().any(|stream| readable.contains(stream)));
    let without_state = visible.map(|(name, _)| Group::default().summary(name));
    let all = without_state.chain(coordinator.groups(&session.access.vhost).await?);
    let all: BTreeMap<_, _> = all.map(|group| (group.name.clone(), group)).collect();
    let listed = all.into_values().map(|group| list_groups::Group {
        group_id: group.name,
        protocol_type: group.protocol_type,
        group_state: group.state.to_owned(),
        group_type: group.protocol.to_owned(),
    });
    Ok(listed.collect())
}

pub(crate) async fn describe_groups(call: Call, request: describe_groups::Request) -> describe_groups::Response {
    let session = &*call.session;
    let version = call.version;
    let with_operations = request.include_authorized_operations;
    let groups = in_order(distinct(request.groups), |group_id| async move {
        let described = async {
            let group = session.group(&group_id, Verb::Read).await?;
            let mut described = match group.describe().await? {
                Some(Group::Classic(state)) => state.describe(&group_id),
                None if has_offsets(session, group).await? => {
                    describe_groups::Group { group_state: "Empty".to_owned(), ..Default::default() }
                }
                _ if version >= 6 => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
                _ => describe_groups::Group { group_state: "Dead".to_owned(), ..Default::default() },
            };
            if with_operations {
                described.authorized_operations = authorized_operations(session, &group_id).await;
            }
            Ok(described)
        };
        let described = described.await.unwrap_or_else(|error_code| describe_groups::Group {
            error_code,
            error_message: not_found(error_code, "classic", &group_id),
            ..Default::default()
        });
        describe_groups::Group { group_id, ..described }
    });
    describe_groups::Response { groups: groups.collect().await, ..Default::default() }
}

fn not_found(code: ErrorCode, protocol: &str, id: &str) -> Option<String> {
    (code == ErrorCode::GROUP_ID_NOT_FOUND).then(|| format!("no group '{id}' uses the {protocol} protocol"))
}

pub(crate) async fn describe_consumer_groups(
    Call { session, .. }: Call,
    request: consumer_group_describe::Request,
) -> consumer_group_describe::Response {
    let mut response = consumer_group_describe::Response::default();
    for group_id in distinct(request.group_ids) {
        let described = async {
            let Some(Group::Consumer(state)) = session.group(&group_id, Verb::Read).await?.describe().await? else {
                return Err(ErrorCode::GROUP_ID_NOT_FOUND);
            };
            let topics: Vec<_> =
                state.topics().values().filter_map(|topic| session.look_up(|ops| ops.topic(&topic.name))).collect();
            let checked = session.operate(|ops| topics.iter().try_for_each(|topic| check_visible(ops, topic))).await;
            checked.map_err(|failure| failure.code)?;
            let mut described = describe_consumer_group(&session, &state);
            if request.include_authorized_operations {
                described.authorized_operations = authorized_operations(&session, &group_id).await;
            }
            Ok(described)
        };
        let described = described.await.unwrap_or_else(|error_code| consumer_group_describe::Group {
            error_code,
            error_message: not_found(error_code, "consumer", &group_id),
            ..Default::default()
        });
        response.groups.push(consumer_group_describe::Group { group_id, ..described });
    }
    response
}

fn describe_consumer_group(session: &Session, group: &ConsumerGroup) -> consumer_group_describe::Group {
    use consumer_group_describe::{Assignment, Group, Member, Topic};
    let topic = |(id, partitions)| {
        Some(Topic { topic_id: session.uuid(id), topic_name: group.topics().get(&id)?.name.clone(), partitions })
    };
    let assignment =
        |all: &Partitions| Assignment { topic_partitions: by_topic(all).into_iter().filter_map(topic).collect() };
    let members = group.members().iter().map(|(id, member)| Member {
        member_id: id.clone(),
        instance_id: member.instance_id.clone(),
        rack_id: member.rack_id.clone(),
        member_epoch: member.epoch,
        client_id: member.client.id.clone(),
        client_host: member.client.host.clone(),
        subscribed_topic_names: member.subscription.names.clone(),
        subscribed_topic_regex: Some(member.subscription.regex.clone()).filter(|regex| !regex.is_empty()),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target),
        member_type: CONSUMER_MEMBER,
    });
    Group {
        group_state: group.state().to_owned(),
        group_epoch: group.epoch(),
        assignment_epoch: group.epoch(),
        assignor_name: group.assignor().name().to_owned(),
        members: members.collect(),
        ..Default::default()
    }
}

pub(crate) async fn delete_groups(
    Call { session, .. }: Call,
    request: delete_groups::Request,
) -> delete_groups::Response {
    let session = &*session;
    let mut response = delete_groups::Response::default();
    let mut audit = Audit::new(session, "DeleteGroups");
    let mut results = in_order(distinct(request.groups_names), |group_id| async move {
        let deleted = async {
            let group = session.group(&group_id, Verb::Configure).await?;
            let streams = streams_with_offsets(session, group).await?;
            if group.delete(&streams).await? || !streams.is_empty() {
                Ok(())
            } else {
                Err(ErrorCode::GROUP_ID_NOT_FOUND)
            }
        };
        let error_code = code_of(&deleted.await);
        delete_groups::GroupResult { group_id, error_code }
    });
    while let Some(result) = results.next().await {
        audit.record(&result.group_id, result.error_code);
        response.results.push(result);
    }
    response
}
