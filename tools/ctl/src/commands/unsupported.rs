//! RabbitMQ's commands that Warren cannot carry out, with the alternatives.

/// Names separated by spaces, and their alternative.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("exec remote_shell", "It has no Erlang runtime. Use the other commands or the HTTP API."),
    (
        "force_standalone_khepri_boot",
        "To continue with a minority of the nodes after the others are permanently lost, use `warren recover`.",
    ),
    (
        "rename_cluster_node update_cluster_nodes",
        "Nodes keep their names, and find each other through their seeds. To rename one, add a new node and run \
         `warren node decommission` for the old one.",
    ),
    (
        "encode decode encrypt_conf_value decrypt_conf_value list_ciphers list_hashes",
        "It reads encrypted configuration values, but cannot create or print them. Use $(VARIABLE) or \
         $(<FILE) in rabbitmq.conf.",
    ),
    ("erlang_version hipe_compile", "It has no Erlang runtime. `rabbitmqctl status` shows Warren's version."),
    (
        "erlang_cookie_hash erlang_cookie_sources",
        "It reveals nothing about its cookie. `warren doctor` checks that the nodes accept each other's secret.",
    ),
    (
        "observer runtime_thread_stats maybe_stuck",
        "It has no Erlang processes. Use the metrics, `list_unresponsive_queues` and `warren doctor`.",
    ),
    ("force_gc", "It has no garbage collector, and frees memory as soon as it is unused."),
    (
        "force_checkpoint reclaim_quorum_memory",
        "Each queue writes checkpoints and releases its log automatically; see the option replication.checkpoint.",
    ),
    ("command_line_arguments", "It has no Erlang runtime. `environment` and `os_env` show the node's settings."),
    ("schema_info", "It has no Mnesia tables. Use `metadata_store_status` and `export_definitions`."),
    (
        "resolver_info list_network_interfaces",
        "It uses the system's resolver and interfaces. Use `resolve_hostname`, /etc/resolv.conf and `ip address`.",
    ),
    (
        "cipher_suites",
        "It offers only AEAD cipher suites with forward secrecy. Check a listener with `openssl s_client`.",
    ),
    (
        "enable_auth_attempt_source_tracking disable_auth_attempt_source_tracking list_node_auth_attempt_stats \
         reset_node_auth_attempt_metrics",
        "It keeps no table of login attempts. The log has the rejected logins with their addresses.",
    ),
    ("message_size_stats", "It keeps no histogram of sizes. Use `list_queues name messages message_bytes`."),
    (
        "consistent_hash_exchange_ring_state",
        "It computes the destination from the bindings, and stores no ring. `list_bindings` shows the weights.",
    ),
    (
        "add_signing_key add_uaa_key",
        "Set auth_oauth2.signing_keys in the configuration, or use auth_oauth2.jwks_uri for keys that change.",
    ),
    ("decommission_mqtt_node", "MQTT has no membership of its own. Use `forget_cluster_node`."),
    ("grow_to_count", "Use `grow` for each node, or set the number of replicas with a policy."),
    ("set_stream_retention_policy", "Use `set_policy` with max-age or max-length-bytes."),
];

pub(super) fn alternative(name: &str) -> Option<&'static str> {
    ALTERNATIVES.iter().find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, text)| *text)
}

#[cfg(test)]
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ALTERNATIVES.iter().flat_map(|(names, _)| names.split(' '))
}
