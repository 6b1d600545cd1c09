//! The sizes of the tables that clients can grow, for comparison with their limits.

use warren_replication::settings::TableLimits;
use warren_shard::step::{QueueStatus, Tables};

use super::{Gauges, Metrics, QUEUES, Registry, gauge, queue_labels};

const OFFSETS: &str = "offsets";
const PRODUCERS: &str = "producers";
const NAMED_PUBLISHERS: &str = "named-publishers";

/// `led` are the queues that the node leads.
pub(super) fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let rows = Gauges::default();
    let catalog = service.cluster.catalog();
    let is_stream = |status: &&QueueStatus| catalog.queue(status.queue).is_some_and(|queue| queue.is_stream());
    let mut streams: Vec<_> =
        led.iter().copied().filter(is_stream).map(|status| (status.queue, status.tables)).collect();
    streams.sort_by_key(|(_, tables)| std::cmp::Reverse(rows_of(tables).into_iter().map(|(_, count)| count).max()));
    for (stream, tables) in streams.into_iter().take(QUEUES) {
        for (table, count) in rows_of(&tables).into_iter().filter(|(_, count)| *count > 0) {
            let Some(mut labels) = queue_labels(&catalog, stream) else { continue };
            labels.push(("table", table.to_owned()));
            rows.get_or_create(&labels).set(count.into());
        }
    }
    registry.register("stream_table_rows", "Stored offsets, producers and aborted transactions of a stream", rows);
    register_limits(registry, service.cluster.stats().table_limits);
    let exchanges = || catalog.vhosts().flat_map(|(_, vhost)| vhost.exchanges.values());
    gauge(registry, "cluster_exchanges", "Exchanges in the cluster", exchanges().count() as u64);
    let bindings = exchanges().map(|exchange| exchange.bindings.len() as u64).sum();
    gauge(registry, "cluster_bindings", "Bindings in the cluster", bindings);
}

fn rows_of(tables: &Tables) -> [(&'static str, u32); 4] {
    [
        (OFFSETS, tables.positions),
        (PRODUCERS, tables.numbered_producers),
        (NAMED_PUBLISHERS, tables.named_producers),
        ("aborted-transactions", tables.aborted),
    ]
}

fn register_limits(registry: &mut Registry, limits: TableLimits) {
    let gauges = Gauges::default();
    // One user can create only half of the offsets.
    let of_one_user = limits.positions / 2;
    for (table, limit) in
        [(OFFSETS, of_one_user), (PRODUCERS, limits.numbered_producers), (NAMED_PUBLISHERS, limits.named_producers)]
    {
        gauges.get_or_create(&vec![("table", table.to_owned())]).set(i64::try_from(limit).unwrap_or(i64::MAX));
    }
    registry.register("stream_table_limit", "The rows that one user can have in a table of a stream", gauges);
}
