//! The sections and options of the configuration, with their defaults.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use warren_policy::Matching;

use crate::oauth::OauthConfig;
use crate::tls::{TlsConfig, with_tls_options};
use crate::{ClusterConfig, LogConfig, Mechanism, Network, Period, Share, Size, UserConfig, address};

/// All options of a node. In files, an option has the name of its field, with hyphens.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// The node's identity and data directory.
    pub node: NodeConfig,
    /// The AMQP 0-9-1 listener and its limits.
    pub amqp: AmqpConfig,
    /// TLS for AMQP clients.
    pub tls: TlsConfig,
    /// The listeners for Kafka clients.
    pub kafka: crate::KafkaConfig,
    /// The listeners for clients of RabbitMQ's stream protocol.
    pub stream: crate::StreamConfig,
    /// The listeners and options for MQTT clients.
    pub mqtt: crate::MqttConfig,
    /// The listeners for MQTT over WebSocket.
    pub web_mqtt: crate::WebSocketConfig,
    /// The listeners and options for STOMP clients.
    pub stomp: crate::StompConfig,
    /// The listeners for STOMP over WebSocket.
    pub web_stomp: crate::WebSocketConfig,
    /// The listeners for AMQP 1.0 over WebSocket.
    pub web_amqp: crate::WebSocketConfig,
    /// Replication traffic between nodes.
    pub peer: PeerConfig,
    /// Gossip, and traffic of the catalog.
    pub membership: MembershipConfig,
    /// Management API, metrics and health.
    pub http: HttpConfig,
    /// The metrics listener with a certificate of its own.
    pub metrics: crate::MetricsConfig,
    /// Local administration without a login.
    pub control: crate::control::ControlConfig,
    /// The node's cluster, and how the node finds it.
    pub cluster: ClusterConfig,
    /// The cluster's rules for virtual hosts, queues and exchanges.
    pub topology: crate::TopologyConfig,
    /// The headers that the node adds to messages.
    pub interceptors: crate::InterceptorConfig,
    /// Moving replicas between nodes.
    pub balancing: crate::BalancingConfig,
    /// Time-outs and windows of the replication protocol.
    pub replication: ReplicationConfig,
    /// Background verification of this node's replicas.
    pub scrub: crate::ScrubConfig,
    /// The bucket for the archives of queues.
    pub archive: crate::ArchiveConfig,
    /// The policy file.
    pub policy: PolicyConfig,
    /// Logging.
    pub log: LogConfig,
    /// The thresholds at which publishers are blocked.
    pub alarms: AlarmConfig,
    /// The user that a new cluster starts with.
    pub users: UserConfig,
    /// Logins with access tokens.
    pub oauth: OauthConfig,
    /// The order of the authentication backends, and their cache.
    pub auth: crate::auth::AuthConfig,
    /// The LDAP backend.
    pub auth_ldap: crate::auth::LdapConfig,
    /// The HTTP backend.
    pub auth_http: crate::auth::HttpAuthConfig,
    /// Where the options were set. This is not an option.
    #[serde(skip)]
    pub origins: crate::Origins,
}

/// `[node]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct NodeConfig {
    /// The node's name, which never changes; its identity in the cluster is made from it.
    pub name: String,
    /// What the node may be lost together with: a rack, a room, a data centre. Two
    /// copies of a queue are in one zone only if no other has a live node.
    pub zone: String,
    /// Whether the node only votes: it has no copies of queues and no clients.
    pub votes_only: bool,
    /// The directory for all of the node's data.
    pub data: PathBuf,
    /// Queue shards, 0 = one for each thread.
    pub shards: usize,
    /// Threads for connections and shards, 0 = one for each core.
    pub threads: usize,
    /// The file that holds the process id while the node runs.
    pub pid_file: Option<PathBuf>,
    /// How long a stopping node waits until another replica is complete, for queues that only
    /// this node has completely (§6.5).
    pub stop_wait: Period,
    /// The size of the files that hold large entries.
    pub segment_size: Size,
    /// The memory for the state of backlogs; `None` = half of the memory high watermark.
    pub backlog_memory: Option<Size>,
    /// Labels that the API's overview shows.
    pub tags: BTreeMap<String, String>,
}

/// `[amqp]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct AmqpConfig {
    /// Where clients connect.
    #[serde(deserialize_with = "address::read")]
    pub listen: SocketAddr,
    /// Further addresses for clients.
    #[serde(deserialize_with = "address::read_all")]
    pub also_listen: Vec<SocketAddr>,
    /// Whether the node listens for clients without TLS.
    pub plaintext: bool,
    /// The SASL mechanisms that are offered, in order of preference.
    pub mechanisms: Vec<Mechanism>,
    /// The type of durable queues that are declared without one, unless their virtual host has a default. It is
    /// stored in the cluster at every start; absent = the stored one, or classic.
    pub default_queue_type: Option<String>,
    /// The product name that is announced to clients. Some of them change their behaviour by it.
    pub product: String,
    /// The version that is announced to clients.
    pub version: String,
    /// The maximum number of client connections.
    pub max_connections: usize,
    /// Heartbeat interval offered to clients, 0s = none.
    pub heartbeat: Period,
    /// Largest frame offered to clients.
    pub frame_max: Size,
    /// The maximum number of channels per connection, offered to clients.
    pub channel_max: u16,
    /// The maximum number of channels of all connections to this node.
    pub max_channels: Option<u64>,
    /// The maximum number of consumers per channel.
    pub max_consumers_per_channel: Option<usize>,
    /// The prefetch limit of consumers that set none, 0 = no limit.
    pub default_prefetch: u16,
    /// The prefetch limit of a whole channel until its first `basic.qos`, 0 = no limit.
    pub default_channel_prefetch: u16,
    /// How long a client may take from connecting to an open connection.
    pub handshake_timeout: Period,
    /// The maximum bytes of one connection's publishes on their way inside the cluster. Beyond that
    /// the connection is not read from.
    pub publish_budget: Size,
    /// The largest message body that is accepted.
    pub max_message_size: Size,
    /// The maximum bytes of publishes in one transaction.
    pub transaction_budget: Size,
    /// How long a client may hold a delivery without acknowledging it, 0s = for ever.
    pub consumer_timeout: Period,
    /// How long requests wait for a queue that has no leader.
    pub queue_timeout: Period,
    /// Whether a proxy in front of this node tells it the clients' addresses.
    pub proxy_protocol: bool,
}

/// `[peer]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct PeerConfig {
    /// Where replication and catalog traffic of the other nodes is received.
    #[serde(deserialize_with = "address::read")]
    pub listen: SocketAddr,
    /// The `host:port` that the other nodes dial, if it is not `listen`.
    #[serde(deserialize_with = "address::read_peer")]
    pub advertise: Option<String>,
}

/// `[membership]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct MembershipConfig {
    /// Where gossip (UDP) and catalog traffic (TCP, same port) are received.
    #[serde(deserialize_with = "address::read")]
    pub listen: SocketAddr,
    /// The `host:port` under which the other nodes reach it, if it is not `listen`.
    #[serde(deserialize_with = "address::read_peer")]
    pub advertise: Option<String>,
}

with_tls_options! {
    /// `[http]`. A client certificate does not replace the login.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
    pub struct HttpConfig {
        /// Where the management API, `/metrics` and `/health` are served.
        #[serde(deserialize_with = "address::read")]
        pub listen: SocketAddr,
        /// The `host:port` under which the other nodes reach it, if it is not `listen`.
        #[serde(deserialize_with = "address::read_peer")]
        pub advertise: Option<String>,
        /// Another address that serves `/metrics`; absent = port 15692, if `listen` has its default
        /// port and 15692 is free.
        #[serde(deserialize_with = "address::read_if_any")]
        pub metrics_listen: Option<SocketAddr>,
        /// Whether `/metrics` at `listen` needs no login. Otherwise it needs the tag `monitoring`.
        pub public_metrics: bool,
        /// Whether `/metrics` has RabbitMQ's metrics with a sample per object, instead of their sums.
        pub per_object_metrics: bool,
        /// The directory of a test cluster on this machine in which the management page may inject faults.
        pub drills: Option<PathBuf>,
        /// Another address for the API, where other machines must use TLS regardless of `admit_without_tls`.
        #[serde(deserialize_with = "address::read_if_any")]
        pub tls_listen: Option<SocketAddr>,
        /// Further addresses like `tls_listen`.
        #[serde(deserialize_with = "address::read_all")]
        pub tls_also_listen: Vec<SocketAddr>,
        /// A path under which the API and the page are also served.
        pub path_prefix: String,
        /// A path under which the metrics listeners also serve `/metrics`.
        pub metrics_path: String,
        /// The origins whose pages may call the API; `*` allows all.
        pub cors_origins: Vec<String>,
        /// How long browsers may cache the answer to a preflight request.
        pub cors_max_age: Period,
        /// Headers that are added to all responses of the API, or replace the node's own.
        pub headers: BTreeMap<String, String>,
        /// The time after its login at which a session of the page ends.
        pub session_timeout: Period,
        /// Whether other machines are also answered without TLS.
        pub admit_without_tls: bool,
        /// Addresses and CIDR networks of reverse proxies whose `X-Forwarded-For` header is trusted.
        pub trusted_proxies: Vec<Network>,
        /// Absent = that of release 0.1.0 if it has made the data directory, otherwise RabbitMQ's.
        pub dialect: Option<Dialect>,
    }
    defaults {
        listen: SocketAddr::from(([127, 0, 0, 1], 15672)),
        advertise: None,
        metrics_listen: None,
        public_metrics: true,
        per_object_metrics: false,
        drills: None,
        tls_listen: None,
        tls_also_listen: Vec::new(),
        path_prefix: String::new(),
        metrics_path: "/metrics".to_owned(),
        cors_origins: Vec::new(),
        cors_max_age: Period::secs(30 * 60),
        headers: BTreeMap::new(),
        session_timeout: Self::MAX_SESSION_TIMEOUT,
        admit_without_tls: false,
        trusted_proxies: Vec::new(),
        dialect: None,
    }
}

/// How the routes answer that both RabbitMQ and release 0.1.0 have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Dialect {
    /// As RabbitMQ does.
    #[serde(rename = "rabbitmq")]
    RabbitMq,
    /// As release 0.1.0 did.
    #[serde(rename = "warren-0.1")]
    First,
}

/// `[replication]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ReplicationConfig {
    /// A mirror that leaves an entry unanswered this long leaves the in-sync set (§4.4).
    pub mirror_timeout: Period,
    /// A leader whose own disk leaves a write unanswered this long resigns (§4.6).
    pub disk_stall_timeout: Period,
    /// The maximum bytes on their way to one mirror of one queue.
    pub window: Size,
    /// Bytes of a queue's newest entries kept in memory for its mirrors.
    pub tail: Size,
    /// A queue's checkpoint is written again after this many bytes of log.
    pub checkpoint: Size,
    /// How long a leader that is to hand over waits until its successor has everything. After
    /// that it keeps leading (§6.5).
    pub drain_timeout: Period,
    /// How long a new leader waits for the claims of live nodes (§6.8).
    pub reattach_grace: Period,
    /// How long a publish may wait for a confirm before it is nacked (§4.5).
    pub confirm_timeout: Period,
}

/// `[policy]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct PolicyConfig {
    /// The policy file; absent = policies come from `warren policy apply` alone.
    pub file: Option<PathBuf>,
    /// The rule for policies that are set with RabbitMQ's keys; absent = the rule that the cluster has stored.
    pub matching: Option<Matching>,
}

/// `[alarms]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct AlarmConfig {
    /// Resident memory above which publishers are blocked on all nodes.
    pub memory_high_watermark: Share,
    /// Free disk space below which publishers are blocked on all nodes.
    pub disk_free_limit: Size,
    /// That limit as a multiple of the node's memory. It replaces `disk_free_limit`.
    pub disk_free_limit_relative: Option<f64>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            name: "warren-1".to_owned(),
            zone: String::new(),
            votes_only: false,
            data: PathBuf::from("data"),
            shards: 0,
            threads: 0,
            pid_file: None,
            stop_wait: Period::secs(10),
            segment_size: Size::mib(32),
            backlog_memory: None,
            tags: BTreeMap::new(),
        }
    }
}

impl Default for AmqpConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 5672)),
            also_listen: Vec::new(),
            plaintext: true,
            mechanisms: vec![Mechanism::External, Mechanism::Plain, Mechanism::AmqPlain],
            default_queue_type: None,
            product: "RabbitMQ".to_owned(),
            version: "3.13.7".to_owned(),
            max_connections: 10_000,
            heartbeat: Period::secs(60),
            frame_max: Size::bytes(128 * 1024),
            channel_max: 2047,
            max_channels: None,
            max_consumers_per_channel: None,
            default_prefetch: 0,
            default_channel_prefetch: 0,
            handshake_timeout: Period::secs(10),
            publish_budget: Size::mib(16),
            max_message_size: Size::mib(128),
            transaction_budget: Size::mib(256),
            consumer_timeout: Period::secs(30 * 60),
            queue_timeout: Period::secs(30),
            proxy_protocol: false,
        }
    }
}

impl Default for PeerConfig {
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 7100)), advertise: None }
    }
}

impl Default for MembershipConfig {
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 7200)), advertise: None }
    }
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        Self {
            mirror_timeout: Period::secs(2),
            disk_stall_timeout: Period::secs(5),
            window: Size::mib(16),
            tail: Size::mib(16),
            checkpoint: Size::mib(4),
            drain_timeout: Period::secs(5),
            reattach_grace: Period::secs(2),
            confirm_timeout: Period::secs(30),
        }
    }
}

impl Default for AlarmConfig {
    fn default() -> Self {
        Self {
            memory_high_watermark: Share::Percent(40),
            disk_free_limit: Size::mib(512),
            disk_free_limit_relative: None,
        }
    }
}

impl AlarmConfig {
    /// The free disk space in bytes below which publishers are blocked, on a node with this many bytes of memory.
    #[must_use]
    pub fn min_disk_free(&self, memory: Option<u64>) -> u64 {
        let relative = self.disk_free_limit_relative.zip(memory);
        relative.map_or(self.disk_free_limit.get(), |(factor, memory)| (factor * memory as f64) as u64)
    }
}

impl PeerConfig {
    /// The address that the other nodes dial.
    #[must_use]
    pub fn advertised(&self) -> String {
        advertised(self.advertise.as_deref(), self.listen)
    }
}

impl MembershipConfig {
    /// The address under which the other nodes reach gossip and catalog.
    #[must_use]
    pub fn advertised(&self) -> String {
        advertised(self.advertise.as_deref(), self.listen)
    }
}

impl HttpConfig {
    /// The longest `session_timeout`. The cluster remembers a logout only for this long.
    pub const MAX_SESSION_TIMEOUT: Period = Period::secs(12 * 60 * 60);

    /// The address under which the other nodes reach the management API.
    #[must_use]
    pub fn advertised(&self) -> String {
        advertised(self.advertise.as_deref(), self.listen)
    }
}

fn advertised(advertise: Option<&str>, listen: SocketAddr) -> String {
    advertise.map_or_else(|| listen.to_string(), str::to_owned)
}

impl Config {
    /// The host that clients are directed to for a listener without an advertised host of its own: the listener's IP
    /// address, or the host of `membership.advertise` if it listens on all interfaces.
    #[must_use]
    pub fn default_advertised_host(&self, listen: SocketAddr) -> String {
        if !listen.ip().is_unspecified() {
            return listen.ip().to_string();
        }
        let address = self.membership.advertised();
        address.rsplit_once(':').map_or(&*address, |(host, _)| host).trim_matches(['[', ']']).to_owned()
    }

    /// The addresses for AMQP clients without TLS, and those with TLS.
    #[must_use]
    pub fn amqp_addresses(&self) -> [Vec<SocketAddr>; 2] {
        let all = |first: Option<SocketAddr>, others: &[SocketAddr]| match first {
            Some(first) if !self.node.votes_only => {
                // `[::]` includes IPv4. Earlier releases needed both addresses if `net.ipv6.bindv6only` was set.
                let all = [&[first], others].concat();
                let is_included = |it: &SocketAddr| {
                    it.is_ipv4() && it.port() != 0 && all.contains(&(Ipv6Addr::UNSPECIFIED, it.port()).into())
                };
                all.iter().copied().filter(|address| !is_included(address)).collect()
            }
            _ => Vec::new(),
        };
        let plain = self.amqp.plaintext.then_some(self.amqp.listen);
        [all(plain, &self.amqp.also_listen), all(self.tls.listen, &self.tls.also_listen)]
    }

    /// Whether other machines can reach the ports for the cluster's nodes.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        [self.peer.listen, self.membership.listen].iter().any(|listen| !listen.ip().is_loopback())
    }
}
