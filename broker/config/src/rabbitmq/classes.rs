//! Decides what happens to the keys and variables that no mapper has taken.

use std::collections::{BTreeMap, BTreeSet};

use super::schema;
use super::translation::{Entry, Translation, is_under};

/// The treatment of a key that has no native option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// It tunes something that Warren does not have. One log line lists all such keys.
    Ignored,
    /// It would have a visible effect, but none on security or durability. The node warns with this text.
    Warned(&'static str),
    /// Like `Warned`, unless the key has one of the listed values, which describe what Warren does anyway.
    Unless(&'static [&'static str], &'static str),
    /// Like `Unless` on a node with peers, and like `Ignored` on a single node.
    InCluster(&'static [&'static str], &'static str),
    /// It affects security or durability. The node does not start, unless the key has one of the listed values,
    /// which describe what Warren does anyway.
    Refused(&'static [&'static str], &'static str),
}

use Class::{Ignored, InCluster, Refused, Unless, Warned};

pub(super) const PEER_PORTS: &str =
    "nodes use the ports of peer.listen and membership.listen, by default 7100 and 7200";

const LINK_TLS: &str = "shovels and federation links take their TLS options from their URIs";

/// Classes, and their key prefixes separated by spaces. The longest matching prefix applies.
const CLASSES: &[(Class, &str)] = &[
    (
        Ignored,
        "aws background_gc_enabled background_gc_target_interval classic_queue cluster_formation \
         cluster_keepalive_interval collect_statistics collect_statistics_interval credentials_obfuscation \
         default_worker_pool_size definitions.hashing definitions.tls delegate_count distribution erlang federation \
         hipe_compile initial_frame_max log log_levels management.credential_encryption_secret \
         management.db_cache_multiplier management.delegate_count \
         management.enable_queue_totals management.listener.server management.tcp management_agent \
         memory_monitor_interval message_store_shutdown_timeout metadata_store mirroring_sync_batch_size \
         mirroring_sync_max_throughput mnesia_table_loading_retry_limit mnesia_table_loading_retry_timeout \
         net_ticktime num_acceptors prometheus.tcp queue_index_embed_msgs_below quorum_queue raft \
         ranch_connection_max shovel socket_writer sysmon_handler tcp_listen_options vhost_restart_strategy \
         vm_memory_calculation_strategy vm_memory_high_watermark_paging_ratio",
    ),
    (
        // These exist only as Erlang terms.
        Ignored,
        "backing_queue_module channel_operation_timeout credit_flow_* disk_monitor_* fhc_* lazy_queue_* mirroring_* \
         msg_store_* queue_explicit_gc_* queue_index_* quorum_commands_soft_limit quorum_membership_* writer_gc_threshold",
    ),
    (
        InCluster(&["pause_minority"], "only the nodes with a majority serve clients, as with pause_minority"),
        "cluster_partition_handling",
    ),
    (
        InCluster(&[], PEER_PORTS),
        "distribution.listener.port_range stream.replication.port_range erlang.kernel.inet_dist_listen_*",
    ),
    (
        Unless(&["false"], "nodes are never removed automatically; see `warren node delete`"),
        "quorum_queue.continuous_membership_reconciliation.auto_remove quorum_membership_reconciliation_auto_remove",
    ),
    (Unless(&["true", ""], "Warren cannot disable this feature"), "deprecated_features"),
    (Unless(&["false"], "all nodes store their data on disk"), "deprecated_features.permit.ram_node_type"),
    (Unless(&["false"], "connections are listed with addresses, not host names"), "reverse_dns_lookups"),
    (Unless(&[""], "clients do not receive additional server properties"), "server_properties"),
    (
        Unless(&["false", "basic"], "the API always has the same statistics and history"),
        "management.disable_stats management.disable_management_stats management.rates_mode \
         management.sample_retention_policies management_agent.disable_metrics_collector",
    ),
    (Unless(&["false"], "the API's reference needs no login"), "management.require_auth_for_api_reference"),
    (
        Unless(&["true"], "Warren always sets this socket option"),
        "tcp_listen_options.nodelay mqtt.tcp_listen_options.nodelay stomp.tcp_listen_options.nodelay",
    ),
    (
        Unless(&["false"], "log lines have Warren's text or JSON format"),
        "log.console.formatter log.console.use_colors log.exchange.formatter log.file.formatter",
    ),
    (Warned("the log is rotated by log.file.rotation.*"), "log.default.rotation"),
    (
        Ignored,
        "mqtt.num_acceptors mqtt.retained_message_store_dets_sync_interval mqtt.tcp_listen_options web_mqtt.cowboy_opts \
         web_mqtt.num_acceptors web_mqtt.ssl web_mqtt.tcp web_mqtt.use_file_handle_cache",
    ),
    (Warned("policies decide how MQTT session queues are replicated"), "mqtt.durable_queue_type"),
    (Warned("retained messages are always stored and replicated"), "mqtt.retained_message_store"),
    (Warned("mqtt.subscriber-buffer limits the backlog of a QoS 0 subscriber"), "mqtt.mailbox_soft_limit"),
    (Warned("topics with dots work between MQTT clients without it; routing keys keep the dots"), "mqtt.sparkplug"),
    (
        Refused(&[], "Warren cannot check a client ID against a certificate"),
        "mqtt.ssl_cert_client_id_from mqtt.ssl_cert_login_san_index mqtt.ssl_cert_login_san_type",
    ),
    (Warned("as in RabbitMQ 4, AMQP 1.0 uses `default_vhost` and `anonymous_login_user`"), "amqp1_0"),
    (
        Warned("`channel_max` limits the sessions and the links of a connection"),
        "link_max_per_session session_max_per_connection",
    ),
    (
        Unless(&["amqp_0_9_1"], "events are AMQP 0-9-1 messages, which are converted for other consumers"),
        "event_exchange.protocol",
    ),
    (
        Ignored,
        "stream.credits_required_for_unblocking stream.initial_credits stream.num_acceptors stream.read_ahead \
         stream.read_ahead_limit stream.replication stream.tcp_listen_options",
    ),
    (
        Ignored,
        "stomp.num_acceptors stomp.tcp_listen_options web_stomp.cowboy_opts web_stomp.num_acceptors web_stomp.ssl \
         web_stomp.tcp web_stomp.use_file_handle_cache",
    ),
    (Warned("handshake_timeout limits the login"), "mqtt.login_timeout stomp.login_timeout"),
    (Warned("STOMP clients log in with the headers of CONNECT"), "web_stomp.use_http_auth"),
    (
        Unless(&["infinity"], "max_connections limits the connections of all protocols together"),
        "mqtt.max_connections stream.max_connections web_mqtt.max_connections web_stomp.max_connections",
    ),
    (
        Unless(&["infinity"], "the HTTP listeners have their own limits, which no option changes"),
        "management.ssl.max_connections management.tcp.max_connections prometheus.ssl.max_connections \
         prometheus.tcp.max_connections",
    ),
    (
        Unless(&["65536"], "frames before the login have a fixed limit of 64 KiB"),
        "stomp.max_frame_size_unauthenticated stream.initial_frame_max",
    ),
    (Unless(&["1000"], "a declaration creates at most 1,000 partitions"), "stream.max_super_stream_partitions"),
    (
        Warned("the node has its own limit on the batches that it unpacks"),
        "stream.max_uncompressed_sub_entry_batch_size",
    ),
    (Warned("WebSocket responses have no HSTS header"), "web_mqtt.hsts web_stomp.hsts"),
    (Warned("set the policy key `consumer-disconnected-timeout` instead"), "consumer_disconnected_timeout"),
    (
        // Links verify their servers unless a URI says otherwise, so a link fails instead of becoming less secure.
        Unless(&["none", "verify_peer"], LINK_TLS),
        "amqp_client.ssl_options amqp10_client.ssl_options",
    ),
    (Warned(LINK_TLS), "amqp_client.ssl_options.sni amqp10_client.ssl_options.sni"),
    (
        Refused(&["false"], "links do not check revocation lists"),
        "amqp_client.ssl_options.crl_check amqp10_client.ssl_options.crl_check",
    ),
    (
        Unless(&["false"], "clients never receive the backend's reason for a refusal"),
        "auth_http.authorization_failure_disclosure",
    ),
    (
        Unless(&["false"], "definitions are recognized by their content, not by their file name"),
        "management.definitions.require_json_extension",
    ),
    (Unless(&["false"], "responses name the allowed methods"), "management.http.hide_allow_header"),
    (Warned("WebSocket has no compression and no idle timeout; use heartbeats"), "web_mqtt.ws_opts web_stomp.ws_opts"),
    (
        Warned("the TLS versions and ciphers of ssl_options apply"),
        "web_mqtt.ssl.ciphers web_mqtt.ssl.versions web_stomp.ssl.ciphers web_stomp.ssl.versions",
    ),
    (
        Refused(&["false", "verify_none"], "this listener can verify clients only with the certificate of ssl_options"),
        "web_mqtt.ssl.verify web_mqtt.ssl.fail_if_no_peer_cert web_stomp.ssl.verify web_stomp.ssl.fail_if_no_peer_cert",
    ),
    (Warned("streams are stored in the node's data directory"), "stream.data_dir"),
    (Warned("a client with a certificate logs in by choosing the mechanism EXTERNAL"), "stream.ssl_cert_login"),
    (Warned("this limit is not enforced"), "default_limits runtime_parameters management.http.max_body_size"),
    (Unless(&["true"], "all queue and exchange types are always available"), "queue_types exchange_types"),
    (
        Unless(&[""], "Warren has only RabbitMQ's built-in interceptors, with their keys in rabbitmq.conf"),
        "incoming_message_interceptors message_interceptors mqtt.message_interceptors",
    ),
    (Warned("trace files are not written; the firehose works"), "tracing"),
    (Warned("new passwords are hashed with Argon2; imported hashes keep their algorithm"), "password_hashing_module"),
    (Warned("shovels declare their queues unless their own definition forbids it"), "shovel.topology"),
    (
        Unless(&["true"], "nodes are never removed automatically; see `warren node delete`"),
        "cluster_formation.node_cleanup.only_log_warning",
    ),
    (
        Warned("all categories are logged to the same outputs"),
        "log.channel.file log.connection.file log.federation.file log.mirroring.file log.queue.file log.ra.file \
         log.upgrade.file log.user.file",
    ),
    (
        Warned("there is no access log; changes are in the audit log"),
        "http_dispatch.access_log_dir management.http_log_dir",
    ),
    (
        Warned("the management page has no single sign-on"),
        "management.enable_uaa management.uaa_client_id management.uaa_location management.oauth_*",
    ),
    (Warned("metrics include all queues"), "prometheus.filter_aggregated_queue_metrics_pattern"),
    (Refused(&[], "this authentication setting is not supported"), "auth_* http_dispatch"),
    (
        // The mappers take every well-formed value of these keys.
        Refused(&[], "the term does not have the form that RabbitMQ documents"),
        "anonymous_login_* default_pass default_permissions default_user default_user_tags default_vhost listeners \
         load_definitions loopback_users management.load_definitions",
    ),
    (
        Refused(&[], "this TLS setting is not supported"),
        "ssl_* trust_store management.ssl management.listener.ssl_opts prometheus.ssl",
    ),
    (Refused(&["false"], "this TLS setting is not supported"), "management.listener.ssl"),
    (
        Refused(&["rabbit_credential_validator_accept_everything"], "Warren cannot enforce password rules"),
        "credential_validator",
    ),
    (
        Refused(&["false"], "Warren cannot enforce this restriction"),
        "management.disable_basic_auth management.restrictions prevent_startup_if_node_was_reset",
    ),
    (
        Refused(&["false"], "the metrics port has no login; scrape the management port, which requires one"),
        "prometheus.authentication",
    ),
    (Refused(&[], "not supported; create the users with definitions"), "default_users"),
    (Refused(&[], "not supported; create the operator policies with definitions"), "default_policies"),
    (Refused(&[], "not supported; download the file and set definitions.local.path"), "definitions.https"),
    (Refused(&[""], "static shovels are not supported; declare them as parameters in definitions"), "shovel.shovels"),
    (
        Refused(&[], "Warren keeps all data in one directory; set RABBITMQ_MNESIA_DIR"),
        "raft.data_dir raft.wal_data_dir erlang.mnesia.dir",
    ),
];

/// Classes of variables, by their names without `RABBITMQ_`. Other variables are not mentioned, because applications
/// and Kubernetes define many with that prefix.
const VARIABLES: &[(Class, &str)] = &[
    (
        Ignored,
        "CTL_* DISTRIBUTION_BUFFER_SIZE FEATURE_FLAGS* IO_THREAD_POOL_SIZE LOG MAX_NUMBER_OF_* PLUGINS_DIR \
         PLUGINS_EXPAND_DIR SCHEDULER_BIND_TYPE",
    ),
    (
        Warned(
            "RabbitMQ does not read this variable; the default user is set by RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS",
        ),
        "DEFAULT_USERNAME DEFAULT_PASSWORD",
    ),
    (Refused(&[], "Warren keeps all data in one directory; set RABBITMQ_MNESIA_DIR"), "QUORUM_DIR STREAM_DIR"),
];

/// The class of a key of rabbitmq.conf.
pub(super) fn of_key(key: &str) -> Option<Class> {
    find(CLASSES, key)
}

fn find(table: &[(Class, &str)], key: &str) -> Option<Class> {
    let matches = |prefix: &str| prefix.strip_suffix('*').map_or(is_under(key, prefix), |start| key.starts_with(start));
    let all = table.iter().flat_map(|(class, prefixes)| prefixes.split_whitespace().map(|prefix| (*class, prefix)));
    all.filter(|(_, prefix)| matches(prefix)).max_by_key(|(_, prefix)| prefix.len()).map(|(class, _)| class)
}

pub(super) fn translate(t: &mut Translation<'_>) {
    let mut classified: Vec<(Entry, Class)> = Vec::new();
    for entry in std::mem::take(&mut t.entries).into_values() {
        match of_key(&entry.key) {
            // Erlang terms have no schema: RabbitMQ accepts any key there.
            class if entry.term.is_some() => {
                classified.push((entry, class.unwrap_or(Warned("Warren does not know this setting"))));
            }
            Some(class) if schema::is_known(&entry.key) => classified.push((entry, class)),
            _ => match schema::suggestion(&entry.key) {
                Some(key) => t.refuse(&entry, format!("unknown key, did you mean {key}?")),
                None => t.refuse(&entry, "unknown key"),
            },
        }
    }
    for name in t.environment.names().collect::<BTreeSet<_>>() {
        classified.extend(t.environment.entry(name).zip(find(VARIABLES, name)));
    }
    let has_peers = t.get::<Vec<String>>("cluster.seeds").is_some_and(|seeds| !seeds.is_empty());
    // One warning covers all keys with the same text.
    let mut warnings: BTreeMap<String, Entry> = BTreeMap::new();
    for (entry, class) in classified {
        let text = match class {
            Refused(harmless, reason) if !harmless.contains(&entry.value.as_str()) => {
                t.refuse(&entry, reason);
                continue;
            }
            Warned(text) => format!("no effect: {text}"),
            Unless(same, text) if !same.contains(&entry.value.as_str()) => format!("no effect: {text}"),
            InCluster(same, text) if has_peers && !same.contains(&entry.value.as_str()) => format!("no effect: {text}"),
            Ignored | Unless(..) | InCluster(..) | Refused(..) => {
                t.ignore(&entry);
                continue;
            }
        };
        warnings.entry(text).and_modify(|first| first.key += &format!(", {}", entry.key)).or_insert(entry);
    }
    for (text, entry) in warnings {
        t.warn(&entry, text);
    }
}
