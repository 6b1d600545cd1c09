//! CreateTopics, CreatePartitions and DeleteTopics.

use warren_broker::ports::ProposalError;
use warren_catalog::{Arguments, Outcome, Refusal, Value};
use warren_kafka::ErrorCode;
use warren_kafka::messages::{create_partitions, create_topics, delete_topics};

use super::configs::describe_topic;
use super::settings::Settings;
use crate::audit::Audit;
use crate::error::Failure;
use crate::session::{Call, Session};

/// Applies Kafka's rule to the name of a new topic. Existing streams can be used under any name.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    // Monitors would read an empty topic of this name as a cluster without groups.
    if name == "__consumer_offsets" {
        let message = "offsets are not stored in '__consumer_offsets': use ListGroups and OffsetFetch, or the metric \
                       warren_consumer_group_lag";
        return Err(Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
    }
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=249).contains(&name.len()) && name.bytes().all(is_legal) && name != "." && name != ".." {
        return Ok(());
    }
    let message = format_args!("invalid topic name '{name}': expected 1 to 249 letters, digits, '.', '_' or '-'");
    Err(Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))
}

fn no_manual_assignment() -> Failure {
    Failure::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, "replicas are placed by policies, not by manual assignments")
}

/// Creates one topic.
pub(crate) async fn create(
    session: &Session,
    wanted: &create_topics::Topic,
    validate_only: bool,
) -> Result<create_topics::TopicResult, Failure> {
    let (name, live) = (&wanted.name, session.broker().live());
    check_name(name)?;
    if !wanted.assignments.is_empty() {
        return Err(no_manual_assignment());
    }
    let partitions = match wanted.num_partitions {
        -1 => session.server.config.default_partitions.into(),
        count => count.max(0),
    };
    let settings = Settings::parse(wanted.configs.iter().map(|config| (&*config.name, config.value.as_deref())))?;
    let mut arguments = Arguments::new();
    settings.apply(&mut arguments);
    if wanted.replication_factor != -1 {
        if !usize::try_from(wanted.replication_factor).is_ok_and(|factor| (1..=live.len()).contains(&factor)) {
            let message =
                format_args!("invalid replication factor {}: expected 1 to {}", wanted.replication_factor, live.len());
            return Err(Failure::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
        }
        arguments.insert("x-initial-cluster-size".to_owned(), Value::I64(wanted.replication_factor.into()));
    }
    let command = session.operate(|ops| ops.create_topic(name, partitions as usize, &arguments, &live)).await?;
    let configs = describe_topic(session, &settings).into_iter().map(|config| create_topics::ConfigResult {
        name: config.name,
        value: config.value,
        config_source: config.config_source,
        ..Default::default()
    });
    let mut result = create_topics::TopicResult {
        num_partitions: partitions,
        replication_factor: wanted.replication_factor,
        configs: Some(configs.collect()),
        ..Default::default()
    };
    if !validate_only {
        match session.broker().propose(&session.access.user, command).await {
            // Another client has won the race for the name.
            Ok(Outcome::Queue { created: false, .. }) | Err(ProposalError::Refused(Refusal::Stale(_))) => {
                return Err(Failure::new(
                    ErrorCode::TOPIC_ALREADY_EXISTS,
                    format_args!("topic '{name}' already exists"),
                ));
            }
            outcome => outcome?,
        };
        let topic = session.topic(name).await?;
        result.topic_id = session.uuid(topic.id);
        result.replication_factor = topic.partitions[0].replicas().len() as i16;
    }
    Ok(result)
}

pub(crate) async fn create_topics(
    Call { session, .. }: Call,
    request: create_topics::Request,
) -> create_topics::Response {
    let mut response = create_topics::Response::default();
    for wanted in request.topics {
        let result = create(&session, &wanted, request.validate_only).await;
        let (error_code, error_message) = Failure::fields(&result);
        response.topics.push(create_topics::TopicResult {
            name: wanted.name,
            error_code,
            error_message,
            ..result.unwrap_or_default()
        });
    }
    response
}

pub(crate) async fn create_partitions(
    Call { session, .. }: Call,
    request: create_partitions::Request,
) -> create_partitions::Response {
    let (mut response, mut audit) = (create_partitions::Response::default(), Audit::new(&session, "CreatePartitions"));
    for create_partitions::Topic { name, count, assignments } in request.topics {
        let result = async {
            if assignments.is_some_and(|assignments| !assignments.is_empty()) {
                return Err(no_manual_assignment());
            }
            let live = session.broker().live();
            let command = session.operate(|ops| ops.grow_topic(&name, count.max(0) as usize, &live)).await?;
            if request.validate_only { Ok(()) } else { session.propose(command).await.map(drop) }
        };
        let (error_code, error_message) = Failure::fields(&result.await);
        if !request.validate_only {
            audit.record(&name, error_code);
        }
        response.results.push(create_partitions::TopicResult { name, error_code, error_message });
    }
    response
}

pub(crate) async fn delete_topics(
    Call { session, .. }: Call,
    request: delete_topics::Request,
) -> delete_topics::Response {
    let (mut response, mut audit) = (delete_topics::Response::default(), Audit::new(&session, "DeleteTopics"));
    let named =
        request.topic_names.into_iter().map(|name| delete_topics::Topic { name: Some(name), ..Default::default() });
    for delete_topics::Topic { mut name, topic_id } in request.topics.into_iter().chain(named) {
        let result = async {
            let topic = session.topic_by_name_or_id(name.as_deref().unwrap_or_default(), topic_id).await?;
            let command = session.operate(|ops| ops.delete_topic(&topic.name)).await?;
            name = Some(topic.name);
            session.propose(command).await
        };
        let (error_code, error_message) = Failure::fields(&result.await);
        audit.record(name.as_deref().unwrap_or_default(), error_code);
        response.responses.push(delete_topics::TopicResult { name, topic_id, error_code, error_message });
    }
    response
}
