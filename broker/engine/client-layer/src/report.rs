//! Descriptions of clients for operators. Each connection owns its state and reports it on request, so nothing is
//! shared in the meantime.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use warren_broker::monitoring::counters::Counters;
use warren_fields::FieldTable;
use warren_types::QueueId;

/// The names under which RabbitMQ's tools expect a protocol.
#[derive(Debug, PartialEq, Eq)]
pub struct Protocol {
    /// The name in the HTTP API, such as `AMQP 0-9-1`.
    pub name: &'static str,
    /// The name in events, which is an Erlang term such as `{0,9,1}`.
    pub event_name: &'static str,
    /// The `protocol` label of metrics, such as `amqp091`. Protocols with the same label share their counters.
    pub metrics_label: &'static str,
}

/// The properties of a connection that do not change once it is open.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The connection's ID, which is unique within the node's process.
    pub id: u64,
    /// The protocol that the client speaks.
    pub protocol: &'static Protocol,
    /// The connection's name, in RabbitMQ's format `FROM:PORT -> TO:PORT`.
    pub name: String,
    /// The user; empty for the node's own links.
    pub user: String,
    /// The virtual host.
    pub vhost: String,
    /// The client's address and the address that it connected to; `None` for the node's own links.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// The authentication mechanism, such as `PLAIN`.
    pub mechanism: String,
    /// The TLS parameters, if the connection is encrypted.
    pub tls: Option<TlsInfo>,
    /// The properties that the client sent about itself.
    pub properties: FieldTable,
    /// When the connection was opened.
    pub since: SystemTime,
    /// The negotiated limits.
    pub tuning: Tuning,
}

/// The limits that a client and the node have negotiated. A protocol leaves those that it lacks at 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tuning {
    /// The maximum number of channels.
    pub channel_max: u16,
    /// The maximum frame size in bytes, including overhead.
    pub frame_max: u32,
    /// The heartbeat timeout in seconds.
    pub heartbeat: u16,
}

/// The negotiated TLS parameters, with RabbitMQ's names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsInfo {
    /// `tlsv1.3` or `tlsv1.2`.
    pub protocol: String,
    /// Such as `aes_256_gcm`.
    pub cipher: String,
}

/// The current state of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionReport {
    /// The connection's identity.
    pub info: Arc<ConnectionInfo>,
    /// `running`; `blocking` if an alarm would block its first publish; `blocked` if an alarm blocks it.
    pub state: &'static str,
    /// Bytes read from the client.
    pub received: u64,
    /// Bytes written to the client.
    pub sent: u64,
    /// Bytes that wait to be written.
    pub pending: u64,
    /// The open channels, sorted by number.
    pub channels: Vec<ChannelReport>,
    /// Set for a connection of the stream protocol.
    pub streams: Option<StreamReport>,
    /// Set for an AMQP 1.0 connection.
    pub sessions: Option<Vec<SessionReport>>,
}

/// The current state of an AMQP 1.0 session. Its windows count transfer frames.
#[derive(Clone, Debug, Default)]
pub struct SessionReport {
    /// The number in the session's frames.
    pub channel_number: u16,
    /// The highest handle that a link may have.
    pub handle_max: u32,
    /// The ID of the client's next transfer.
    pub next_incoming_id: u32,
    /// The transfers that the client may send.
    pub incoming_window: u32,
    /// The ID of the node's next transfer.
    pub next_outgoing_id: u32,
    /// The transfers that the node may send.
    pub remote_incoming_window: u32,
    /// The outgoing window that the client has last announced.
    pub remote_outgoing_window: u32,
    /// The deliveries that the client has not settled.
    pub unsettled: u64,
    /// The attached links, sorted by handle.
    pub links: Vec<LinkReport>,
}

/// The current state of an AMQP 1.0 link.
#[derive(Clone, Debug, Default)]
pub struct LinkReport {
    /// The link's number in its session.
    pub handle: u32,
    /// The link's name.
    pub name: String,
    /// Whether the client sends on this link.
    pub is_incoming: bool,
    /// The node's end of the link; `None` for an anonymous target or a transaction coordinator.
    pub address: Option<String>,
    /// The queue that an outgoing link consumes from; empty if there is none.
    pub queue: String,
    /// Whether messages are sent settled; `None` if the sender decides per message.
    pub is_settled: Option<bool>,
    /// The largest message in bytes, if there is a limit.
    pub max_message_size: Option<u64>,
    /// The source's filters, each with a `name`, a `descriptor` and a `value`.
    pub filters: Vec<FieldTable>,
    /// The link's delivery count.
    pub delivery_count: u32,
    /// The messages that the sender may send.
    pub credit: u32,
    /// The publishes that wait for their queues.
    pub unconfirmed: u64,
}

/// The publishers and subscriptions of a connection of the stream protocol.
#[derive(Clone, Debug, Default)]
pub struct StreamReport {
    /// The publishers, sorted by ID.
    pub publishers: Vec<PublisherReport>,
    /// The subscriptions, sorted by ID.
    pub subscriptions: Vec<SubscriptionReport>,
}

/// The current state of a stream publisher. A sub-batch counts as one publish.
#[derive(Clone, Debug, Default)]
pub struct PublisherReport {
    /// The client's ID for the publisher.
    pub id: u8,
    /// The name for deduplication; empty if it has none.
    pub reference: String,
    /// The stream's name.
    pub stream: String,
    /// The number of publishes.
    pub published: u64,
    /// The number of confirmed publishes.
    pub confirmed: u64,
    /// The number of rejected publishes.
    pub errored: u64,
}

/// The current state of a subscription to a stream.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionReport {
    /// The client's ID for the subscription.
    pub id: u8,
    /// The stream's name.
    pub stream: String,
    /// The properties that the client subscribed with.
    pub properties: Vec<(String, String)>,
    /// Whether it is a member of a group with a single active consumer.
    pub is_single: bool,
    /// False for a member that waits.
    pub is_active: bool,
    /// The number of chunks that it may still receive.
    pub credit: u32,
    /// The number of delivered messages.
    pub consumed: u64,
    /// The offsets of the last delivered chunk.
    pub last_chunk: Option<Range<u64>>,
}

impl SubscriptionReport {
    /// The consumer tag under which RabbitMQ lists a subscription.
    #[must_use]
    pub fn tag(&self) -> String {
        format!("stream.subid-{}", self.id)
    }

    /// The consumer's name, under which it usually stores its offset.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.properties.iter().find(|(key, _)| key == "name").map(|(_, name)| name.as_str())
    }
}

/// The current state of a channel.
#[derive(Clone, Debug)]
pub struct ChannelReport {
    /// The channel's number.
    pub number: u16,
    /// Whether publishes are confirmed.
    pub confirms: bool,
    /// Whether the channel is transactional.
    pub is_transactional: bool,
    /// The prefetch limit of each new consumer; 0 means none.
    pub prefetch: u32,
    /// The prefetch limit of the whole channel; 0 means none.
    pub channel_prefetch: u32,
    /// Deliveries that the client has not acknowledged.
    pub unacked: u64,
    /// Publishes that wait for their queues.
    pub unconfirmed: u64,
    /// Publishes and acknowledgements in the current transaction.
    pub uncommitted: (u64, u64),
    /// The channel's counters.
    pub counters: Counters,
    /// The consumers, oldest first.
    pub consumers: Vec<ConsumerReport>,
}

/// The settings and the progress of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerReport {
    /// The consumer's number, which is unique within the node's process.
    pub number: u64,
    /// The consumer's tag.
    pub tag: String,
    /// The queue that it consumes from.
    pub queue: QueueId,
    /// Whether its deliveries must be acknowledged.
    pub acks: bool,
    /// Whether it consumes exclusively.
    pub exclusive: bool,
    /// Its prefetch limit; 0 means none.
    pub prefetch: u32,
    /// How long a delivery may remain unacknowledged; zero means no limit.
    pub timeout: Duration,
    /// Its arguments.
    pub arguments: FieldTable,
    /// Its deliveries with the redelivered flag.
    pub redelivered: u64,
    /// Its unacknowledged deliveries, if it has any.
    pub holdings: Option<Holdings>,
}

/// The deliveries that a consumer has not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Holdings {
    /// Their number.
    pub count: u64,
    /// The time since the first of them.
    pub oldest: Duration,
    /// The time since the last of them.
    pub newest: Duration,
    /// The time for which it has held a delivery while its channel has settled none.
    pub stalled: Duration,
}
