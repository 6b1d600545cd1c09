//! Copies the committed offsets of groups.

use std::collections::BTreeMap;

use warren_kafka::messages::{list_groups, offset_commit, offset_fetch};
use warren_kafka_client::Brokers;

use super::survey::Topics;
use super::{Error, Selection};

/// Each committed offset with its metadata, by topic and partition.
type Offsets = BTreeMap<(String, i32), (i64, String)>;

/// The groups that are migrated, by ID.
pub(super) type Groups = BTreeMap<String, Group>;

#[derive(Debug, Default)]
pub(super) struct Group {
    /// The `host:port` of its coordinator in the source.
    coordinator: String,
    /// False if the source is older than Kafka 2.6, which does not report it.
    pub(super) has_members: bool,
    /// Its offsets in the migrated topics, if they were read in this round.
    source: Option<Offsets>,
    /// The offsets that Warren is known to have from the source.
    copied: Offsets,
    /// The reason why its offsets could not be copied at the last attempt.
    pub(super) failure: Option<String>,
}

impl Group {
    pub(super) fn has_offsets(&self) -> bool {
        self.source.as_ref().is_some_and(|offsets| !offsets.is_empty())
    }
}

/// Updates the set of groups. Each broker lists those that it coordinates.
pub(super) async fn list(source: &mut Brokers, groups: &mut Groups, selection: &Selection) -> Result<(), Error> {
    let mut listed = BTreeMap::new();
    for broker in source.all().into_values() {
        for group in source.call(Some(&broker), &list_groups::Request::default()).await?.groups {
            let has_members = !["", "Empty", "Dead"].contains(&group.group_state.as_str());
            listed.extend(selection.has(&group.group_id).then(|| (group.group_id, (broker.clone(), has_members))));
        }
    }
    groups.retain(|id, _| listed.contains_key(id));
    for (id, (coordinator, has_members)) in listed {
        let group = groups.entry(id).or_default();
        group.coordinator = coordinator;
        group.has_members = has_members;
    }
    Ok(())
}

async fn fetch(brokers: &mut Brokers, coordinator: &str, id: &str) -> Result<Offsets, Error> {
    let request = offset_fetch::Request { group_id: id.to_owned(), ..Default::default() };
    let mut offsets = Offsets::new();
    for topic in brokers.call(Some(coordinator), &request).await?.topics {
        // The request names no partition, so a negative offset was committed: it resets the group.
        for it in topic.partitions {
            let committed = (it.committed_offset, it.metadata.unwrap_or_default());
            offsets.insert((topic.name.clone(), it.partition_index), committed);
        }
    }
    Ok(offsets)
}

/// Reads a group's offsets in the source. In the final round, no transaction may be about to change them.
pub(super) async fn read(
    source: &mut Brokers,
    (id, group): (&str, &mut Group),
    topics: &Topics,
    is_final: bool,
) -> Result<(), Error> {
    group.source = None;
    if is_final {
        // Kafka reports a pending first commit only if the partition is named.
        let named = topics.iter().map(|(name, topic)| offset_fetch::Topic {
            name: name.clone(),
            partition_indexes: topic.partitions.iter().map(|partition| partition.index).collect(),
        });
        let group_id = id.to_owned();
        let topics = Some(named.collect());
        let request = offset_fetch::Request { group_id, topics, require_stable: true, ..Default::default() };
        source.call(Some(&group.coordinator), &request).await?;
    }
    let mut offsets = fetch(source, &group.coordinator, id).await?;
    offsets.retain(|(name, _), _| topics.get(name).is_some_and(|topic| topic.failure.is_none()));
    group.source = Some(offsets);
    Ok(())
}

/// Commits the offsets that have changed and whose records have been copied. In the final round, all offsets are compared
/// with those in Warren. Returns notices for the user.
///
/// # Errors
/// A request has failed, or the group has moved on in Warren. Resetting it would make it repeat records.
pub(super) async fn write(
    target: &mut Brokers,
    (id, group): (&str, &mut Group),
    topics: &Topics,
    is_final: bool,
) -> Result<Vec<String>, Error> {
    let partition = |(name, index): &(String, i32)| topics.get(name).filter(|it| it.is_active())?.partition(*index);
    let mut wanted = group.source.clone().unwrap_or_default();
    wanted.retain(|place, committed| {
        partition(place).filter(|partition| partition.target_leader.is_some()).is_some_and(|partition| {
            is_final || (committed.0 <= partition.target.end && group.copied.get(place) != Some(committed))
        })
    });
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let coordinator = target.coordinator(id).await?;
    let present = fetch(target, &coordinator, id).await?;
    let mut changed = BTreeMap::<&str, Vec<offset_commit::Partition>>::new();
    for (place, committed) in wanted.iter().filter(|(place, committed)| present.get(*place) != Some(*committed)) {
        let (name, index) = place;
        let (offset, metadata) = committed;
        if let Some((ahead, _)) = present.get(place).filter(|it| it.0 > *offset && group.copied.get(place) != Some(*it))
        {
            return Err(Error::Permanent(format!(
                "its offset in partition {index} of topic '{name}' is {ahead} in Warren, but {offset} in the source; \
                 exclude the group if it has moved already, or else delete it in Warren"
            )));
        }
        // The source's leader epochs mean nothing in Warren.
        changed.entry(name).or_default().push(offset_commit::Partition {
            partition_index: *index,
            committed_offset: *offset,
            committed_leader_epoch: -1,
            committed_metadata: Some(metadata.clone()),
        });
    }
    if !changed.is_empty() {
        let topics =
            changed.into_iter().map(|(name, partitions)| offset_commit::Topic { name: name.into(), partitions });
        let request =
            offset_commit::Request { group_id: id.to_owned(), topics: topics.collect(), ..Default::default() };
        target.call(Some(&coordinator), &request).await?;
        let stored = fetch(target, &coordinator, id).await?;
        if wanted.iter().any(|(place, committed)| stored.get(place) != Some(committed)) {
            return Err(Error::Transient("its offsets in Warren differ from those that were committed".to_owned()));
        }
    }
    let expired = wanted.iter().filter(|_| is_final).filter_map(|(place, (offset, _))| {
        let partition = partition(place).filter(|it| (*offset).max(it.source.start) < it.target.start)?;
        Some(format!("group '{id}' has not read all records that retention has removed from {partition}"))
    });
    let notices = expired.collect();
    group.copied.extend(wanted);
    group.failure = None;
    Ok(notices)
}
