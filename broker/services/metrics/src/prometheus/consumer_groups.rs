//! Offsets and lag of consumer groups. Each stream's leader reports them.

use std::cmp::Reverse;

use warren_broker::shard::StreamPositions;
use warren_shard::step::QueueStatus;

use super::{Gauges, Metrics, Registry, gauge};

/// The maximum number of offsets with series of their own, those with the most lag first. Clients choose the names of
/// groups, so their number has no useful bound.
const MAX_SERIES: usize = 1000;

/// `led` are the queues that the node leads.
pub(super) async fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let streams = {
        let catalog = service.cluster.catalog();
        // The positions of a hidden stream belong to the broker.
        let is_stream = |id: &_| catalog.queue(*id).is_some_and(|it| it.is_stream() && it.hidden_queue_of.is_none());
        led.iter().map(|status| status.queue).filter(is_stream).collect()
    };
    let streams = service.queues.positions(streams).await;
    let (count, most_lagging) = most_lagging(&streams);
    let (catalog, lags, offsets) = (service.cluster.catalog(), Gauges::default(), Gauges::default());
    for (stream, group, offset) in most_lagging {
        let Some(queue) = catalog.queue(stream.stream) else { continue };
        let topic = catalog.super_stream_of(stream.stream).unwrap_or(&queue.name);
        let labels = vec![
            ("vhost", queue.vhost.clone()),
            ("group", String::from_utf8_lossy(group).into_owned()),
            ("topic", topic.to_owned()),
            ("stream", queue.name.clone()),
        ];
        lags.get_or_create(&labels).set(i64::try_from(stream.lag(offset)).unwrap_or(i64::MAX));
        offsets.get_or_create(&labels).set(i64::try_from(offset).unwrap_or(i64::MAX));
    }
    gauge(registry, "consumer_group_stored_offsets", "Offsets of groups in the streams led by this node", count as u64);
    registry.register("consumer_group_lag", "Retained offsets of the stream that the group has yet to read", lags);
    registry.register("consumer_group_offset", "The next offset that the group reads in the stream", offsets);
}

/// A stream, a group's name, and its offset there.
type GroupOffset<'a> = (&'a StreamPositions, &'a [u8], u64);

/// The number of all offsets, and those that get series.
fn most_lagging(streams: &[StreamPositions]) -> (usize, Vec<GroupOffset<'_>>) {
    let all = streams.iter().flat_map(|it| it.positions.iter().map(move |(name, at)| (it, &name[..], at.offset.0)));
    let mut all: Vec<GroupOffset<'_>> = all.collect();
    let count = all.len();
    if count > MAX_SERIES {
        all.select_nth_unstable_by_key(MAX_SERIES, |(it, name, offset)| (Reverse(it.lag(*offset)), it.stream, *name));
        all.truncate(MAX_SERIES);
    }
    (count, all)
}

#[cfg(test)]
mod tests {
    use warren_replication::positions::StoredPosition;
    use warren_replication::types::{Offset, QueueId};

    use super::*;

    #[test]
    fn only_the_groups_with_the_most_lag_get_series() {
        let position =
            |offset: u64| (offset.to_string().into(), StoredPosition { offset: Offset(offset), ..Default::default() });
        let positions = (0..1_500).rev().map(position).collect();
        let streams = [StreamPositions { stream: QueueId(1), start: 10, end: 1_400, positions }];
        let (count, chosen) = most_lagging(&streams);
        assert_eq!((count, chosen.len(), chosen.iter().map(|(.., offset)| *offset).max()), (1_500, 1_000, Some(999)));
        assert_eq!([0, 10, 1_399, 1_499].map(|offset| streams[0].lag(offset)), [1_390, 1_390, 1, 0]);
    }
}
