//! RabbitMQ's commands that Warren cannot carry out, with the alternatives.

/// Names separated by spaces, and their alternative.
const ALTERNATIVES: [(&str, &str); 10] = [
    ("eval eval_file exec remote_shell", "It has no Erlang runtime. Use the other commands or the HTTP API."),
    (
        "force_boot",
        "A cluster starts when a majority of its nodes runs. If the majority is lost, use `warren recover`.",
    ),
    (
        "change_cluster_node_type rename_cluster_node update_cluster_nodes",
        "All nodes store the metadata on disk, keep their names, and find each other through their seeds.",
    ),
    (
        "add_member delete_member add_replica delete_replica grow shrink",
        "Set the number and placement of replicas in a policy, or use `warren queues rebalance` and `warren node decommission`.",
    ),
    (
        "set_vm_memory_high_watermark set_disk_free_limit set_log_level",
        "Change the setting in the configuration and restart the node.",
    ),
    ("environment report", "Use `warren config show`, `warren doctor` and `rabbitmqctl status`."),
    ("suspend_listeners resume_listeners", "Use `rabbitmq-upgrade drain` and `rabbitmq-upgrade revive`."),
    ("rotate_logs log_tail log_tail_stream log_location", "Read and rotate the log with the system's tools."),
    (
        "encode decode encrypt_conf_value decrypt_conf_value",
        "Keep secrets in files that only the node's user can read.",
    ),
    (
        "erlang_version erlang_cookie_hash observer force_gc runtime_thread_stats",
        "It has no Erlang runtime. Use `rabbitmqctl status` and the metrics.",
    ),
];

pub(super) fn alternative(name: &str) -> Option<&'static str> {
    ALTERNATIVES.into_iter().find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, text)| text)
}

#[cfg(test)]
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ALTERNATIVES.into_iter().flat_map(|(names, _)| names.split(' '))
}
