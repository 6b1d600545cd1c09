//! The statistics below `$SYS/broker`, with the names and formats that tools for Mosquitto expect.
//!
//! Each connection generates them for its own subscriptions. They never pass through the exchange, so they reach no other
//! virtual host or protocol, and do not fill the queues of offline sessions.

use std::time::Duration;

use tokio::time::Instant;
use warren_mqtt::topic;
use warren_mqtt_state::Summary;

/// How often the changed values are sent.
const INTERVAL: Duration = Duration::from_secs(10);

/// A topic, and the function that formats its payload.
type Statistic = (&'static str, fn(&Summary) -> String);

const STATISTICS: [Statistic; 10] = [
    ("$SYS/broker/version", |_| concat!("warren version ", env!("CARGO_PKG_VERSION")).to_owned()),
    ("$SYS/broker/uptime", |it| format!("{} seconds", it.uptime.as_secs())),
    ("$SYS/broker/clients/total", |it| it.totals.sessions.to_string()),
    ("$SYS/broker/clients/connected", |it| it.totals.connected.to_string()),
    ("$SYS/broker/clients/disconnected", |it| it.totals.sessions.saturating_sub(it.totals.connected).to_string()),
    ("$SYS/broker/retained messages/count", |it| it.totals.retained.to_string()),
    ("$SYS/broker/messages/received", |it| (it.received.publishes + it.received.others).to_string()),
    ("$SYS/broker/messages/sent", |it| (it.sent.publishes + it.sent.others).to_string()),
    ("$SYS/broker/publish/messages/received", |it| it.received.publishes.to_string()),
    ("$SYS/broker/publish/messages/sent", |it| it.sent.publishes.to_string()),
];

#[derive(Default)]
struct Value {
    /// The payload that was taken last.
    payload: String,
    /// Whether a new subscription waits for it as a retained message.
    is_requested: bool,
}

/// The statistics of a connection that subscribes to any of them.
pub(crate) struct SysTopics {
    values: [Value; STATISTICS.len()],
    next_update: Instant,
}

impl SysTopics {
    pub(crate) fn new(now: Instant) -> Self {
        Self { values: Default::default(), next_update: now + INTERVAL }
    }

    /// The topic names.
    pub(crate) fn names() -> impl Iterator<Item = &'static str> {
        STATISTICS.iter().map(|(name, _)| *name)
    }

    /// Whether a filter matches any of them.
    pub(crate) fn match_filter(filter: &str) -> bool {
        filter.starts_with("$SYS") && Self::names().any(|name| topic::matches(filter, name))
    }

    pub(crate) fn next_update(&self) -> Instant {
        self.next_update
    }

    /// Makes the values that match a filter due as retained messages.
    pub(crate) fn request(&mut self, filter: &str) {
        for (name, value) in Self::names().zip(&mut self.values) {
            value.is_requested |= topic::matches(filter, name);
        }
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_update || self.values.iter().any(|value| value.is_requested)
    }

    /// Calls `send` with the topic and payload of each value that is due, and with whether it was requested.
    pub(crate) fn take_due(&mut self, now: Instant, summary: &Summary, mut send: impl FnMut(&str, &str, bool)) {
        let is_update = now >= self.next_update;
        if is_update {
            self.next_update = now + INTERVAL;
        }
        for ((name, format), value) in STATISTICS.iter().zip(&mut self.values) {
            let payload = format(summary);
            if value.is_requested || is_update && payload != value.payload {
                send(name, &payload, value.is_requested);
                *value = Value { payload, is_requested: false };
            }
        }
    }
}
