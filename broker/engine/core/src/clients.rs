//! What operators are told about a node's clients. Each connection keeps these data to itself and
//! reports them when asked, so that nothing is shared in the meantime.

use std::net::SocketAddr;
use std::time::SystemTime;

use warren_amqp::FieldTable;
use warren_replication::types::QueueId;

use crate::tally::Tally;

/// What was negotiated when a connection opened.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The connection's name, in RabbitMQ's format `FROM:PORT -> TO:PORT`.
    pub name: String,
    /// The user; empty for the node's own links.
    pub user: String,
    /// The virtual host.
    pub vhost: String,
    /// The client's address and the one that it connected to; `None` for the node's own links.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// The authentication mechanism, such as `PLAIN`.
    pub mechanism: String,
    /// How TLS encrypts the connection, if it does.
    pub tls: Option<Encryption>,
    /// The properties that the client sent about itself.
    pub properties: FieldTable,
    /// When the connection was opened.
    pub since: SystemTime,
    /// The most channels that it may open.
    pub channel_max: u16,
    /// The largest frame in octets, overhead included.
    pub frame_max: u32,
    /// The heartbeat timeout in seconds; 0 means none.
    pub heartbeat: u16,
}

/// What TLS has negotiated, with RabbitMQ's names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encryption {
    /// `tlsv1.3` or `tlsv1.2`.
    pub protocol: String,
    /// Such as `aes_256_gcm`.
    pub cipher: String,
}

/// The present state of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionReport {
    /// What was negotiated when it opened.
    pub who: std::sync::Arc<Introduction>,
    /// `running`; `blocking` if an alarm would block it as soon as it publishes; `blocked` if an alarm does.
    pub state: &'static str,
    /// Octets that came from the client.
    pub received: u64,
    /// Octets that went to it.
    pub sent: u64,
    /// Octets that wait to be written.
    pub pending: u64,
    /// Its open channels.
    pub channels: Vec<ChannelReport>,
}

/// A channel as it is now.
#[derive(Clone, Debug)]
pub struct ChannelReport {
    /// Its number.
    pub number: u16,
    /// Whether publishes are confirmed.
    pub confirms: bool,
    /// Whether the channel is transactional.
    pub is_transactional: bool,
    /// The prefetch limit of each new consumer; 0 means none.
    pub prefetch: u32,
    /// The prefetch limit of the whole channel; 0 means none.
    pub channel_prefetch: u32,
    /// Messages that the client has not acknowledged.
    pub unacked: u64,
    /// Publishes that wait for their queues.
    pub unconfirmed: u64,
    /// Publishes and acknowledgements of the current transaction.
    pub uncommitted: (u64, u64),
    /// What its client has done.
    pub tally: Tally,
    /// Its consumers.
    pub consumers: Vec<ConsumerReport>,
}

/// A consumer.
#[derive(Clone, Debug)]
pub struct ConsumerReport {
    /// Its number, unique on this node.
    pub number: u64,
    /// Its tag.
    pub tag: String,
    /// Its queue.
    pub queue: QueueId,
    /// Whether its messages have to be acknowledged.
    pub acks: bool,
    /// Whether it consumes exclusively.
    pub exclusive: bool,
    /// Its prefetch limit; 0 means none.
    pub prefetch: u32,
    /// How long it may hold a delivery; zero means no limit.
    pub timeout: std::time::Duration,
    /// The arguments of its `basic.consume`.
    pub arguments: FieldTable,
}
