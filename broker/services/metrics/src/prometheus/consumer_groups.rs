//! Offsets and lag of consumer groups. Each stream's leader reports them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use warren_broker::shard::StreamPositions;
use warren_shard::step::QueueStatus;

use super::{Gauges, Metrics, Registry, gauge};

/// The maximum number of offsets with series of their own, those with the most lag first. Clients choose the names of
/// groups, so their number has no useful bound.
const MAX_SERIES: usize = 1000;

/// The virtual host, topic and group for each topic that a group reads.
pub type GroupTopics = BTreeSet<(String, String, String)>;

/// `led` are the queues that the node leads.
pub(super) async fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus], topics: &GroupTopics) {
    let streams = {
        let catalog = service.cluster.catalog();
        // The positions of a hidden stream belong to the broker.
        let is_stream = |id: &_| catalog.queue(*id).is_some_and(|it| it.is_stream() && it.hidden_queue_of.is_none());
        led.iter().map(|status| status.queue).filter(is_stream).collect()
    };
    let streams = service.queues.positions(streams).await;
    let catalog = service.cluster.catalog();
    let lags = Gauges::default();
    let offsets = Gauges::default();
    let mut groups = BTreeMap::<(&str, &str), Vec<&[u8]>>::new();
    for (vhost, topic, group) in topics {
        groups.entry((vhost, topic)).or_default().push(group.as_bytes());
    }
    let groups_of = |stream: &StreamPositions| {
        let queue = catalog.queue(stream.stream)?;
        let topic = catalog.super_stream_of(stream.stream).unwrap_or(&queue.name);
        groups.get(&(queue.vhost.as_str(), topic)).cloned()
    };
    let count: usize = streams.iter().map(|stream| stream.positions.len()).sum();
    for (stream, group, offset) in most_lagging(&streams, |stream| groups_of(stream).unwrap_or_default()) {
        let Some(queue) = catalog.queue(stream.stream) else { continue };
        let topic = catalog.super_stream_of(stream.stream).unwrap_or(&queue.name);
        let labels = vec![
            ("vhost", queue.vhost.clone()),
            ("group", String::from_utf8_lossy(group).into_owned()),
            ("topic", topic.to_owned()),
            ("stream", queue.name.clone()),
        ];
        lags.get_or_create(&labels).set(i64::try_from(stream.lag(offset.unwrap_or(0))).unwrap_or(i64::MAX));
        if let Some(offset) = offset {
            offsets.get_or_create(&labels).set(i64::try_from(offset).unwrap_or(i64::MAX));
        }
    }
    gauge(registry, "consumer_group_stored_offsets", "Offsets of groups in the streams led by this node", count as u64);
    registry.register("consumer_group_lag", "Retained offsets of the stream that the group has yet to read", lags);
    registry.register("consumer_group_offset", "The next offset that the group reads in the stream", offsets);
}

/// A stream, a group's name, and its offset there if it has committed one.
type GroupOffset<'a> = (&'a StreamPositions, &'a [u8], Option<u64>);

/// The offsets that get series. `groups_of` returns the groups that read a stream's topic.
fn most_lagging<'a>(
    streams: &'a [StreamPositions],
    groups_of: impl Fn(&StreamPositions) -> Vec<&'a [u8]>,
) -> Vec<GroupOffset<'a>> {
    let mut all: Vec<GroupOffset<'a>> = Vec::new();
    for stream in streams {
        let mut offsets: BTreeMap<&[u8], Option<u64>> = groups_of(stream).into_iter().map(|it| (it, None)).collect();
        offsets.extend(stream.positions.iter().map(|(name, position)| (&name[..], Some(position.offset.0))));
        all.extend(offsets.into_iter().map(|(name, offset)| (stream, name, offset)));
    }
    if all.len() > MAX_SERIES {
        let order = |(it, name, offset): &GroupOffset<'a>| (Reverse(it.lag(offset.unwrap_or(0))), it.stream, *name);
        all.select_nth_unstable_by_key(MAX_SERIES, order);
        all.truncate(MAX_SERIES);
    }
    all
}

#[cfg(test)]
mod tests {
    use warren_replication::positions::StoredPosition;
    use warren_types::{Offset, QueueId};

    use super::*;

    #[test]
    fn only_the_groups_with_the_most_lag_get_series() {
        let position =
            |offset: u64| (offset.to_string().into(), StoredPosition { offset: Offset(offset), ..Default::default() });
        let positions = (0..1_500).rev().map(position).collect();
        let streams = [StreamPositions { stream: QueueId(1), start: 10, end: 1_400, positions }];
        let chosen = most_lagging(&streams, |_| Vec::new());
        assert_eq!((chosen.len(), chosen.iter().filter_map(|(.., offset)| *offset).max()), (1_000, Some(999)));
        assert_eq!([0, 10, 1_399, 1_499].map(|offset| streams[0].lag(offset)), [1_390, 1_390, 1, 0]);
    }

    #[test]
    fn a_group_without_a_commit_has_a_series_without_an_offset() {
        let positions = vec![("committed".into(), StoredPosition { offset: Offset(12), ..Default::default() })];
        let streams = [StreamPositions { stream: QueueId(1), start: 10, end: 30, positions }];
        let chosen = most_lagging(&streams, |_| vec![&b"committed"[..], &b"elsewhere"[..]]);
        let chosen: Vec<_> = chosen.into_iter().map(|(_, name, offset)| (name, offset)).collect();
        assert_eq!(chosen, [(&b"committed"[..], Some(12)), (&b"elsewhere"[..], None)]);
    }
}
