//! CreateTopics, CreatePartitions and DeleteTopics.

use futures_util::StreamExt;
use tokio::sync::Semaphore;
use warren_broker::operations::{MAX_TOPIC_PARTITIONS, Operations};
use warren_broker::ports::ProposalError;
use warren_catalog::streams::CLUSTER_SIZE;
use warren_catalog::{Arguments, Command, Outcome, Refusal, Value};
use warren_kafka::ErrorCode;
use warren_kafka::messages::{create_partitions, create_topics, delete_topics};

use super::describe::{describe_existing, describe_planned};
use super::reassignments::nodes_of;
use super::settings::Settings;
use crate::audit::Audit;
use crate::concurrent::in_order;
use crate::distinct::mark_repeated;
use crate::error::Failure;
use crate::session::{Call, Session};

/// How often the creation of streams is planned while other clients take their names.
const MAX_ATTEMPTS: usize = 20;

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

/// Two entries for one topic may contradict each other, so neither is applied.
fn repeated_topic() -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, "the request names this topic more than once")
}

fn invalid_assignment(message: impl ToString) -> Failure {
    Failure::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
}

/// The brokers of each partition of a new topic; empty if the client leaves the choice to the cluster.
fn assigned_brokers(wanted: &create_topics::Topic) -> Result<Vec<&[i32]>, Failure> {
    let mut assignments: Vec<_> = wanted.assignments.iter().collect();
    if !assignments.is_empty() && (wanted.num_partitions, wanted.replication_factor) != (-1, -1) {
        let message = "a topic with a replica assignment cannot also have a partition count or a replication factor";
        return Err(Failure::new(ErrorCode::INVALID_REQUEST, message));
    }
    assignments.sort_by_key(|assignment| assignment.partition_index);
    if !assignments.iter().zip(0..).all(|(assignment, index)| assignment.partition_index == index) {
        return Err(invalid_assignment("the assigned partitions must be numbered from 0, without gaps or repeats"));
    }
    Ok(assignments.into_iter().map(|assignment| &assignment.broker_ids[..]).collect())
}

/// Puts a command's new partitions on these brokers, if there are any. Each partition needs `factor` of them.
fn assign(ops: Operations<'_>, command: Command, brokers: &[&[i32]], factor: usize) -> Result<Command, Failure> {
    if brokers.is_empty() {
        return Ok(command);
    }
    if let Some(other) = brokers.iter().find(|brokers| brokers.len() != factor) {
        return Err(invalid_assignment(format_args!("each partition needs {factor} brokers, not {}", other.len())));
    }
    let replicas = brokers.iter().map(|brokers| nodes_of(ops, brokers)).collect::<Result<Vec<_>, _>>()?;
    Ok(ops.assign(command, &replicas)?)
}

/// Proposes the command that `plan` computes. If another client takes one of its names first, the command is planned
/// again: that client may have created another topic, whose name only a partition would have had.
async fn create_streams(
    session: &Session,
    validate_only: bool,
    plan: impl Fn(Operations<'_>) -> Result<Command, Failure>,
) -> Result<(), Failure> {
    for _ in 0..MAX_ATTEMPTS {
        let command = session.operate(&plan).await?;
        if validate_only {
            return Ok(());
        }
        match session.broker().propose(&session.access.user, command).await {
            Ok(Outcome::Queue { created: false, .. })
            | Err(ProposalError::Refused(Refusal::Stale(_) | Refusal::InUse(_) | Refusal::Inequivalent(_))) => {}
            outcome => return Ok(outcome.map(drop)?),
        }
    }
    Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, "too many concurrent changes: try again"))
}

/// Limits the partitions that one request creates at a time, and with them the size of the catalog's log entries.
struct PartitionBudget(Semaphore);

impl PartitionBudget {
    fn new() -> Self {
        Self(Semaphore::new(MAX_TOPIC_PARTITIONS))
    }

    /// Runs a change that creates at most this many partitions.
    async fn spend<T>(&self, partitions: i32, change: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let _permit = self.0.acquire_many(partitions.clamp(1, MAX_TOPIC_PARTITIONS as i32).cast_unsigned()).await;
        change.await
    }
}

/// The number of partitions of a new topic.
fn partition_count(session: &Session, wanted: &create_topics::Topic) -> i32 {
    match wanted.num_partitions {
        -1 if !wanted.assignments.is_empty() => wanted.assignments.len() as i32,
        -1 => session.server.config.default_partitions.into(),
        count => count.max(0),
    }
}

/// Creates one topic.
pub(crate) async fn create(
    session: &Session,
    wanted: &create_topics::Topic,
    validate_only: bool,
) -> Result<create_topics::TopicResult, Failure> {
    let name = &wanted.name;
    let live = session.broker().live();
    check_name(name)?;
    let brokers = assigned_brokers(wanted)?;
    let partitions = partition_count(session, wanted);
    let settings = Settings::parse(wanted.configs.iter().map(|config| (&*config.name, config.value.as_deref())))?;
    session.look_up(|ops| settings.check_supported(ops.catalog))?;
    let mut arguments = Arguments::new();
    settings.apply(&mut arguments);
    if wanted.replication_factor != -1 {
        let hosts = session.look_up(|ops| ops.catalog.hosts().count());
        if !usize::try_from(wanted.replication_factor).is_ok_and(|factor| (1..=hosts).contains(&factor)) {
            let message =
                format_args!("invalid replication factor {}: expected 1 to {hosts}", wanted.replication_factor);
            return Err(Failure::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
        }
        arguments.insert(CLUSTER_SIZE.to_owned(), Value::I64(wanted.replication_factor.into()));
    }
    let assigned = brokers.first().map(|brokers| brokers.len());
    let plan = |ops: Operations<'_>| {
        let command = ops.create_topic(name, partitions as usize, &arguments, &live)?;
        assign(ops, command, &brokers, assigned.unwrap_or_default())
    };
    create_streams(session, validate_only, plan).await?;
    let mut result = create_topics::TopicResult {
        num_partitions: partitions,
        replication_factor: assigned.map_or(wanted.replication_factor, |factor| factor as i16),
        ..Default::default()
    };
    let configs = if validate_only {
        describe_planned(session, &settings)
    } else {
        let topic = session.topic(name).await?;
        result.topic_id = session.uuid(topic.id);
        result.replication_factor = topic.partitions[0].replicas().len() as i16;
        describe_existing(session, &topic)
    };
    let configs = configs.into_iter().map(|config| create_topics::ConfigResult {
        name: config.name,
        value: config.value,
        config_source: config.config_source,
        ..Default::default()
    });
    result.configs = Some(configs.collect());
    Ok(result)
}

pub(crate) async fn create_topics(
    Call { session, .. }: Call,
    request: create_topics::Request,
) -> create_topics::Response {
    let session = &*session;
    let budget = &PartitionBudget::new();
    let validate_only = request.validate_only;
    let topics = mark_repeated(request.topics, |topic| topic.name.clone());
    let results = in_order(topics, |(wanted, is_repeated)| async move {
        let result = match is_repeated {
            true => Err(repeated_topic()),
            false => budget.spend(partition_count(session, &wanted), create(session, &wanted, validate_only)).await,
        };
        let (error_code, error_message) = Failure::fields(&result);
        create_topics::TopicResult { name: wanted.name, error_code, error_message, ..result.unwrap_or_default() }
    });
    create_topics::Response { topics: results.collect().await, ..Default::default() }
}

async fn grow(session: &Session, wanted: &create_partitions::Topic, validate_only: bool) -> Result<(), Failure> {
    let create_partitions::Topic { name, count, assignments } = wanted;
    let brokers: Vec<&[i32]> = assignments.iter().flatten().map(|assignment| &assignment.broker_ids[..]).collect();
    let live = session.broker().live();
    let plan = |ops: Operations<'_>| {
        let command = ops.grow_topic(name, usize::try_from(*count).unwrap_or(0), &live)?;
        let first = ops.catalog.numbered_partitions(&ops.access.vhost, name).next();
        assign(ops, command, &brokers, first.map_or(0, |(.., first)| first.target.len()))
    };
    create_streams(session, validate_only, plan).await
}

pub(crate) async fn create_partitions(
    Call { session, .. }: Call,
    request: create_partitions::Request,
) -> create_partitions::Response {
    let session = &*session;
    let budget = &PartitionBudget::new();
    let validate_only = request.validate_only;
    let mut response = create_partitions::Response::default();
    let mut audit = Audit::new(session, "CreatePartitions");
    let topics = mark_repeated(request.topics, |topic| topic.name.clone());
    let mut results = in_order(topics, |(wanted, is_repeated)| async move {
        let result = match is_repeated {
            true => Err(repeated_topic()),
            false => budget.spend(wanted.count, grow(session, &wanted, validate_only)).await,
        };
        let (error_code, error_message) = Failure::fields(&result);
        create_partitions::TopicResult { name: wanted.name, error_code, error_message }
    });
    while let Some(result) = results.next().await {
        if !validate_only {
            audit.record(&result.name, result.error_code);
        }
        response.results.push(result);
    }
    response
}

pub(crate) async fn delete_topics(
    Call { session, .. }: Call,
    request: delete_topics::Request,
) -> delete_topics::Response {
    let session = &*session;
    let mut response = delete_topics::Response::default();
    let mut audit = Audit::new(session, "DeleteTopics");
    let named =
        request.topic_names.into_iter().map(|name| delete_topics::Topic { name: Some(name), ..Default::default() });
    let topics = request.topics.into_iter().chain(named).collect();
    let topics = mark_repeated(topics, |topic| (topic.name.clone(), topic.topic_id));
    let mut results = in_order(topics, |(delete_topics::Topic { mut name, mut topic_id }, is_repeated)| async move {
        let result = async {
            if is_repeated {
                return Err(repeated_topic());
            }
            let topic = session.topic_by_name_or_id(name.as_deref().unwrap_or_default(), topic_id).await?;
            let command = session.operate(|ops| ops.delete_topic(&topic.name)).await?;
            name = Some(topic.name);
            topic_id = session.uuid(topic.id);
            session.propose(command).await
        };
        let (error_code, error_message) = Failure::fields(&result.await);
        delete_topics::TopicResult { name, topic_id, error_code, error_message }
    });
    while let Some(result) = results.next().await {
        audit.record(result.name.as_deref().unwrap_or_default(), result.error_code);
        response.responses.push(result);
    }
    response
}
