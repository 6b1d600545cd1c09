//! Metrics of messages that the broker has dropped, or cannot pass on at the moment.

use warren_shard::step::{Discard, QueueStatus};

use super::{CounterFamily, Gauges, Metrics, QUEUES, Registry, gauge, queue_labels};

/// `led` are the queues that the node leads.
pub(super) fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let (of_node, of_queues, deferred) = (CounterFamily::default(), CounterFamily::default(), Gauges::default());
    let reason = |why: Discard| ("reason", why.as_str().to_owned());
    for (why, count) in Discard::ALL.into_iter().zip(service.sampler.discarded()) {
        of_node.get_or_create(&vec![reason(why)]).inc_by(count);
    }
    // Most queues have neither, and get no series.
    let affected = led.iter().filter(|status| status.deferred > 0 || status.totals.discarded.iter().any(|n| *n > 0));
    let catalog = service.cluster.catalog();
    for status in affected.take(QUEUES) {
        let Some(labels) = queue_labels(&catalog, status.queue) else { continue };
        deferred.get_or_create(&labels).set(i64::try_from(status.deferred).unwrap_or(i64::MAX));
        for (why, count) in Discard::ALL.into_iter().zip(status.totals.discarded).filter(|(_, count)| *count > 0) {
            of_queues.get_or_create(&labels.iter().cloned().chain([reason(why)]).collect()).inc_by(count);
        }
    }
    registry.register("messages_discarded", "Messages dropped by queues that this node leads, by reason", of_node);
    let help = "Messages dropped by the queue since its leader took over, by reason";
    registry.register("queue_messages_discarded", help, of_queues);
    let help = "Dead letters, due messages and notifications that wait for a target queue or a route";
    gauge(registry, "messages_deferred", help, led.iter().map(|status| status.deferred).sum());
    registry.register("queue_messages_deferred", help, deferred);
}
