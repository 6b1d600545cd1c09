use super::super::testing::{environment, error, load};
use super::super::{Note, storage};
use crate::{ClientCertificates, Share};

const ADMINISTRATOR: [(&str, &str); 2] = [("RABBITMQ_USERNAME", "ops"), ("RABBITMQ_PASSWORD", "a#b")];

/// The administrator and its password, whether it is restricted to loopback, and whether there is a warning.
fn administrator(variables: &[(&str, &str)]) -> (String, bool, bool) {
    let loaded = load(&[("secret", "from a file\n")], variables);
    let users = loaded.config.users;
    let login = format!("{}:{}", users.default_user, users.default_password.expose());
    let warns = loaded.notes.iter().any(|note| matches!(note, Note::Warning(_)));
    (login, users.loopback_only.contains(&users.default_user), warns)
}

#[test]
fn the_administrator_never_becomes_guest_silently() {
    let access = |value| ("RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS", value);
    let own = [("RABBITMQ_DEFAULT_USER", "own"), ("RABBITMQ_DEFAULT_PASS", "p")];
    for (variables, login, is_local, warns) in [
        (ADMINISTRATOR.to_vec(), "ops:a#b", false, false),
        ([&ADMINISTRATOR[..], &[access("false")]].concat(), "ops:a#b", true, false),
        ([ADMINISTRATOR, own].concat(), "own:p", false, true),
        (vec![("RABBITMQ_PASSWORD_FILE", "ROOT/etc/rabbitmq/secret")], "user:from a file", false, false),
        (vec![("RABBITMQ_SECURE_PASSWORD", "yes")], "user:bitnami", true, true),
        (vec![access("true")], "user:bitnami", false, true),
        (vec![("RABBITMQ_PASSWORD", "guest")], "guest:guest", true, false),
        (vec![("RABBITMQ_VHOST", "shop")], "guest:guest", true, true),
    ] {
        assert_eq!(administrator(&variables), (login.to_owned(), is_local, warns), "{variables:?}");
    }
}

#[test]
fn variables_that_cannot_be_honoured_are_refused_by_name() {
    for (name, value) in [
        ("RABBITMQ_PASSWORD_FILE", "ROOT/missing"),
        ("RABBITMQ_ERL_COOKIE_FILE", "ROOT/missing"),
        ("RABBITMQ_HASHED_PASSWORD", "abc"),
        ("RABBITMQ_MANAGEMENT_BIND_IP", "1.2.3"),
        ("RABBITMQ_VM_MEMORY_HIGH_WATERMARK", "half"),
        ("RABBITMQ_SSL_CACERTFILE", "/ca.pem"),
    ] {
        let found = error(&[], &[(name, value)]);
        assert!(found.starts_with(&format!("environment variable {name}: ")), "{found}");
    }
}

#[test]
fn variables_become_options() {
    let variables = [
        ("RABBITMQ_NODE_NAME", "mq@host"),
        ("RABBITMQ_NODE_PORT_NUMBER", "1"),
        ("RABBITMQ_SSL_CERT_FILE", "/c.pem"),
        ("RABBITMQ_SSL_CACERTFILE", "/ca.pem"),
        ("RABBITMQ_MANAGEMENT_SSL_PORT_NUMBER", "2"),
        ("RABBITMQ_PLUGINS", "rabbitmq_management; rabbitmq_mqtt"),
        ("RABBITMQ_VM_MEMORY_HIGH_WATERMARK", "55%"),
        ("RABBITMQ_DISK_FREE_LIMIT", "{mem_relative, 1.5}"),
        ("RABBITMQ_LOAD_DEFINITIONS", "yes"),
        ("RABBITMQ_ENABLE_LDAP", "yes"),
        ("RABBITMQ_LDAP_SERVERS", "a,b"),
        ("RABBITMQ_LDAP_USER_DN_PATTERN", "cn=${username}"),
    ];
    let config = load(&[("../../app/load_definition.json", "{}")], &variables).config;
    let ports = [Some(config.amqp.listen), config.tls.listen, config.http.tls_listen, config.mqtt.listen];
    assert_eq!((&*config.node.name, ports.map(|address| address.unwrap().port())), ("mq@host", [1, 5671, 2, 1883]));
    let clients = [config.tls.client_certificates, config.http.client_certificates];
    assert_eq!(clients, [ClientCertificates::Ignored, ClientCertificates::Required]);
    let alarms = config.alarms;
    assert_eq!((alarms.memory_high_watermark, alarms.disk_free_limit_relative), (Share::Percent(55), Some(1.5)));
    assert!(config.cluster.definitions.unwrap().ends_with("app/load_definition.json"));
    assert_eq!(config.auth_ldap.servers, ["ldap://a:389", "ldap://b:389"]);
}

#[test]
fn mounted_directories_are_used_unless_a_node_has_data_elsewhere() {
    let root = tempfile::tempdir().unwrap();
    let load = |variables: &[(&str, &str)]| {
        let environment = environment(root.path(), &[], variables).unwrap();
        (super::super::load(&environment, None, &[]).unwrap().config, environment)
    };
    let (earlier, environment) = load(&[]);
    let volume = root.path().join("bitnami/rabbitmq");
    ["mnesia", "conf"].into_iter().for_each(|name| std::fs::create_dir_all(volume.join(name)).unwrap());
    std::fs::write(volume.join("conf/rabbitmq.conf"), "heartbeat = 5\nchannel_max = 5").unwrap();
    std::fs::write(volume.join("conf/custom.conf"), "channel_max = 6").unwrap();
    let named = [("RABBITMQ_NODE_NAME", "mq@host")];
    let config = load(&named).0;
    assert_eq!((config.amqp.heartbeat.get().as_secs(), config.amqp.channel_max), (5, 6));
    assert_eq!(config.node.data, volume.join("mnesia/mq@host"));

    storage::prepare(&environment, &earlier).unwrap();
    assert_eq!(load(&named).0.node, earlier.node);
}

#[test]
fn other_users_stay_restricted_to_loopback() {
    let access = |value| ("RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS", value);
    let [name, password] = ADMINISTRATOR;
    for (conf, variables, expected) in [
        ("", vec![name], "guest ops"),
        ("", vec![("RABBITMQ_ERL_COOKIE", "cookie")], "guest user"),
        ("", vec![name, password, access("true")], "guest"),
        ("", vec![name, password, access("false")], "guest ops"),
        ("", vec![name, password, access("maybe")], "guest ops"),
        ("default_user = guest", vec![access("true")], "guest"),
        ("default_user = own\nloopback_users.own = true", vec![name, access("true")], "own"),
        ("loopback_users.guest = false", vec![name], "ops"),
        ("", vec![("RABBITMQ_USERNAME", "guest"), access("true")], ""),
    ] {
        let restricted = load(&[("rabbitmq.conf", conf)], &variables).config.users.loopback_only;
        assert_eq!(restricted.join(" "), expected, "{conf} {variables:?}");
    }
}

#[test]
fn the_restrictions_of_rabbitmqs_own_files_stay() {
    let variables = [("RABBITMQ_MANAGEMENT_BIND_IP", "0.0.0.0"), ("RABBITMQ_MANAGEMENT_PORT_NUMBER", "15672")];
    let mounted = ("../../bitnami/rabbitmq/conf/rabbitmq.conf", "heartbeat = 5");
    for conf in ["management.ssl.certfile = /c.pem", "management.listener.ip = 127.0.0.1"] {
        let http = load(&[("rabbitmq.conf", conf), mounted], &variables).config.http;
        assert_eq!(http.listen.to_string(), "127.0.0.1:15672", "{conf}");
    }
}

#[test]
fn only_a_configured_password_is_reapplied() {
    let update = ("RABBITMQ_UPDATE_PASSWORD", "yes");
    for (other, expected) in
        [(ADMINISTRATOR[0], false), (ADMINISTRATOR[1], true), (("RABBITMQ_DEFAULT_USER", "a"), false)]
    {
        assert_eq!(load(&[], &[update, other]).config.users.update_default_password, expected, "{other:?}");
    }
}

#[test]
fn invalid_variables_that_are_safe_to_ignore_cause_a_warning() {
    for (name, value) in [
        ("RABBITMQ_NODE_TYPE", "disc"),
        ("RABBITMQ_ENABLE_LDAP", "yes"),
        ("RABBITMQ_MANAGEMENT_PORT_NUMBER", "http"),
        ("RABBITMQ_NODE_PORT_NUMBER", "amqp"),
        ("RABBITMQ_VHOSTS", "a:lazy :quorum"),
        ("RABBITMQ_VHOST_FILE", "ROOT/missing"),
        ("RABBITMQ_FORCE_BOOT", "on"),
        ("RABBITMQ_LOAD_DEFINITIONS", "yes"),
        ("RABBITMQ_NODE_DEFAULT_QUEUE_TYPE", "lazy"),
        ("RABBITMQ_DISK_FREE_ABSOLUTE_LIMIT", "1.5GB"),
        ("RABBITMQ_DISK_FREE_RELATIVE_LIMIT", "half"),
    ] {
        let notes = load(&[], &[(name, value)]).notes;
        let start = format!("environment variable {name}: ");
        assert!(notes.iter().any(|note| matches!(note, Note::Warning(text) if text.starts_with(&start))), "{notes:?}");
    }
    assert_eq!(administrator(&[("RABBITMQ_NODE_TYPE", "disc")]).0, "guest:guest");
}

/// Whether a node ignores the conventions, or its error. Its data directory is that of a node from release 0.3.0, of a
/// node that has started with this release, and of a new node.
fn after_an_upgrade(files: &[(&str, &str)], variables: &[(&str, &str)]) -> [Result<bool, String>; 3] {
    [&["node-name"][..], &["node-name", "reads-bitnami"], &[]].map(|existing| {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("var/lib/rabbitmq/mnesia/a@b");
        std::fs::create_dir_all(&data).unwrap();
        existing.iter().for_each(|name| std::fs::write(data.join(name), "a@b").unwrap());
        let variables = [&[("RABBITMQ_NODENAME", "a@b")], variables].concat();
        let loaded = environment(root.path(), files, &variables).and_then(|it| super::super::load(&it, None, &[]));
        let loaded = loaded.map_err(|error| error.to_string())?;
        let ignores =
            loaded.notes.iter().any(|it| matches!(it, Note::Warning(text) if text.starts_with("IGNORING ALL")));
        storage::prepare(&loaded.environment, &loaded.config).unwrap();
        assert_eq!(storage::has_read_bitnami(&loaded.config.node.data), !ignores);
        assert!(!ignores || loaded.config.node.data == data && loaded.config.users.loopback_only == ["guest"]);
        Ok(ignores)
    })
}

#[test]
fn errors_stop_only_nodes_that_are_new_or_have_applied_the_conventions() {
    let joining =
        [("RABBITMQ_NODE_TYPE", "queue-disc"), ("RABBITMQ_CLUSTER_NODE_NAME", "a@c"), ("RABBITMQ_ERL_COOKIE", "x")];
    let mounted = |name, text| after_an_upgrade(&[(&format!("../../bitnami/rabbitmq/conf/{name}"), text)], &[]);
    for results in [
        after_an_upgrade(&[], &[("RABBITMQ_HASHED_PASSWORD", "abc")]),
        after_an_upgrade(&[], &[("RABBITMQ_PASSWORD_FILE", "ROOT/missing")]),
        after_an_upgrade(&[], &[("RABBITMQ_MANAGEMENT_BIND_IP", "1.2.3")]),
        after_an_upgrade(&[], &[("RABBITMQ_SSL_CACERT_FILE", "/ca.pem")]),
        after_an_upgrade(&[], &[("RABBITMQ_PLUGINS", "rabbitmq_trust_store")]),
        after_an_upgrade(&[], &joining),
        mounted("custom.conf", "chanel_max = 1"),
        mounted("rabbitmq-env.conf", "source other"),
    ] {
        assert!(matches!(results, [Ok(true), Err(_), Err(_)]), "{results:?}");
    }
    // Release 0.3.0 refused this variable, and the error in the node's own file has nothing to do with Bitnami.
    for results in [
        after_an_upgrade(&[], &[("RABBITMQ_SSL_VERIFY", "verify_peer")]),
        after_an_upgrade(&[("rabbitmq.conf", "chanel_max = 1")], &ADMINISTRATOR),
    ] {
        assert!(results.iter().all(Result::is_err), "{results:?}");
    }
    assert_eq!(after_an_upgrade(&[], &ADMINISTRATOR), [Ok(false), Ok(false), Ok(false)]);
}

#[test]
fn an_upgraded_node_keeps_its_data_and_its_cluster() {
    let cookie = ("RABBITMQ_ERL_COOKIE", "0123456789abcdefghijklmnopqrstuvwxyz");
    let clustered = [
        ("rabbitmq.conf", "cluster_formation.classic_config.nodes.1 = a@c"),
        ("../../var/lib/rabbitmq/.erlang.cookie", "abcdefghijklmnopqrstuvwxyz0123456789"),
    ];
    for results in [
        after_an_upgrade(&[], &[("RABBITMQ_NODE_TYPE", "queue-disc"), ("RABBITMQ_CLUSTER_NODE_NAME", "a@c"), cookie]),
        after_an_upgrade(&clustered, &[cookie]),
        after_an_upgrade(&[("../../bitnami/rabbitmq/conf/rabbitmq-env.conf", "MNESIA_BASE=ROOT/other")], &[]),
        after_an_upgrade(&[], &[("RABBITMQ_SSL_CERT_FILE", "ROOT/missing")]),
    ] {
        assert_eq!(results, [Ok(true), Ok(false), Ok(false)]);
    }
}
