//! Turns the configuration into the settings of the node's parts.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use warren_broker::storage::integrity::ScrubSettings;
use warren_bucket::{Bucket, BucketSettings};
use warren_catalog::VOTES_ONLY;
use warren_client_layer::listener::Listener;
use warren_client_layer::report::Tuning;
use warren_client_layer::tls;
use warren_config::{ArchiveConfig, BalancingConfig, Config, Stamping};
use warren_convert::intercept::{Existing, Interceptors};
use warren_http_server::{Additional, Encryption};
use warren_membership::{Advertised, AutomaticRebalance, BalancingSettings, Timing};
use warren_memory::Budget;
use warren_oauth::{Source, Tokens};
use warren_replication::settings::TableLimits;
use warren_trust::Trust;

use super::NodeError;
use super::addresses::resolve;
use super::handle::{HTTP, HTTPS, METRICS, SECURED, SECURED_METRICS};

/// How many shards a node has.
pub(super) fn shards(config: &Config, memory: &Budget) -> usize {
    let max = crate::memory::max_shards(memory);
    match config.node.shards {
        _ if config.node.votes_only => 1,
        // Shards that share a thread would only make each other's batches smaller.
        0 if config.node.threads > 0 => config.node.threads.min(max),
        0 => std::thread::available_parallelism().map_or(1, usize::from).min(max),
        count => count,
    }
}

/// How long the cluster waits before it deletes the queues of a silent node's clients. That node has closed their
/// connections by then, if it runs: it notices its outage within this margin.
fn absence_grace(config: &Config) -> Duration {
    const MARGIN: Duration = Duration::from_secs(5);
    config.cluster.outage_grace.get() + MARGIN
}

/// No confirm waits for a witness, so its latency only has to allow for leases.
fn latency_tolerance(config: &Config) -> Duration {
    let of_witness = if config.node.votes_only { config.cluster.lease.get() / 4 } else { Duration::ZERO };
    config.cluster.latency_tolerance.get().max(of_witness)
}

pub(super) fn table_limits(config: &Config) -> TableLimits {
    TableLimits {
        positions: config.stream.max_offsets,
        numbered_producers: config.stream.max_producers,
        named_producers: config.stream.max_named_publishers,
    }
}

/// The settings of shards.
pub(super) fn shard(config: &Config) -> warren_shard::Settings {
    let configured = &config.replication;
    warren_shard::Settings {
        replica: warren_replication::settings::Settings {
            window_bytes: configured.window.as_usize(),
            tail_bytes: configured.tail.as_usize(),
            mirror_timeout: configured.mirror_timeout.micros(),
            disk_stall_timeout: configured.disk_stall_timeout.micros(),
            checkpoint_bytes: configured.checkpoint.get(),
            tables: table_limits(config),
            ..warren_replication::settings::Settings::default()
        },
        has_jobs: true,
        lease: config.cluster.lease.micros(),
        drain_timeout: configured.drain_timeout.micros(),
        reattach_grace: configured.reattach_grace.micros(),
        confirm_timeout: configured.confirm_timeout.micros(),
        absence_grace: warren_membership::clock::micros(absence_grace(config)),
        moved_retention: config.balancing.retain_moved.micros(),
        ..warren_shard::Settings::new(warren_convert::CODEC)
    }
}

/// The settings of the client layer, which may use this many sockets.
pub(super) fn clients(config: &Config, sockets: usize, memory: &Budget) -> warren_client_layer::Settings {
    /// The bytes of a content header frame besides the properties.
    const FRAME_OVERHEAD: usize = 20;
    let amqp = &config.amqp;
    let defaults = warren_client_layer::Settings::default();
    let max_handshakes = defaults.max_handshakes.min(sockets / 8);
    warren_client_layer::Settings {
        cluster_name: config.cluster.name.clone(),
        memory: memory.clone(),
        spool: crate::memory::spool(config, memory),
        proxy_protocol: amqp.proxy_protocol,
        loopback_users: config.users.loopback_only.clone(),
        max_connections: amqp.max_connections.min(sockets - max_handshakes),
        max_handshakes,
        max_channels: amqp.max_channels,
        max_consumers_per_channel: amqp.max_consumers_per_channel,
        default_prefetch: amqp.default_prefetch.into(),
        default_channel_prefetch: amqp.default_channel_prefetch.into(),
        max_message_size: amqp.max_message_size.get(),
        max_properties_size: amqp.frame_max.as_usize().saturating_sub(FRAME_OVERHEAD),
        interceptors: interceptors(config),
        publish_budget: amqp.publish_budget.as_usize(),
        transaction_budget: amqp.transaction_budget.as_usize(),
        handshake_timeout: amqp.handshake_timeout.get(),
        consumer_timeout: amqp.consumer_timeout.get(),
        queue_timeout: amqp.queue_timeout.get(),
        confirm_timeout: config.replication.confirm_timeout.get(),
        ..defaults
    }
}

fn interceptors(config: &Config) -> Interceptors {
    let enabled = &config.interceptors;
    let existing = |stamping| match stamping {
        Stamping::Off => None,
        Stamping::IfMissing => Some(Existing::Keep),
        Stamping::Overwrite => Some(Existing::Overwrite),
    };
    Interceptors {
        timestamp: existing(enabled.timestamp),
        routing_node: existing(enabled.routing_node).map(|existing| (existing, config.node.name.clone().into())),
        mqtt_client_id: enabled.mqtt_client_id,
        sent_time: enabled.sent_time,
    }
}

/// The settings that are specific to AMQP 0-9-1.
pub(super) fn amqp(config: &Config) -> warren_amqp_server::Settings {
    let amqp = &config.amqp;
    let tuning = Tuning {
        channel_max: amqp.channel_max,
        frame_max: u32::try_from(amqp.frame_max.get()).unwrap_or(u32::MAX),
        heartbeat: u16::try_from(amqp.heartbeat.get().as_secs()).unwrap_or(u16::MAX),
    };
    warren_amqp_server::Settings {
        product: amqp.product.clone(),
        version: amqp.version.clone(),
        tuning,
        mechanisms: amqp.mechanisms.iter().map(|mechanism| mechanism.name()).collect(),
        anonymous: (config.users.anonymous_user.clone(), config.users.anonymous_password.clone()),
    }
}

/// The settings of AMQP 1.0, which has the same options.
pub(super) fn amqp10(config: &Config) -> warren_amqp10_server::Settings {
    let warren_amqp_server::Settings { product, tuning, mechanisms, anonymous, .. } = amqp(config);
    let default_vhost = config.users.default_vhost.clone();
    warren_amqp10_server::Settings { product, tuning, mechanisms, anonymous, default_vhost }
}

/// Binds the AMQP listeners: the plain ones, and then those for TLS. A node that only votes has none.
pub(super) fn amqp_listeners(config: &Config) -> io::Result<Vec<Listener>> {
    let [plain, secured] = config.amqp_addresses();
    let plain = plain.into_iter().map(|address| Listener::bind(address, None));
    let secure = |address| Listener::bind(address, Some(tls::Server::new(config.tls.clone())?));
    plain.chain(secured.into_iter().map(secure)).collect()
}

/// How the HTTP API is encrypted, if it is.
pub(super) fn https(config: &Config) -> io::Result<Option<Encryption>> {
    if config.http.certificate.is_none() {
        return Ok(None);
    }
    let server = tls::load(config.http.tls())?;
    Ok(Some(Encryption { server: Arc::new(server), admits_plain: config.http.admit_without_tls }))
}

/// The TLS side of the AMQP and HTTP listeners, by protocol.
pub(super) fn tls_servers(
    amqp: &[Listener],
    https: Option<&Encryption>,
    additional: &Additional,
) -> Vec<(&'static str, Arc<warren_tls::Server>)> {
    // All AMQP listeners with TLS load the same files.
    let amqp = amqp.iter().find_map(Listener::tls).map(|server| (SECURED, server.settings()));
    let https = https.map(|https| (HTTPS, Arc::clone(&https.server)));
    let metrics = additional.secured_metrics.as_ref().map(|(_, server)| (SECURED_METRICS, Arc::clone(server)));
    amqp.into_iter().chain(https).chain(metrics).collect()
}

/// The checker of access tokens, if the configuration says where their keys are.
pub(super) fn tokens(config: &Config) -> io::Result<Option<Arc<Tokens>>> {
    let oauth = config.oauth.clone();
    let keys = match (oauth.jwks_file, oauth.jwks_url, oauth.discovery_url, &oauth.issuer) {
        (Some(file), ..) => Some(Source::File(file)),
        (None, Some(address), ..) => Some(Source::Url(address)),
        (None, None, Some(address), _) => Some(Source::Discovery(address)),
        (None, None, None, issuer) => issuer.as_deref().map(Source::of_issuer),
    };
    if keys.is_none() && oauth.signing_keys.is_empty() {
        return Ok(None);
    }
    let default_claims = ["sub", "client_id"].map(str::to_owned);
    let tokens = Tokens::new(warren_oauth::Settings {
        keys,
        authorities: oauth.authorities,
        scope_prefix: oauth.scope_prefix.unwrap_or_else(|| format!("{}.", oauth.resource_server_id)),
        resource_server_id: oauth.resource_server_id,
        verify_audience: oauth.verify_aud,
        issuers: oauth.issuer.into_iter().chain(oauth.additional_issuers).filter(|_| oauth.verify_issuer).collect(),
        signing_keys: oauth.signing_keys,
        algorithms: oauth.algorithms,
        additional_scopes: oauth.additional_scopes_key.split_whitespace().map(str::to_owned).collect(),
        scope_aliases: oauth.scope_aliases,
        username_claims: oauth.preferred_username_claims.into_iter().chain(default_claims).collect(),
    })?;
    Ok(Some(Arc::new(tokens)))
}

/// The addresses that clients connect to, with RabbitMQ's names for the protocols.
pub(super) fn listeners(
    config: &Config,
    http: &TcpListener,
    additional: &Additional,
    amqp: &[Listener],
) -> io::Result<Vec<(&'static str, SocketAddr)>> {
    let http = http.local_addr()?;
    let (plain, secured) = amqp.split_at(config.amqp_addresses()[0].len());
    let mut listeners = Vec::from_iter(plain.iter().map(|amqp| ("amqp", amqp.address())));
    listeners.push((HTTP, http));
    // Without an address of its own, HTTPS shares that of HTTP.
    listeners.extend(config.http.certificate.as_ref().map(|_| (HTTPS, config.http.tls_listen.unwrap_or(http))));
    listeners.extend(config.http.tls_also_listen.iter().map(|address| (HTTPS, *address)));
    if let Some(metrics) = &additional.metrics {
        listeners.push((METRICS, metrics.local_addr()?));
    }
    if let Some((metrics, _)) = &additional.secured_metrics {
        listeners.push((SECURED_METRICS, metrics.local_addr()?));
    }
    listeners.extend(secured.iter().map(|amqp| (SECURED, amqp.address())));
    Ok(listeners)
}

/// Which peers the node accepts as members of its cluster.
///
/// # Errors
/// The secret's file is unreadable or invalid.
pub fn trust(config: &Config) -> io::Result<Trust> {
    let cluster = &config.cluster;
    match (&cluster.secret_file, &cluster.secret) {
        (Some(file), _) => Trust::read(file, cluster.admit_without_secret),
        (None, Some(secret)) => Trust::of_secret(secret.expose(), cluster.admit_without_secret),
        (None, None) => Ok(Trust::everybody()),
    }
}

/// The settings of membership. Addresses are resolved, and ports that were 0 have their actual
/// values.
pub(super) async fn membership(
    config: &Config,
    peer: &TcpListener,
    http: &TcpListener,
    amqp: Option<&Listener>,
    listeners: Vec<Advertised>,
    trust: Trust,
) -> Result<warren_membership::MembershipConfig, NodeError> {
    let peer = peer.local_addr()?;
    let http = http.local_addr()?;
    // On a machine without IPv6, `[::]` stands for `0.0.0.0`.
    let listen = warren_sockets::effective(config.membership.listen);
    let advertise = match &config.membership.advertise {
        Some(address) => Some(resolve("membership.advertise", address, listen, &config.cluster).await?),
        None => None,
    };
    let peer_address = match &config.peer.advertise {
        Some(address) => resolve("peer.advertise", address, peer, &config.cluster).await?,
        None => peer,
    };
    Ok(warren_membership::MembershipConfig {
        node_name: config.node.name.clone(),
        cluster_name: config.cluster.joining.gossip_name.as_ref().unwrap_or(&config.cluster.name).clone(),
        public_name: config.cluster.name.clone(),
        joins_only: config.cluster.joining.joins_only,
        former_peers: config.cluster.joining.former_peers.clone(),
        seeds: config.cluster.seeds.clone(),
        expected_size: config.cluster.size(),
        founders: config.cluster.founders.clone(),
        listen,
        advertise,
        peer_address,
        zone: if config.node.votes_only { VOTES_ONLY.to_owned() } else { config.node.zone.clone() },
        amqp_address: amqp.map(|amqp| amqp.address().to_string()).unwrap_or_default(),
        http_address: config.http.advertise.clone().unwrap_or_else(|| http.to_string()),
        listeners,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        trust,
        timing: Timing {
            lease: config.cluster.lease.get(),
            tolerance: latency_tolerance(config),
            absence_grace: absence_grace(config),
            // Raft adds it to a log index.
            snapshot_entries: config.cluster.snapshot_interval.min(u32::MAX.into()),
            ..Timing::default()
        },
        balancing: balancing(&config.balancing),
    })
}

/// The configured bucket, if any. It is not contacted.
///
/// # Errors
/// Its URL, credentials or CA certificates are unusable.
pub fn open_bucket(config: &Config, memory: &Budget) -> Result<Option<Bucket>, NodeError> {
    let ArchiveConfig { url, endpoint, region, credentials_file, instance_credentials, ca_file, .. } =
        config.archive.clone();
    let Some(url) = url else { return Ok(None) };
    let settings = BucketSettings { url, endpoint, region, credentials_file, instance_credentials, ca_file };
    Bucket::open(&settings, memory).map(Some).map_err(|error| NodeError::Setting(format!("archive.url: {error}")))
}

pub(super) fn archiver(config: &Config) -> warren_archive::Settings {
    warren_archive::Settings {
        interval: config.archive.interval.get(),
        object_size: config.archive.object_size.get(),
        restore_window: config.archive.restore_window.get(),
        proof_interval: config.archive.proof_interval.get(),
    }
}

/// The scrubber's settings, unless it is disabled.
pub(super) fn scrub(config: &Config) -> Option<ScrubSettings> {
    let scrub = &config.scrub;
    scrub.enabled.then(|| ScrubSettings { bandwidth: scrub.bandwidth.get(), interval: scrub.interval.get() })
}

fn balancing(config: &BalancingConfig) -> BalancingSettings {
    let automatic = AutomaticRebalance { delay: config.delay.get(), threshold: f64::from(config.threshold) / 100.0 };
    BalancingSettings {
        automatic: config.automatic.then_some(automatic),
        return_leaders_after: config.return_leaders.then_some(config.delay.get()),
        rebuild_after: Some(config.rebuild_after.get()).filter(|after| !after.is_zero()),
    }
}

/// The settings of the HTTP API.
pub(super) fn http(
    config: &Config,
    database: &warren_store::Database,
    has_metrics_listener: bool,
) -> warren_http_server::Settings {
    use warren_config::Dialect;
    let http = &config.http;
    let by_age = if database.is_of_first_release() { Dialect::First } else { Dialect::RabbitMq };
    warren_http_server::Settings {
        dialect: http.dialect.unwrap_or(by_age),
        public_metrics: http.public_metrics,
        has_metrics_listener,
        per_object_metrics: http.per_object_metrics,
        trusted_proxies: http.trusted_proxies.clone(),
        path_prefix: http.path_prefix.clone(),
        metrics_path: http.metrics_path.clone(),
        cors_origins: http.cors_origins.clone(),
        cors_max_age: http.cors_max_age.get(),
        headers: http.headers.clone(),
        session_timeout: http.session_timeout.get(),
        node_tags: config.node.tags.clone(),
        cluster_tags: config.cluster.tags.clone(),
        target_size: config.cluster.target_size,
        drills: http.drills.clone().filter(|_| http.listen.ip().is_loopback()),
        has_control_socket: config.control.socket.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_as_many_sockets_as_there_are() {
        let config = Config::default();
        let settings = clients(&config, 576, &Budget::default());
        assert_eq!((settings.max_connections, settings.max_sockets()), (504, 576));
        assert_eq!(clients(&config, 100_000, &Budget::default()).max_connections, config.amqp.max_connections);
    }

    #[test]
    fn an_empty_configuration_yields_the_default_replica_settings() {
        let settings = shard(&Config::default()).replica;
        assert_eq!(settings, warren_replication::settings::Settings::default());
    }
}
