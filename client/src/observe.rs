//! Spans and metrics for messages. The names follow OpenTelemetry's messaging conventions, and docs/applications/rust.md
//! lists them.

use tracing::Span;

use crate::SendError;
use crate::message::{Delivery, Message, TRACE_PARENT};
#[cfg(feature = "metrics")]
use crate::outbox::{Health, Status};

/// The span around sending a message.
pub(crate) fn sending(message: &Message) -> Span {
    tracing::debug_span!(
        "send",
        otel.kind = "producer",
        messaging.system = "rabbitmq",
        messaging.destination.name = message.exchange,
        messaging.rabbitmq.destination.routing_key = message.routing_key,
        messaging.message.id = message.message_id(),
        traceparent = message.fields.headers.get(TRACE_PARENT).and_then(|context| context.as_str()),
    )
}

/// The span around handling a message, which includes the handler's log events.
pub(crate) fn handling(delivery: &Delivery, attempt: u32) -> Span {
    tracing::info_span!(
        "process",
        otel.kind = "consumer",
        messaging.system = "rabbitmq",
        messaging.destination.name = delivery.exchange,
        messaging.destination.subscription.name = delivery.queue,
        messaging.message.id = delivery.message_id(),
        attempt,
        traceparent = delivery.trace_parent(),
    )
}

/// Measures the sending or handling of one message. Without the feature `metrics`, it does nothing.
pub(crate) struct Measurement {
    #[cfg(feature = "metrics")]
    since: std::time::Instant,
    #[cfg(feature = "metrics")]
    labels: Vec<metrics::Label>,
}

#[cfg(feature = "metrics")]
impl Measurement {
    fn new(exchange: &str) -> Self {
        let labels = [("messaging.system", "rabbitmq".to_owned()), ("messaging.destination.name", exchange.to_owned())];
        let labels = labels.into_iter().map(|(name, value)| metrics::Label::new(name, value)).collect();
        Self { since: std::time::Instant::now(), labels }
    }

    pub(crate) fn sending(message: &Message) -> Self {
        Self::new(&message.exchange)
    }

    pub(crate) fn handling(delivery: &Delivery) -> Self {
        let mut watch = Self::new(&delivery.exchange);
        watch.labels.push(metrics::Label::new("messaging.destination.subscription.name", delivery.queue.clone()));
        watch
    }

    fn end(mut self, error: Option<&'static str>, count: &'static str, duration: &'static str) {
        self.labels.extend(error.map(|error| metrics::Label::new("error.type", error)));
        metrics::histogram!(duration, self.labels.clone()).record(self.since.elapsed());
        metrics::counter!(count, self.labels).increment(1);
    }

    pub(crate) fn sent(self, result: &Result<(), SendError>) {
        let error = result.as_ref().err().map(SendError::kind);
        self.end(error, "messaging.client.sent.messages", "messaging.client.operation.duration");
    }

    pub(crate) fn handled(self, is_done: bool) {
        let error = (!is_done).then_some("failed");
        self.end(error, "messaging.client.consumed.messages", "messaging.process.duration");
    }
}

#[cfg(not(feature = "metrics"))]
#[allow(clippy::unused_self)]
impl Measurement {
    pub(crate) const fn sending(_: &Message) -> Self {
        Self {}
    }

    pub(crate) const fn handling(_: &Delivery) -> Self {
        Self {}
    }

    pub(crate) const fn sent(self, _: &Result<(), SendError>) {}

    pub(crate) const fn handled(self, _: bool) {}
}

/// Reports the health of an outbox; `None` if its database cannot be read.
#[cfg(feature = "metrics")]
pub(crate) fn outbox(name: &str, health: Option<&Health>) {
    let gauge = |metric: &'static str| metrics::gauge!(metric, "outbox" => name.to_owned());
    gauge("warren.outbox.healthy").set(u8::from(health.is_some_and(|it| it.problem(Health::MAX_AGE).is_none())));
    let Some(health) = health else { return };
    gauge("warren.outbox.oldest.age").set(health.oldest_age);
    gauge("warren.outbox.blocked.groups").set(health.blocked_groups as f64);
    for status in Status::ALL {
        let count = health.counts.get(&status).copied().unwrap_or_default();
        metrics::gauge!("warren.outbox.messages", "outbox" => name.to_owned(), "status" => status.name())
            .set(count as f64);
    }
}

#[cfg(all(test, feature = "metrics"))]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use super::*;

    #[test]
    fn metrics_have_the_documented_names() {
        let recorder = DebuggingRecorder::new();
        let message = Message::to("orders", "new");
        let sent = message.encode().unwrap();
        let delivery = Delivery::new("packing", "orders", "new", false, (sent.properties, sent.body));
        metrics::with_local_recorder(&recorder, || {
            Measurement::sending(&message).sent(&Ok(()));
            Measurement::sending(&message).sent(&Err(SendError::Unroutable));
            Measurement::handling(&delivery).handled(true);
            outbox("shop", Some(&Health { counts: BTreeMap::from([(Status::GivenUp, 3)]), ..Health::default() }));
        });
        let text = |(key, _, _, value): (metrics_util::CompositeKey, _, _, DebugValue)| {
            let labels = key.key().labels().map(|label| format!("{}={}", label.key(), label.value()));
            let labels = labels.filter(|label| label != "messaging.system=rabbitmq").collect::<Vec<_>>().join(" ");
            let value = match value {
                DebugValue::Counter(count) => count.to_string(),
                DebugValue::Gauge(value) => value.to_string(),
                DebugValue::Histogram(values) => format!("{} values", values.len()),
            };
            format!("{} {labels}: {value}", key.key().name())
        };
        let mut seen: Vec<String> = recorder.snapshotter().snapshot().into_vec().into_iter().map(text).collect();
        seen.sort();
        let exchange = "messaging.destination.name=orders";
        let queue = format!("{exchange} messaging.destination.subscription.name=packing");
        assert_eq!(
            seen,
            [
                format!("messaging.client.consumed.messages {queue}: 1"),
                format!("messaging.client.operation.duration {exchange} error.type=unroutable: 1 values"),
                format!("messaging.client.operation.duration {exchange}: 1 values"),
                format!("messaging.client.sent.messages {exchange} error.type=unroutable: 1"),
                format!("messaging.client.sent.messages {exchange}: 1"),
                format!("messaging.process.duration {queue}: 1 values"),
                "warren.outbox.blocked.groups outbox=shop: 0".to_owned(),
                "warren.outbox.healthy outbox=shop: 0".to_owned(),
                "warren.outbox.messages outbox=shop status=given-up: 3".to_owned(),
                "warren.outbox.messages outbox=shop status=sending: 0".to_owned(),
                "warren.outbox.messages outbox=shop status=unroutable: 0".to_owned(),
                "warren.outbox.oldest.age outbox=shop: 0".to_owned(),
            ]
        );
    }
}
