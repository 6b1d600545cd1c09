//! The files and variables, and their precedence.

use super::*;
use crate::{ImportDefinitions, Level, Mechanism, Period, Share, Size};

#[test]
fn later_sources_override_earlier_ones() {
    let sources = [
        ("rabbitmq.conf", "channel_max = 1"),
        ("conf.d/10-a.conf", "channel_max = 2"),
        ("conf.d/9-b.conf", "include ../more/*.conf"),
        ("advanced.config", "[{rabbit, [{channel_max, 4}]}]."),
    ];
    let others = [("more/c.conf", "channel_max = 3"), ("conf.d/z.conf.bak", "channel_max = 9")];
    for count in 1..=sources.len() {
        let config = load(&[&sources[..count], &others].concat(), &[]).config;
        assert_eq!(usize::from(config.amqp.channel_max), count);
    }
    let arguments = ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "+S 2:2 -rabbit loopback_users [ ] channel_max 5");
    let config = load(&sources, &[arguments]).config;
    assert_eq!((config.amqp.channel_max, config.users.loopback_only.len()), (5, 0));
    assert_eq!(load(&sources, &[arguments, ("WARREN_AMQP__CHANNEL_MAX", "6")]).config.amqp.channel_max, 6);
    assert!(conf_error("include rabbitmq.conf").ends_with("the files include each other"));
}

#[test]
fn variables_override_the_default_user_but_not_listeners() {
    let variables = [("RABBITMQ_DEFAULT_USER", "b"), ("RABBITMQ_DEFAULT_PASS", ""), ("RABBITMQ_NODE_PORT", "1")];
    let text = "default_user = a\ndefault_pass = p\nlisteners.tcp.default = 2";
    let Config { users, amqp, .. } = load(&[("rabbitmq.conf", text)], &variables).config;
    assert_eq!((&*users.default_user, users.default_password.expose(), amqp.listen.port()), ("b", "p", 2));
    assert_eq!(load(&[], &variables).config.amqp.listen.port(), 1);
    let found = error(&[], &[("RABBITMQ_SSL_VERIFY", "verify_peer")]);
    assert!(found.starts_with("environment variable RABBITMQ_SSL_VERIFY: "), "{found}");
    assert_eq!(warnings(&load(&[], &[("RABBITMQ_PORT", "tcp://10.0.0.1:5672")])), [""; 0]);
}

#[test]
fn the_main_file_is_found_with_or_without_its_extension() {
    let files = [("a.conf", "channel_max = 1"), ("b.config", "[{rabbit, [{channel_max, 2}]}]."), ("b.conf", "x")];
    for (name, expected) in [("a.conf", 1), ("a", 1), ("b.config", 2), ("b", 2)] {
        let loaded = load(&files, &[("RABBITMQ_CONFIG_FILE", &format!("ROOT/etc/rabbitmq/{name}"))]);
        assert_eq!((loaded.config.amqp.channel_max, warnings(&loaded).len()), (expected, usize::from(name == "b")));
    }
    assert!(warnings(&load(&[], &[("RABBITMQ_CONFIG_FILE", "ROOT/c")]))[0].contains("there is no file"));
}

const CONF: &str = "
    listeners.tcp.1 = 127.0.0.1:1
    listeners.tcp.2 = ::1:1
    loopback_users = none
    default_user = u
    default_pass = p
    default_vhost = v
    default_user_tags.monitoring = true
    default_permissions.configure = ^c
    default_permissions.write = ^w
    default_permissions.read = ^r
    default_queue_type = quorum
    auth_mechanisms.1 = AMQPLAIN
    auth_mechanisms.2 = ANONYMOUS
    anonymous_login_user = nobody
    heartbeat = 5
    frame_max = 8KB
    consumer_timeout = 90000
    vm_memory_high_watermark.absolute = 2GiB
    disk_free_limit.relative = 1.5
    log.console = true
    log.console.level = warning
    log.file = /log/a
    log.connection.level = error
    cluster_name = shop
    cluster_formation.classic_config.nodes.1 = rabbit@b
    management.listener.port = 3
    management.load_definitions = /d.json
    prometheus.tcp.port = 4
    prometheus.return_per_object_metrics = true";

const TERMS: &str = r#"[
    {rabbit, [
        {tcp_listeners, [{"127.0.0.1", 1}, {{0,0,0,0,0,0,0,1}, 1}]}, {loopback_users, []},
        {default_user, <<"u">>}, {default_pass, <<"p">>}, {default_vhost, <<"v">>}, {default_user_tags, [monitoring]},
        {default_permissions, [<<"^c">>, <<"^w">>, <<"^r">>]}, {default_queue_type, quorum},
        {auth_mechanisms, ['AMQPLAIN', 'ANONYMOUS']}, {anonymous_login_user, <<"nobody">>},
        {heartbeat, 5}, {frame_max, 8192}, {consumer_timeout, 90000},
        {vm_memory_high_watermark, {absolute, "2GiB"}}, {disk_free_limit, {mem_relative, 1.5}},
        {log, [{console, [{enabled, true}, {level, warning}]}, {file, [{file, "/log/a"}]},
               {categories, [{connection, [{level, error}]}]}]},
        {cluster_name, <<"shop">>}, {cluster_nodes, {['rabbit@b'], disc}}, {tcp_listen_options, [binary, {nodelay, true}]}]},
    {rabbitmq_management, [{listener, [{port, 3}]}, {load_definitions, "/d.json"}]},
    {rabbitmq_prometheus, [{tcp_config, [{port, 4}]}, {return_per_object_metrics, true}]},
    {kernel, [{net_ticktime, 5}]}
]."#;

const VARIABLES: [(&str, &str); 3] = [
    ("RABBITMQ_NODENAME", "rabbit@a"),
    ("RABBITMQ_MNESIA_BASE", "/nonexistent"),
    ("RABBITMQ_ERLANG_COOKIE", cluster::COOKIE),
];

#[test]
fn both_formats_set_the_same_options() {
    let loaded = load(&[("rabbitmq.config", TERMS)], &VARIABLES);
    assert_eq!(warnings(&loaded), [""; 0]);
    assert_eq!(load(&[("rabbitmq.conf", CONF)], &VARIABLES).config, loaded.config);

    let Config { amqp, users, alarms, log, cluster, http, .. } = &loaded.config;
    assert_eq!(format!("{:?}", loaded.config.amqp_addresses()), "[[127.0.0.1:1, [::1]:1], []]");
    let names = [&users.default_user, &users.default_vhost, &users.default_tags.join(","), &users.anonymous_user];
    assert_eq!(names, ["u", "v", "monitoring", "nobody"]);
    assert_eq!([&users.default_configure, &users.default_write, &users.default_read], ["^c", "^w", "^r"]);
    assert_eq!(amqp.mechanisms, [Mechanism::AmqPlain, Mechanism::Anonymous]);
    assert_eq!((amqp.heartbeat, amqp.consumer_timeout), (Period::secs(5), Period::secs(90)));
    assert_eq!((alarms.memory_high_watermark, alarms.min_disk_free(Some(10))), (Share::Size(Size::mib(2048)), 15));
    assert_eq!((log.level, log.file_level), (Level::Warn, Some(Level::Info)));
    assert_eq!(log.modules["warren_amqp_server::connection"], Level::Error);
    assert_eq!(cluster.import_definitions, ImportDefinitions::EveryStart);
    assert_eq!((http.listen.port(), http.metrics_listen.unwrap().port(), http.per_object_metrics), (3, 4, true));
}

#[test]
fn a_term_replaces_all_keys_below_it() {
    let files = [
        ("rabbitmq.conf", "loopback_users.guest = false\nlisteners.tcp.a = 1\nlisteners.tcp.b = 2"),
        ("advanced.config", r#"[{rabbit, [{loopback_users, [<<"a">>]}, {tcp_listeners, [3]}]}]."#),
    ];
    let Config { users, amqp, .. } = load(&files, &[]).config;
    assert_eq!((users.loopback_only, amqp.listen.port(), amqp.also_listen), (vec!["a".to_owned()], 3, vec![]));
}

#[test]
fn the_converted_file_yields_the_same_configuration() {
    for (text, variables) in [(CONF, &VARIABLES[..]), ("", &[]), ("listeners.tcp = none\ndefault_pass = 007", &[])] {
        let mut config = load(&[("rabbitmq.conf", text)], variables).config;
        // This part is derived for `join_cluster`, and has no options.
        config.cluster.joining = crate::Joining::default();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), config.to_minimal_toml().unwrap()).unwrap();
        assert_eq!(crate::load(Some(file.path()), [], &[]).unwrap(), config);
    }
}

#[test]
fn missing_plugins_are_reported() {
    let file = "%% note\n[rabbitmq_management,\n rabbitmq_sharding, 'my_plugin'].";
    let loaded = load(&[("enabled_plugins", file)], &[]);
    assert_eq!(loaded.plugins, ["rabbitmq_management"]);
    assert_eq!(
        warnings(&loaded)[0],
        "enabled_plugins:3:2: rabbitmq_sharding: not started: Warren does not support sharding policies"
    );
    assert!(warnings(&loaded)[1].contains("my_plugin: not started"));
    assert!(error(&[("enabled_plugins", "[rabbitmq_trust_store].")], &[]).ends_with("remove the plugin"));
    let loaded = load(&[("enabled_plugins", file)], &[("RABBITMQ_ENABLED_PLUGINS", "rabbitmq_prometheus")]);
    assert_eq!(loaded.config.http.metrics_listen.unwrap().port(), 15692);
}
