//! The limits and timeouts that apply to the clients of every protocol.

use std::time::{Duration, SystemTime};

use warren_broker::storage::spool::Spool;
use warren_convert::intercept::{Interceptors, Reception};
use warren_memory::Budget;

/// The client settings of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster's name.
    pub cluster_name: String,
    /// The node's memory budget.
    pub memory: Budget,
    /// Holds the output that clients do not accept.
    pub spool: Spool,
    /// Whether connections begin with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Users that may connect only from this machine.
    pub loopback_users: Vec<String>,
    /// The maximum number of open connections.
    pub max_connections: usize,
    /// The number of additional sockets for clients in the handshake. It also allows the node to tell a client that
    /// the connection limit is reached.
    pub max_handshakes: usize,
    /// The maximum number of open channels of all connections.
    pub max_channels: Option<u64>,
    /// The maximum number of consumers on an AMQP 0-9-1 channel.
    pub max_consumers_per_channel: Option<usize>,
    /// The prefetch limit of AMQP 0-9-1 and STOMP consumers that set none. 0 means no limit.
    pub default_prefetch: u32,
    /// The prefetch limit of a whole AMQP 0-9-1 channel until its first `basic.qos`. 0 means no limit.
    pub default_channel_prefetch: u32,
    /// The maximum size of a message body, in bytes.
    pub max_message_size: u64,
    /// The maximum size of a message's encoded properties, in bytes. AMQP 0-9-1 delivers them in a single frame.
    pub max_properties_size: usize,
    /// The headers that are added to messages.
    pub interceptors: Interceptors,
    /// A connection is not read while this many bytes of its publishes are unconfirmed.
    pub publish_budget: usize,
    /// The same limit in messages.
    pub publish_budget_messages: usize,
    /// A connection is not read while this many bytes wait to be written to it.
    pub output_budget: usize,
    /// The maximum size of the publishes in one transaction, in bytes.
    pub transaction_budget: usize,
    /// The timeout for each of the PROXY protocol header, and the handshakes of TLS, WebSocket and the protocol.
    pub handshake_timeout: Duration,
    /// How long a client may leave a delivery unacknowledged. Zero means no limit.
    pub consumer_timeout: Duration,
    /// How long an operation waits for a queue that has no leader.
    pub queue_timeout: Duration,
    /// How long a publish or another operation waits for the node to hold a lease again.
    pub confirm_timeout: Duration,
    /// The timeout for each step of closing a connection.
    pub close_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster_name: "warren".to_owned(),
            memory: Budget::default(),
            spool: Spool::default(),
            proxy_protocol: false,
            loopback_users: vec!["guest".to_owned()],
            max_connections: 65_536,
            max_handshakes: 1024,
            max_channels: None,
            max_consumers_per_channel: None,
            default_prefetch: 0,
            default_channel_prefetch: 0,
            max_message_size: 128 << 20,
            max_properties_size: 131_052,
            interceptors: Interceptors::default(),
            publish_budget: 16 << 20,
            publish_budget_messages: 100_000,
            output_budget: 4 << 20,
            transaction_budget: 256 << 20,
            handshake_timeout: Duration::from_secs(10),
            consumer_timeout: Duration::from_secs(30 * 60),
            queue_timeout: Duration::from_secs(30),
            confirm_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(10),
        }
    }
}

impl Settings {
    /// The maximum number of client sockets.
    #[must_use]
    pub fn max_sockets(&self) -> usize {
        self.max_connections.saturating_add(self.max_handshakes)
    }

    /// The input of the interceptors for a message that is published now. `client_id` is that of an MQTT client.
    #[must_use]
    pub fn reception<'a>(&self, client_id: Option<&'a str>) -> Reception<'a> {
        let max_message_size = usize::try_from(self.max_message_size).unwrap_or(usize::MAX);
        Reception {
            time: Self::interceptor_time(),
            client_id,
            max_message_size,
            max_properties_size: self.max_properties_size,
        }
    }

    /// The time that interceptors add to messages, in milliseconds since 1970.
    #[must_use]
    pub fn interceptor_time() -> i64 {
        SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
    }
}
