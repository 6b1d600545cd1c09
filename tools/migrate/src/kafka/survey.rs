//! The topics of a migration, and the requests that keep them up to date.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use warren_kafka::messages::{list_offsets, metadata};
use warren_kafka::{ErrorCode, Uuid};
use warren_kafka_client::Brokers;

use super::configs::Configs;
use super::verify::Progress;
use super::{Error, Selection};

/// The topics that are migrated, by name.
pub(super) type Topics = BTreeMap<String, Topic>;

/// Identifies a topic of the source.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) name: String,
    /// The default before Kafka 2.8.
    pub(super) id: Uuid,
    /// The name under which Warren records the origin of its copy. A topic that is created again gets another one.
    pub(super) source: String,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) identity: Rc<Identity>,
    pub(super) replication_factor: i16,
    pub(super) partitions: Vec<Partition>,
    /// The configs that this run has copied last.
    pub(super) copied_configs: Configs,
    /// Whether Warren has all partitions and the current configs.
    pub(super) is_ready: bool,
    /// Whether Warren had more partitions than the source at the last attempt to prepare it.
    pub(super) has_excess: bool,
    /// The reason why the topic cannot be migrated.
    pub(super) failure: Option<String>,
}

/// The extent of a partition in the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) start: i64,
    /// The first offset of an open transaction, or else `end`.
    pub(super) stable: i64,
    pub(super) end: i64,
}

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) topic: Rc<Identity>,
    pub(super) index: i32,
    /// The `host:port` of its leaders. Without one, it is left alone, because a request would only wait for its timeout.
    pub(super) source_leader: Option<String>,
    pub(super) target_leader: Option<String>,
    /// The last bounds that the source has reported, and whether that was in this round.
    pub(super) source: Bounds,
    pub(super) is_surveyed: bool,
    /// The last bounds that Warren has reported.
    pub(super) target: std::ops::Range<i64>,
    /// The end up to which the copy has been verified.
    pub(super) verified: Option<i64>,
    /// A verification that a transient error has interrupted.
    pub(super) verifying: Option<Box<Progress>>,
}

impl Partition {
    /// The number of the source's offsets that the copy lacks.
    pub(super) fn lag(&self) -> u64 {
        u64::try_from(self.source.end - self.target.end.max(self.source.start)).unwrap_or(0)
    }

    /// Whether there are committed records to copy, or deleted ones to remove.
    pub(super) fn has_work(&self) -> bool {
        self.is_surveyed && (self.target.end < self.source.stable || self.target.start < self.source.start)
    }

    pub(super) fn is_verified(&self) -> bool {
        self.verified == Some(self.source.end)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {} of topic '{}'", self.index, self.topic.name)
    }
}

impl Topic {
    fn new(cluster: &str, name: &str, id: Uuid) -> Self {
        let source = format!("{cluster}/{:032x}/{name}", u128::from_be_bytes(id.0));
        Self {
            identity: Rc::new(Identity { name: name.to_owned(), id, source }),
            replication_factor: -1,
            partitions: Vec::new(),
            copied_configs: Configs::default(),
            is_ready: false,
            has_excess: false,
            failure: None,
        }
    }

    fn grow(&mut self, count: usize) {
        for index in self.partitions.len()..count {
            self.is_ready = false;
            self.partitions.push(Partition {
                topic: Rc::clone(&self.identity),
                index: index as i32,
                source_leader: None,
                target_leader: None,
                source: Bounds::default(),
                is_surveyed: false,
                target: 0..0,
                verified: None,
                verifying: None,
            });
        }
    }

    /// Whether its records and offsets can be copied.
    pub(super) fn is_active(&self) -> bool {
        self.is_ready && self.failure.is_none()
    }

    pub(super) fn partition(&self, index: i32) -> Option<&Partition> {
        self.partitions.get(usize::try_from(index).ok()?)
    }

    fn partition_mut(&mut self, index: i32) -> Option<&mut Partition> {
        self.partitions.get_mut(usize::try_from(index).ok()?)
    }
}

/// Updates the topics, partitions and leaders from the source's metadata. Returns the names of the deleted topics.
pub(super) fn adopt_source(
    topics: &mut Topics,
    (metadata, brokers): (&metadata::Response, &BTreeMap<i32, String>),
    (cluster, selection): (&str, &Selection),
) -> Vec<String> {
    let mut earlier = std::mem::take(topics);
    for described in metadata.topics.iter().filter(|topic| !topic.is_internal) {
        let Some(name) = described.name.as_deref().filter(|name| selection.has(name) && !selection.omits(name)) else {
            continue;
        };
        let is_same =
            |topic: &Topic| topic.identity.id == described.topic_id || described.error_code != ErrorCode::NONE;
        let known = earlier.remove(name).filter(is_same);
        let mut topic = known.unwrap_or_else(|| Topic::new(cluster, name, described.topic_id));
        topic.grow(described.partitions.len());
        for partition in &mut topic.partitions {
            partition.source_leader = None;
            partition.is_surveyed = false;
        }
        // A partition has additional replicas during a reassignment.
        let replicas = described.partitions.iter().map(|partition| partition.replica_nodes.len()).min();
        topic.replication_factor = replicas.and_then(|count| count.try_into().ok()).unwrap_or(-1);
        for led in &described.partitions {
            if let Some(partition) = topic.partition_mut(led.partition_index) {
                partition.source_leader = brokers.get(&led.leader_id).cloned();
            }
        }
        topics.insert(name.to_owned(), topic);
    }
    earlier.into_keys().collect()
}

/// Updates the leaders in Warren. A topic that lacks partitions there has to be prepared again.
pub(super) fn adopt_target(topics: &mut Topics, metadata: &metadata::Response, brokers: &BTreeMap<i32, String>) {
    let by_name: BTreeMap<_, _> = metadata.topics.iter().map(|it| (it.name.as_deref(), &it.partitions[..])).collect();
    for (name, topic) in topics {
        let described = by_name.get(&Some(name.as_str())).copied().unwrap_or_default();
        topic.is_ready &= described.len() == topic.partitions.len();
        for led in described {
            if let Some(partition) = topic.partition_mut(led.partition_index) {
                partition.target_leader = brokers.get(&led.leader_id).cloned();
            }
        }
    }
}

/// The bounds of one partition, or the error code that the source has answered with.
pub(super) type Surveyed = ((String, i32), Result<Bounds, ErrorCode>);

/// The partitions that each broker of the source leads.
pub(super) fn by_leader(topics: &Topics) -> BTreeMap<String, Vec<list_offsets::Topic>> {
    let mut all = BTreeMap::<String, Vec<list_offsets::Topic>>::new();
    for partition in topics.values().filter(|topic| topic.failure.is_none()).flat_map(|topic| &topic.partitions) {
        let Some(leader) = &partition.source_leader else { continue };
        let led = all.entry(leader.clone()).or_default();
        let name = &partition.topic.name;
        let wanted = list_offsets::Partition { partition_index: partition.index, ..Default::default() };
        match led.last_mut().filter(|topic| topic.name == *name) {
            Some(topic) => topic.partitions.push(wanted),
            None => led.push(list_offsets::Topic { name: name.clone(), partitions: vec![wanted] }),
        }
    }
    all
}

/// Asks one broker for the bounds of its partitions. They are read in ascending order, because each may grow meanwhile.
pub(super) async fn bounds(
    source: &mut Brokers,
    leader: &str,
    topics: Vec<list_offsets::Topic>,
) -> Result<Vec<Surveyed>, Error> {
    let mut request = list_offsets::Request { topics, ..Default::default() };
    let mut found = BTreeMap::<(String, i32), Vec<Result<i64, ErrorCode>>>::new();
    for (timestamp, isolation) in [(list_offsets::EARLIEST, 0), (list_offsets::LATEST, 1), (list_offsets::LATEST, 0)] {
        request.isolation_level = isolation;
        request.topics.iter_mut().flat_map(|topic| &mut topic.partitions).for_each(|it| it.timestamp = timestamp);
        for topic in source.send(Some(leader), &request).await?.topics {
            for list_offsets::PartitionResponse { partition_index, error_code, offset, .. } in topic.partitions {
                let offset = if error_code == ErrorCode::NONE { Ok(offset) } else { Err(error_code) };
                found.entry((topic.name.clone(), partition_index)).or_default().push(offset);
            }
        }
    }
    let combine = |offsets: Vec<Result<i64, ErrorCode>>| match offsets.into_iter().collect::<Result<Vec<_>, _>>()?[..] {
        [start, stable, end] if 0 <= start && start <= stable && stable <= end => Ok(Bounds { start, stable, end }),
        _ => Err(ErrorCode::LEADER_NOT_AVAILABLE),
    };
    Ok(found.into_iter().map(|(partition, offsets)| (partition, combine(offsets))).collect())
}

/// Records the bounds of a partition. Returns whether its end has moved.
///
/// # Errors
/// The source has refused the request, or has lost records that were copied.
pub(super) fn adopt_bounds(topics: &mut Topics, ((name, index), bounds): Surveyed) -> Result<bool, Error> {
    let Some(partition) = topics.get_mut(&name).and_then(|topic| topic.partition_mut(index)) else { return Ok(false) };
    let bounds = bounds.map_err(|code| {
        let cause = warren_kafka_client::Cause::Rejected { api: "ListOffsets", code, message: None };
        warren_kafka_client::Error { broker: partition.source_leader.clone().unwrap_or_default(), cause }
    })?;
    // The copy's end was read before these bounds, so another migration cannot have moved it beyond them.
    if partition.target.end > bounds.end {
        return Err(Error::Permanent(format!(
            "partition {index} ends at offset {} in the source, but its copy at {}: the source has lost records",
            bounds.end, partition.target.end
        )));
    }
    partition.is_surveyed = true;
    Ok(std::mem::replace(&mut partition.source, bounds).end != bounds.end)
}
