//! Metrics that show whether consumers keep up.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::registry::Unit;
use warren_shard::step::QueueStatus;

use super::{CounterFamily, Gauges, Levels, Metrics, QUEUES, Registry, queue_labels};

/// `led` are the queues that the node leads. Those with the oldest messages get series, however short they are.
pub(super) fn register(registry: &mut Registry, service: &Metrics, led: &[&QueueStatus]) {
    let mut oldest = led.to_vec();
    oldest.sort_by_key(|status| Reverse((status.backlog.is_paused, status.backlog.oldest_age)));
    let age = Levels::default();
    let capacity = Levels::default();
    let paused = Gauges::default();
    let redelivered = CounterFamily::default();
    let catalog = service.cluster.catalog();
    for status in oldest.into_iter().take(QUEUES) {
        let Some(labels) = queue_labels(&catalog, status.queue) else { continue };
        if status.backlog.is_paused {
            paused.get_or_create(&labels).set(1);
        }
        if catalog.queue(status.queue).is_some_and(|queue| !queue.is_stream() && !queue.is_delay_queue()) {
            let backlog = service.sampler.backlog(status);
            age.get_or_create(&labels).set(backlog.oldest_message_age.unwrap_or(0.0));
            capacity.get_or_create(&labels).set(backlog.consumer_capacity);
            redelivered.get_or_create(&labels).inner().store(status.totals.redelivered, Relaxed);
        }
    }
    let help = "Time since the queue's oldest ready or unacknowledged message was stored";
    registry.register_with_unit("queue_oldest_message_age", help, Unit::Seconds, age);
    let help = "Fraction of the last seconds in which the queue could deliver a new message at once";
    registry.register("queue_consumer_capacity", help, capacity);
    registry.register("queue_messages_redelivered", "Deliveries of the queue with the redelivered flag", redelivered);
    registry.register("queue_paused", "1 if an operator has paused the queue's deliveries", paused);
}
