//! Metrics of messages that have left their queues, or that the broker cannot pass on at the moment.

use warren_replication::exit::Exit;
use warren_shard::step::QueueStatus;

use super::{CounterFamily, Gauges, Metrics, QUEUES, Registry, gauge, queue_labels};

/// `led` are the queues that the node leads.
pub(super) fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let [removed, discarded, removed_by_queue, discarded_by_queue] = std::array::from_fn(|_| CounterFamily::default());
    let deferred = Gauges::default();
    let reason = |exit: Exit| ("reason", exit.as_str().to_owned());
    for (exit, count) in service.sampler.exits().iter() {
        removed.get_or_create(&vec![reason(exit)]).inc_by(count);
        if exit.is_discard() {
            discarded.get_or_create(&vec![reason(exit)]).inc_by(count);
        }
    }
    // Most queues have only acknowledgements, and get no series. Those that discard or defer messages come first.
    let is_troubled =
        |status: &QueueStatus| status.deferred > 0 || status.totals.exits.taken().any(|it| it.0.is_discard());
    let (troubled, others): (Vec<&QueueStatus>, Vec<_>) = led.iter().copied().partition(|status| is_troubled(status));
    let others = others.into_iter().filter(|status| status.totals.exits.taken().any(|it| it.0 != Exit::Acknowledged));
    let catalog = service.cluster.catalog();
    for status in troubled.into_iter().chain(others).take(QUEUES) {
        let Some(labels) = queue_labels(&catalog, status.queue) else { continue };
        deferred.get_or_create(&labels).set(i64::try_from(status.deferred).unwrap_or(i64::MAX));
        for (exit, count) in status.totals.exits.taken() {
            let labels = labels.iter().cloned().chain([reason(exit)]).collect();
            removed_by_queue.get_or_create(&labels).inc_by(count);
            if exit.is_discard() {
                discarded_by_queue.get_or_create(&labels).inc_by(count);
            }
        }
    }
    let help = "Messages that have left the queues that this node leads, or were not stored again, by reason";
    registry.register("messages_removed", help, removed);
    let help = "Messages that have left the queue, or were not stored again, by reason";
    registry.register("queue_messages_removed", help, removed_by_queue);
    registry.register("messages_discarded", "Messages dropped by queues that this node leads, by reason", discarded);
    registry.register("queue_messages_discarded", "Messages dropped by the queue, by reason", discarded_by_queue);
    let help = "Dead letters, due messages and notifications that wait for a target queue, a route or replicas";
    gauge(registry, "messages_deferred", help, led.iter().map(|status| status.deferred).sum());
    registry.register("queue_messages_deferred", help, deferred);
}
