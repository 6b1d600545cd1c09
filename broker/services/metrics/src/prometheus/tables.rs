//! The sizes of the tables that clients can grow, for comparison with their limits.

use warren_shard::step::{QueueStatus, Tables};

use super::{Gauges, Metrics, QUEUES, Registry, gauge, queue_labels};

/// `led` are the queues that the node leads.
pub(super) fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let (rows, catalog) = (Gauges::default(), service.cluster.catalog());
    let is_stream = |status: &&QueueStatus| catalog.queue(status.queue).is_some_and(|queue| queue.is_stream());
    let mut streams: Vec<_> =
        led.iter().copied().filter(is_stream).map(|status| (status.queue, status.tables)).collect();
    streams.sort_by_key(|(_, it)| std::cmp::Reverse(it.positions.max(it.producers).max(it.aborted)));
    for (stream, Tables { positions, producers, aborted }) in streams.into_iter().take(QUEUES) {
        let tables = [("offsets", positions), ("producers", producers), ("aborted-transactions", aborted)];
        for (table, count) in tables.into_iter().filter(|(_, count)| *count > 0) {
            let Some(mut labels) = queue_labels(&catalog, stream) else { continue };
            labels.push(("table", table.to_owned()));
            rows.get_or_create(&labels).set(count.into());
        }
    }
    registry.register("stream_table_rows", "Stored offsets, producers and aborted transactions of a stream", rows);
    let exchanges = || catalog.vhosts().flat_map(|(_, vhost)| vhost.exchanges.values());
    gauge(registry, "cluster_exchanges", "Exchanges in the cluster", exchanges().count() as u64);
    let bindings = exchanges().map(|exchange| exchange.bindings.len() as u64).sum();
    gauge(registry, "cluster_bindings", "Bindings in the cluster", bindings);
}
