//! The meaning of single keys.

use super::super::{classes, schema};
use super::*;
use crate::{Console, Share, Size};

/// A key that is neither mapped nor classified would be reported as unknown.
#[test]
fn every_key_of_rabbitmq_is_mapped_or_classified() {
    let keys: Vec<String> = schema::keys().map(|key| key.replace('$', "1")).collect();
    assert!(keys.len() > 1000);
    for key in keys.iter().filter(|key| classes::of_key(key).is_none()) {
        let result = testing::try_load(&[("rabbitmq.conf", &format!("{key} = 1"))], &[]);
        assert!(!result.is_err_and(|error| error.contains("unknown key")), "{key}");
    }
}

#[test]
fn keys_without_an_option_are_ignored_reported_or_refused() {
    let text = "hipe_compile = true\ntracing.username = 1\ntracing.dir = 1\nraft.wal_max_entries = 5\n\
                management.disable_basic_auth = false";
    let loaded = load(&[("rabbitmq.conf", text)], &[]);
    let expected =
        "rabbitmq.conf:3:1: tracing.dir, tracing.username: no effect: trace files are not written; the firehose works";
    assert_eq!(warnings(&loaded), [expected]);
    let Some(Note::Info(ignored)) = loaded.notes.last() else { panic!("{loaded:?}") };
    assert!(ignored.ends_with(": hipe_compile, management.disable_basic_auth, raft.wal_max_entries"), "{ignored}");
    for line in [
        "management.disable_basic_auth = true",
        "credential_validator.min_length = 8",
        "raft.data_dir = /disk",
        "default_users.a.password = b",
        "trust_store.directory = /a",
        "definitions.import_backend = https",
        "raft.wal_max_entrys = 5",
    ] {
        let key = line.split(' ').next().unwrap();
        assert!(conf_error(&format!("\n{line}")).starts_with(&format!("rabbitmq.conf:2:1: {key}: ")), "{line}");
    }
}

#[test]
fn settings_that_describe_another_behaviour_are_reported() {
    for (key, same, other) in
        [("reverse_dns_lookups", "false", "true"), ("deprecated_features.permit.a", "true", "false")]
    {
        let count = |value| warnings(&load(&[("rabbitmq.conf", &format!("{key} = {value}"))], &[])).len();
        assert_eq!([count(same), count(other)], [0, 1], "{key}");
    }
}

#[test]
fn the_larger_group_size_becomes_the_minimum_number_of_replicas() {
    let target = "quorum_queue.continuous_membership_reconciliation.target_group_size = 5\n";
    let enabled = format!("{target}quorum_queue.continuous_membership_reconciliation.enabled = true\n");
    for (text, expected) in [
        (target.to_owned(), None),
        (enabled.clone(), Some(5)),
        (format!("{enabled}quorum_queue.initial_cluster_size = 7"), Some(7)),
        ("quorum_queue.initial_cluster_size = 3".to_owned(), Some(0)),
        (enabled.replace("= 5", "= five") + "quorum_queue.initial_cluster_size = 3", None),
    ] {
        assert_eq!(conf(&text).topology.min_quorum_replicas, expected, "{text}");
    }
}

#[test]
fn later_errors_name_the_users_own_setting() {
    let found = conf_error("\nlisteners.ssl.default = 5671");
    assert!(found.starts_with("rabbitmq.conf:2:1: listeners.ssl.default: ssl_options.certfile "), "{found}");
    let text =
        "listeners.tcp.a = 127.0.0.1:1\nlisteners.tcp.b = 127.0.0.1:12\nload_definitions = /all\ndefault_pass = x";
    let origins = conf(text).origins;
    for (error, source) in [
        ("cannot listen on 127.0.0.1:12: in use", ":2:1: listeners.tcp.b"),
        ("/all/a.json: not JSON", ":3:1: load_definitions"),
    ] {
        let located = origins.locate(error).unwrap();
        assert!(located.ends_with(&format!("rabbitmq.conf{source}: {error}")), "{located}");
    }
    assert_eq!(origins.locate("x is at /allowed and /var/all"), None);
}

#[test]
fn unknown_terms_are_reported_and_unsupported_ones_refused() {
    let loaded = load(&[("advanced.config", "[{rabbit, [\n{hartbeat, 1}]}].")], &[]);
    assert_eq!(warnings(&loaded), ["advanced.config:2:1: hartbeat: no effect: Warren does not know this setting"]);
    for term in [
        "{rabbitmq_shovel, [\n{shovels, [{a, [{queue, q}]}]}]}",
        "{rabbit, [\n{default_user, {encrypted, <<\"a\">>}}]}",
        "{rabbit, [\n{default_permissions, [<<\"a\">>]}]}",
        "{rabbit, [\n{default_user, {a, b}}]}",
        "{rabbit, [\n{default_pass, [$a, $b]}]}",
        "{rabbit, [\n{tcp_listeners, 5}]}",
    ] {
        let found = error(&[("advanced.config", &format!("[{term}]."))], &[]);
        assert!(found.starts_with("advanced.config:2:"), "{found}");
    }
}

#[test]
fn sizes_have_rabbitmqs_units() {
    for (text, bytes) in [("5", 5), ("2GB", 2_000_000_000), ("2G", 2_000_000_000), ("2Gi", 2 << 30), ("1kiB", 1024)] {
        assert_eq!(conf(&format!("disk_free_limit.absolute = {text}")).alarms.disk_free_limit, Size::bytes(bytes));
    }
    for wrong in ["1.5GB", "1,000", "GB", "1XB", "1é", "99999999999PB"] {
        assert!(conf_error(&format!("disk_free_limit.absolute = {wrong}")).contains("invalid value"), "{wrong}");
    }
    assert_eq!(conf("frame_max = 1MB").amqp.frame_max, Size::mib(1));
    for (text, expected) in [
        ("relative = 0.57", Share::Percent(57)),
        ("relative = 0", Share::Size(Size::bytes(0))),
        ("relative = 0.5\ntotal_memory_available_override_value = 2KB", Share::Size(Size::bytes(1000))),
        ("absolute = 7\nvm_memory_high_watermark.relative = 0.5", Share::Size(Size::bytes(7))),
    ] {
        assert_eq!(conf(&format!("vm_memory_high_watermark.{text}")).alarms.memory_high_watermark, expected);
    }
}

#[test]
fn listeners_are_on_all_interfaces_unless_they_are_named() {
    let config = conf("");
    assert!(config.amqp.listen.ip().is_unspecified() && config.http.listen.ip().is_unspecified());
    assert!(!config.is_reachable() && !config.http.public_metrics);
    assert_eq!(config.users.loopback_only, ["guest"]);
    let plain = |text| format!("{:?}", conf(text).amqp_addresses()[0]);
    assert_eq!(plain("listeners.tcp = none\nlisteners.tcp.default = 1"), "[]");
    assert_eq!(
        plain("listeners.tcp.a = 0.0.0.0:1\nlisteners.tcp.b = :::1\nlisteners.tcp.c = 10.0.0.1:2"),
        "[[::]:1, 10.0.0.1:2]"
    );
}

#[test]
fn the_log_goes_to_a_file_unless_the_console_is_enabled() {
    for (text, logs, console, file) in [
        ("", "", Console::Off, Some("/log/a@b.log")),
        ("log.console = true", "", Console::Stdout, None),
        ("log.console = true\nlog.file = c.log", "", Console::Stdout, Some("/log/c.log")),
        ("log.file = false", "", Console::Off, None),
        ("log.file = c.log", "-", Console::Stdout, None),
    ] {
        let text = format!("log.dir = /log\n{text}");
        let log =
            load(&[("rabbitmq.conf", &text)], &[("RABBITMQ_NODENAME", "a@b"), ("RABBITMQ_LOGS", logs)]).config.log;
        assert_eq!((log.console, log.file), (console, file.map(Into::into)), "{text}");
    }
}

#[test]
fn unusable_values_that_are_safe_to_ignore_cause_a_warning() {
    for line in [
        "management.path_prefix = /api",
        "management.login_session_timeout = 0",
        "management.csp.policy = é",
        "management.cors.max_age = -1",
        "prometheus.path = /a%b",
        "queue_leader_locator = nearest",
        "vhost_max = 0",
        "log.file.rotation.date = daily",
        "deprecated_features.permit.global_qos = never",
        "message_interceptors.incoming.set_header_timestamp.overwrite = 1",
        "message_interceptors.incoming.other.overwrite = true",
        "cluster_queue_limit = -1",
        "default_limits.vhosts.1.pattern = (",
        "channel_max_per_node = none",
        "quorum_queue.initial_cluster_size = 16",
    ] {
        let loaded = load(&[("rabbitmq.conf", line)], &[]);
        let start = format!("rabbitmq.conf:1:1: {}: ", line.split_once(' ').unwrap().0);
        assert!(warnings(&loaded).iter().any(|text| text.starts_with(&start)), "{line}: {:?}", loaded.notes);
    }
}

#[test]
fn unusual_values_with_a_meaning_are_honoured() {
    let http = conf("prometheus.path = /\nmanagement.path_prefix = \"/mq\"\nnode_tags = none").http;
    assert_eq!((&*http.metrics_path, &*http.path_prefix), ("/", "/mq"));
    let terms = r#"[{rabbit, [{default_consumer_prefetch, {false, 100000}},
        {cluster_tags, [{<<"region">>, <<"eu">>}]}, {node_tags, [{"a.b", "c"}]},
        {default_limits, [{vhosts, [{<<"1">>, [{<<"pattern">>, "^a"}, {<<"max_queues">>, 7}]}]}]}]}]."#;
    let config = load(&[("advanced.config", terms)], &[]).config;
    assert_eq!(config.amqp.default_prefetch, u16::MAX);
    assert_eq!((&*config.cluster.tags["region"], &*config.node.tags["a.b"]), ("eu", "c"));
    let limits = &config.topology.vhost_limits[0];
    assert_eq!((&*limits.pattern, limits.max_queues), ("^a", Some(7)));
}

#[test]
fn features_are_denied_by_keys_and_by_terms() {
    let all = warren_catalog::DeprecatedFeature::ALL;
    let keys = all.map(|feature| format!("deprecated_features.permit.{} = false\n", feature.name())).concat();
    assert_eq!(conf(&keys).topology.denied_features, all);
    assert_eq!(conf(&keys.replace("false", "true")).topology.denied_features, []);
    let terms = "[{rabbit, [{permit_deprecated_features, #{amqp_address_v1 => false, ram_node_type => false}}]}].";
    let loaded = load(&[("advanced.config", terms)], &[]);
    assert_eq!((&loaded.config.topology.denied_features[..], warnings(&loaded).len()), (&all[..1], 0));
}
