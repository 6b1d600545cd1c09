//! Creates a topic in Warren, or adopts the one that an earlier run has created.

use warren_kafka::ErrorCode;
use warren_kafka::messages::{create_partitions, create_topics};
use warren_kafka_client::Brokers;

use super::configs::Configs;
use super::survey::Topic;
use super::{Error, OPTIONS, configs, records};

/// Gives Warren's topic the partitions and configs of the source, and reads the position of each partition. A topic that
/// another client has written is refused before anything is changed. Returns notices for the user.
pub(super) async fn prepare(target: &mut Brokers, topic: &mut Topic, configs: Configs) -> Result<Vec<String>, Error> {
    let name = topic.identity.name.clone();
    let wanted = topic.partitions.len();
    if wanted == 0 {
        return Err(Error::Transient("the source has not described it yet".to_owned()));
    }
    let existing = count_partitions(target, &name).await?;
    if existing > wanted {
        let problem = format!("it has {existing} partitions in Warren, but {wanted} in the source");
        // Another migration may have seen new partitions first, so the next round decides.
        let is_repeated = std::mem::replace(&mut topic.has_excess, true);
        return Err(if is_repeated { Error::Permanent(problem) } else { Error::Transient(problem) });
    }
    topic.has_excess = false;
    for partition in &mut topic.partitions[..existing] {
        if partition.target_leader.is_none() {
            return Err(Error::Transient(format!("partition {} is unavailable in Warren", partition.index)));
        }
        records::locate(target, partition).await?;
    }
    let mut notices = Vec::new();
    if existing < wanted {
        match extend(target, topic, existing).await {
            Ok(notice) => notices.extend(notice),
            Err(error) if count_partitions(target, &name).await? == existing => return Err(error),
            Err(_) => return Err(Error::Transient("it was changed concurrently".to_owned())),
        }
    }
    for partition in &mut topic.partitions[existing..] {
        partition.verified = None;
        records::locate(target, partition).await?;
    }
    let problems = configs::write(target, &name, &configs, &topic.copied_configs).await?;
    if configs != topic.copied_configs {
        notices.extend(problems.into_iter().map(|problem| format!("not migrated: topic '{name}': {problem}")));
    }
    topic.copied_configs = configs;
    topic.is_ready = true;
    Ok(notices)
}

async fn count_partitions(target: &mut Brokers, name: &str) -> Result<usize, Error> {
    Ok(target.metadata(Some(name)).await?.topics.first().map_or(0, |topic| topic.partitions.len()))
}

/// Creates the topic or its missing partitions. Returns a notice if it gets another replication factor.
async fn extend(target: &mut Brokers, topic: &Topic, existing: usize) -> Result<Option<String>, Error> {
    let name = &topic.identity.name;
    let count = topic.partitions.len() as i32;
    let timeout_ms = OPTIONS.timeout.as_millis() as i32;
    if existing > 0 {
        let topics = vec![create_partitions::Topic { name: name.clone(), count, assignments: None }];
        target.call(None, &create_partitions::Request { topics, timeout_ms, validate_only: false }).await?;
        return Ok(None);
    }
    let request = |replication_factor| {
        let topic = create_topics::Topic {
            name: name.clone(),
            num_partitions: count,
            replication_factor,
            ..Default::default()
        };
        create_topics::Request { topics: vec![topic], timeout_ms, validate_only: false }
    };
    let is_about_replicas = |code| [ErrorCode::INVALID_REPLICATION_FACTOR, ErrorCode::POLICY_VIOLATION].contains(&code);
    match target.call(None, &request(topic.replication_factor)).await {
        Ok(_) => Ok(None),
        Err(refusal) if refusal.code().is_some_and(is_about_replicas) => {
            target.call(None, &request(-1)).await?;
            Ok(Some(format!("topic '{name}' has Warren's default replication factor: {}", refusal.cause)))
        }
        Err(error) => Err(error.into()),
    }
}
