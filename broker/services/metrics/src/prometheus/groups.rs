//! Metrics of message groups.

use warren_shard::step::QueueStatus;

use super::{Gauges, Metrics, QUEUES, Registry, gauge, queue_labels};

/// `led` are the queues that the node leads.
pub(super) fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let of_queues = Gauges::default();
    let catalog = service.cluster.catalog();
    for status in led.iter().filter(|status| status.groups > 0).take(QUEUES) {
        let Some(labels) = queue_labels(&catalog, status.queue) else { continue };
        of_queues.get_or_create(&labels).inc_by(i64::try_from(status.groups).unwrap_or(i64::MAX));
    }
    let help = "Message groups with ready or unacknowledged messages";
    gauge(registry, "message_groups", help, led.iter().map(|status| status.groups).sum());
    registry.register("queue_message_groups", help, of_queues);
}
