//! Peer discovery, the cookie and the data directory.

use super::super::storage::prepare;
use super::*;
use crate::data_directory::StorageError;

pub(super) const COOKIE: &str = "5f0c7e1ab94d2386c1e0b7a9d4f3682e";
const CLASSIC: &str = "cluster_formation.classic_config.nodes";

fn node(name: &str, text: &str) -> Config {
    load(&[("rabbitmq.conf", text)], &[("RABBITMQ_NODENAME", name), ("RABBITMQ_ERLANG_COOKIE", COOKIE)]).config
}

#[test]
fn all_nodes_of_a_classic_list_agree_on_the_seeds_and_need_a_majority() {
    for (name, text, own) in [
        ("x@b", format!("{CLASSIC}.1 = y@b\n{CLASSIC}.2 = x@b\n{CLASSIC}.3 = x@a.lan\ncluster_name = 1"), "b:7200"),
        ("y@b", format!("{CLASSIC}.1 = x@a.lan\n{CLASSIC}.2 = x@b\ncluster_name = 2"), "b:7201"),
        ("x@a", format!("{CLASSIC}.1 = x@b\n{CLASSIC}.2 = y@b\n{CLASSIC}.3 = x@a.lan"), "a.lan:7200"),
    ] {
        let Config { cluster, membership, .. } = node(name, &text);
        assert_eq!(cluster.seeds, ["a.lan:7200", "b:7200", "b:7201"]);
        assert_eq!((&*cluster.name, cluster.size(), &*membership.advertised()), ("warren", 2, own));
    }
    assert!(conf_error(&format!("{CLASSIC}.1 = host")).contains("expected a node name such as rabbit@host"));
}

#[test]
fn only_a_list_without_other_nodes_needs_no_cookie() {
    let own = ("RABBITMQ_NODENAME", "rabbit@mq");
    let list = |nodes: &[&str]| {
        let lines: Vec<String> = (1..).zip(nodes).map(|(nth, node)| format!("{CLASSIC}.{nth} = {node}")).collect();
        lines.join("\n")
    };
    for nodes in [&["rabbit@mq"][..], &["rabbit@mq.lan"], &["rabbit@localhost"], &["rabbit@MQ", "rabbit@127.0.0.1"]] {
        let config = load(&[("rabbitmq.conf", &list(nodes))], &[own]).config;
        assert!(config.cluster.seeds.is_empty() && !config.is_reachable(), "{nodes:?}");
        assert_eq!(config.stream.advertised_host.as_deref(), Some("mq"), "{nodes:?}");
    }
    for text in [
        list(&["hare@localhost"]),
        list(&["rabbit@mq", "rabbit@other"]),
        list(&["rabbit@mq.east", "rabbit@mq.west"]),
        list(&["rabbit@mq"]) + "\ncluster_formation.target_cluster_size_hint = 3",
    ] {
        assert!(error(&[("rabbitmq.conf", &text)], &[own]).contains("a cluster needs a shared secret"), "{text}");
    }
    // Other nodes may have the same list, and so join this one.
    assert_eq!(node(own.1, &list(&["rabbit@mq"])).cluster.seeds, ["mq:7200"]);
}

#[test]
fn the_control_port_needs_a_secret_and_follows_erlangs_port() {
    let cookie = ("RABBITMQ_ERLANG_COOKIE", COOKIE);
    let listen = |variables: &[(&str, &str)]| load(&[], variables).config.control.listen;
    assert_eq!(listen(&[]), None);
    assert_eq!(listen(&[cookie, ("WARREN_CLUSTER__ADMIT_WITHOUT_SECRET", "true")]), None);
    assert_eq!(listen(&[cookie, ("WARREN_MEMBERSHIP__LISTEN", "127.0.0.1:0")]), "127.0.0.1:25672".parse().ok());
    for (variable, port) in [(("RABBITMQ_DIST_PORT", "4000"), 4000), (("RABBITMQ_NODE_PORT", "5800"), 25800)] {
        assert_eq!(listen(&[cookie, variable]).map(|address| address.port()), Some(port));
    }
    assert!(error(&[], &[("WARREN_CONTROL__LISTEN", "[::]:25672")]).contains("a cluster secret"));
}

#[test]
fn dns_and_kubernetes_discovery_name_seeds() {
    let backend = |name: &str, rest: &str| format!("cluster_formation.peer_discovery_backend = {name}\n{rest}");
    let dns = backend("rabbit_peer_discovery_dns", "cluster_formation.dns.hostname = all");
    assert_eq!(node("r@a", &dns).cluster.seeds, ["all:7200"]);
    assert_eq!(node("r@mq-2.mq.ns", &backend("k8s", "")).cluster.seeds, ["mq-0.mq.ns:7200", "mq.ns:7200"]);
    let hinted =
        backend("k8s", "cluster_formation.target_cluster_size_hint = 3\ncluster_formation.k8s.hostname_suffix = .s");
    let cluster = node("r@mq-2", &hinted).cluster;
    assert_eq!((cluster.size(), cluster.seeds.join(" ")), (2, "mq-0.s:7200 mq-1.s:7200 mq-2.s:7200".to_owned()));
    assert!(conf_error(&backend("consul", "")).ends_with("or set WARREN_CLUSTER__SEEDS"));
}

#[test]
fn a_weak_cookie_never_becomes_the_secret_silently() {
    let text = format!("{CLASSIC}.1 = rabbit@a");
    let files = [("rabbitmq.conf", &*text)];
    let weak = ("RABBITMQ_ERLANG_COOKIE", "SWQOKODSQALRPCLNMEQG");
    assert_eq!(load(&[], &[weak]).config.cluster.secret, None);
    assert!(error(&files, &[]).contains("a cluster needs a shared secret"));
    for cookie in [weak.1, &"ab".repeat(30)] {
        let found = error(&files, &[(weak.0, cookie)]);
        assert!(found.contains("WARREN_CLUSTER__ALLOW_WEAK_SECRET=true") && !found.contains(cookie), "{found}");
    }
    let allowed = load(&files, &[weak, ("WARREN_CLUSTER__ALLOW_WEAK_SECRET", "true")]);
    assert!(warnings(&allowed)[0].contains("weak cookie") && allowed.config.cluster.secret == Some(weak.1.into()));
    assert_eq!(load(&files, &[weak, ("WARREN_CLUSTER__SECRET_FILE", "/a")]).config.cluster.secret, None);

    let strong = load(&[files[0], (".erlang.cookie", COOKIE)], &[("HOME", "ROOT/etc/rabbitmq")]);
    assert_eq!(strong.config.cluster.secret, Some(COOKIE.into()));
    assert!(
        strong.notes.contains(&Note::Info("using the Erlang cookie (.erlang.cookie:1:1) as the cluster secret".into()))
    );
}

#[test]
fn a_single_node_opens_its_peer_ports_only_with_a_secret() {
    let name = ("RABBITMQ_NODENAME", "rabbit@mq");
    let allow = ("WARREN_CLUSTER__ALLOW_WEAK_SECRET", "true");
    let weak = ("RABBITMQ_ERLANG_COOKIE", "cookie");
    let strong = ("RABBITMQ_ERLANG_COOKIE", COOKIE);
    for (variables, is_open) in [
        (vec![name], false),
        (vec![name, weak], false),
        (vec![name, weak, allow], true),
        (vec![name, strong], true),
        (vec![name, strong, ("WARREN_CLUSTER__ADMIT_WITHOUT_SECRET", "true")], false),
    ] {
        let Config { cluster, peer, membership, .. } = load(&[], &variables).config;
        assert_eq!(cluster.joining.obstacle.is_none(), is_open, "{variables:?}");
        assert_eq!([peer.listen, membership.listen].map(|at| at.ip().is_loopback()), [!is_open; 2], "{variables:?}");
        assert_eq!(cluster.name, "rabbit@mq");
    }
}

#[test]
fn a_single_node_finds_its_data_under_a_new_hostname() {
    for fixed in [("RABBITMQ_MNESIA_BASE", "ROOT/base"), ("RABBITMQ_MNESIA_DIR", "ROOT/data")] {
        let root = tempfile::tempdir().unwrap();
        let start = |name| {
            let environment = testing::environment(root.path(), &[], &[fixed, ("RABBITMQ_NODENAME", name)]).unwrap();
            let config = super::super::load(&environment, None, &[]).unwrap().config;
            prepare(&environment, &config).unwrap();
            (config.node.name, config.node.data)
        };
        let first = start("rabbit@previous-container");
        assert_eq!(start("rabbit"), first);
        assert_eq!(start("rabbit@named").0, "rabbit@named");
    }
}

#[test]
fn a_volume_with_rabbitmqs_data_is_refused() {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(root.path().join("var/lib/rabbitmq/mnesia/rabbit@old/msg_stores")).unwrap();
    let start = |variable| {
        let environment = testing::environment(root.path(), &[], &[variable]).unwrap();
        prepare(&environment, &super::super::load(&environment, None, &[]).unwrap().config)
    };
    for name in ["rabbit@old", "rabbit@new"] {
        assert!(matches!(start(("RABBITMQ_NODENAME", name)), Err(StorageError::RabbitMq(_))));
    }
    start(("RABBITMQ_MNESIA_BASE", "ROOT/other")).unwrap();
}
