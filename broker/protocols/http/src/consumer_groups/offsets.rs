//! Resets and deletes the offsets of a group. Both need the permission to read its streams, like storing an offset. The
//! offsets of a Kafka group also need the permission for its ID.

use bytes::Bytes;
use warren_catalog::{State, Verb};
use warren_client_layer::streams::{Author, Fetch, Isolation, Role, Start, Stream, StreamError, Streams};
use warren_http_client::model::{ConsumerGroup, OffsetChange, ResetTarget};
use warren_types::Offset;
use warren_types::plural;

use super::report::partitions;

/// Why a group's offsets were not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GroupError {
    /// The named group has no offset in the selected streams.
    #[error("consumer group '{0}' has no stored offsets in the selected streams")]
    NoOffsets(String),
    /// There is no topic of this name.
    #[error("no stream or super stream '{0}'")]
    UnknownTopic(String),
    /// The topic has fewer partitions.
    #[error("topic '{topic}' has {}, numbered from 0", plural(*.partitions, "partition"))]
    UnknownPartition {
        /// The topic's name.
        topic: String,
        /// The number of its partitions.
        partitions: usize,
    },
    /// The partition's stream has been deleted.
    #[error("partition {partition} of topic '{topic}' is missing")]
    MissingPartition {
        /// The topic's name.
        topic: String,
        /// The partition's number.
        partition: usize,
    },
    /// A partition was selected without its topic.
    #[error("a partition requires a topic")]
    PartitionWithoutTopic,
    /// The group has members, which would overwrite the change.
    #[error("consumer group '{group}' has {}: stop its consumers first", plural(*.members, "active member"))]
    Active {
        /// The group's name.
        group: String,
        /// The number of its members.
        members: usize,
    },
    /// A request to the named stream failed. Other streams may have changed.
    #[error("stream '{0}': {1}")]
    Stream(String, StreamError),
}

/// The names of the streams that a change is about: a topic, one of its partitions, or all streams in which the group has
/// an offset.
///
/// # Errors
/// The topic or the partition does not exist.
pub(crate) fn select(
    catalog: &State,
    group: &ConsumerGroup,
    topic: Option<&str>,
    partition: Option<usize>,
) -> Result<Vec<String>, GroupError> {
    let Some(topic) = topic else {
        // A stream that is down may have an offset too. The change then fails instead of leaving it out.
        let stored = group.partitions.iter().filter(|row| row.offset.is_some() || row.end.is_none());
        return match (partition, stored.map(|row| row.stream.clone()).collect::<Vec<_>>()) {
            (Some(_), _) => Err(GroupError::PartitionWithoutTopic),
            (None, streams) if streams.is_empty() => Err(GroupError::NoOffsets(group.name.clone())),
            (None, streams) => Ok(streams),
        };
    };
    let all = partitions(catalog, &group.vhost, topic);
    match partition {
        _ if all.is_empty() => Err(GroupError::UnknownTopic(topic.to_owned())),
        None => Ok(all.iter().flatten().map(|(_, stream)| stream.name.clone()).collect()),
        Some(index) => match all.get(index) {
            Some(Some((_, stream))) => Ok(vec![stream.name.clone()]),
            Some(None) => Err(GroupError::MissingPartition { topic: topic.to_owned(), partition: index }),
            None => Err(GroupError::UnknownPartition { topic: topic.to_owned(), partitions: all.len() }),
        },
    }
}

/// Sets the group's offset in each of the `selected` streams, and returns the changes. All offsets are computed before
/// the first is stored.
///
/// # Errors
/// The user may not read one of the streams, the group has members, or a stream is unavailable.
pub(crate) async fn reset(
    access: &Streams,
    group: &ConsumerGroup,
    selected: &[String],
    to: ResetTarget,
    dry_run: bool,
) -> Result<Vec<OffsetChange>, GroupError> {
    let streams = open(access, selected).await?;
    let by = authorize(access, &streams, group, Verb::Read).await?;
    if !dry_run {
        check_inactive(group)?;
    }
    let offsets = each(&streams, |_, stream| resolve(stream, to)).await?;
    if !dry_run {
        settle(&streams, &by.0).await?;
        each(&streams, |nth, stream| stream.store_position(by.clone(), offsets[nth])).await?;
    }
    let change = |(stream, offset): (&String, Offset)| {
        let previous = group.partitions.iter().find(|row| row.stream == *stream).and_then(|row| row.offset);
        OffsetChange { stream: stream.clone(), previous, offset: offset.0 }
    };
    Ok(selected.iter().zip(offsets).map(change).collect())
}

/// Deletes the group's offset in each of the `selected` streams.
///
/// # Errors
/// As for [`reset`], or the group has no offset in these streams.
pub(crate) async fn delete(access: &Streams, group: &ConsumerGroup, selected: &[String]) -> Result<(), GroupError> {
    let streams = open(access, selected).await?;
    let by = authorize(access, &streams, group, Verb::Configure).await?;
    check_inactive(group)?;
    if !group.partitions.iter().any(|row| selected.contains(&row.stream)) {
        return Err(GroupError::NoOffsets(group.name.clone()));
    }
    settle(&streams, &by.0).await?;
    each(&streams, |_, stream| stream.delete_position(by.clone())).await.map(drop)
}

/// Reads the positions, which gives the streams the commits that they missed without a leader. Those would otherwise
/// overwrite the change.
async fn settle(streams: &[Stream], name: &Bytes) -> Result<(), GroupError> {
    let reads = streams.iter().map(|stream| async move {
        stream.position(name.clone()).await.map_err(|error| GroupError::Stream(stream.name().to_owned(), error))
    });
    futures_util::future::try_join_all(reads).await.map(drop)
}

/// Asks all streams before any is changed, so that a refused request changes nothing.
async fn authorize(
    access: &Streams,
    streams: &[Stream],
    group: &ConsumerGroup,
    verb: Verb,
) -> Result<(Bytes, Author), GroupError> {
    let by = (Bytes::from(group.name.clone()), access.author(verb, &group.name).await);
    if by.1.role == Role::Reader {
        each(streams, |_, stream| stream.check_position(by.clone())).await?;
    }
    Ok(by)
}

fn check_inactive(group: &ConsumerGroup) -> Result<(), GroupError> {
    match group.members.len() {
        0 => Ok(()),
        members => Err(GroupError::Active { group: group.name.clone(), members }),
    }
}

async fn open(access: &Streams, names: &[String]) -> Result<Vec<Stream>, GroupError> {
    let mut streams = Vec::with_capacity(names.len());
    for name in names {
        streams.push(access.open(name, Verb::Read).await.map_err(|error| GroupError::Stream(name.clone(), error))?);
    }
    Ok(streams)
}

/// Sends a request to every stream, and then waits for the results.
async fn each<T, F: Future<Output = Result<T, StreamError>>>(
    streams: &[Stream],
    request: impl Fn(usize, &Stream) -> F,
) -> Result<Vec<T>, GroupError> {
    let pending: Vec<F> = streams.iter().enumerate().map(|(nth, stream)| request(nth, stream)).collect();
    let mut results = Vec::with_capacity(pending.len());
    for (stream, result) in streams.iter().zip(pending) {
        results.push(result.await.map_err(|error| GroupError::Stream(stream.name().to_owned(), error))?);
    }
    Ok(results)
}

/// The offset that a target means in this stream.
fn resolve(stream: &Stream, to: ResetTarget) -> impl Future<Output = Result<Offset, StreamError>> + use<> {
    let bounds = stream.bounds();
    let stream = stream.clone();
    async move {
        let bounds = bounds.await?;
        Ok(match to {
            ResetTarget::Earliest => bounds.first,
            ResetTarget::Latest => bounds.end,
            ResetTarget::Offset(offset) => Offset(offset).clamp(bounds.first, bounds.end),
            ResetTarget::Time(time) => {
                let from = Fetch::new(Start::Timestamp(time));
                let found = stream.fetch(Fetch { max_bytes: 1, isolation: Isolation::Uncommitted, ..from }).await?;
                found.messages.first().map_or(found.next, |first| first.offset.max(bounds.first))
            }
        })
    }
}
