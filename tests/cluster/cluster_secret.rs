//! Authentication of nodes by the cluster secret, and witness nodes.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use warren_tests::processes::{Cluster, Node, await_file, program, warren};

use crate::restarting::{fill, queue_name};

/// A node outside the fixture, which is killed on drop.
struct JoiningNode(Child);

impl Drop for JoiningNode {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl JoiningNode {
    /// Starts a node that tries to join the cluster.
    fn start(cluster: &Cluster, directory: &Path, secret: Option<&Path>) -> Self {
        let seed = cluster.setting(Node(1), "membership", "listen");
        let cluster_name = cluster.setting(Node(1), "cluster", "name");
        let mut settings = vec![
            "node.name=stranger".to_owned(),
            format!("node.data={}", directory.join("data").display()),
            format!("cluster.name={cluster_name}"),
            format!("cluster.seeds=[\"{seed}\"]"),
        ];
        settings.extend(["amqp", "http", "peer", "membership"].map(|at| format!("{at}.listen=127.0.0.1:0")));
        settings.extend(secret.map(|file| format!("cluster.secret-file={}", file.display())));
        let mut command = Command::new(program());
        command.arg("server").args(settings.iter().flat_map(|setting| ["--set", setting]));
        let log = File::create(directory.join("log")).unwrap();
        Self(command.stdin(Stdio::null()).stderr(log).spawn().unwrap())
    }
}

#[test]
fn a_node_without_the_secret_is_rejected_and_both_sides_log_it() {
    let cluster = Cluster::start(3);
    let other = tempfile::tempdir().unwrap();
    let secret = other.path().join("secret");
    fs::write(&secret, warren(&["secret"]).stdout).unwrap();
    for (secret, ours, theirs) in [
        (Some(&*secret), "the peer has a different cluster secret", "the peer rejects this node's secret"),
        (None, "the peer has no cluster secret", "the peer requires a cluster secret"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let _rejected = JoiningNode::start(&cluster, directory.path(), secret);
        cluster.await_log(Node(1), ours);
        await_file(&directory.path().join("log"), theirs);
    }
    let view = cluster.await_alive(Node(2), 3);
    assert_eq!(view["nodes"].as_array().unwrap().len(), 3, "{view}");

    // The same node joins with the cluster's own secret.
    let directory = tempfile::tempdir().unwrap();
    let _accepted = JoiningNode::start(&cluster, directory.path(), Some(&Path::new(cluster.path()).join("secret")));
    cluster.await_alive(Node(2), 4);
}

/// Edits a node's configuration, and restarts the node.
fn reconfigure(cluster: &mut Cluster, node: Node, from: &str, to: &str) {
    cluster.kill(node);
    let file = cluster.node_path(node).join("config.toml");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(file, text.replace(from, to)).unwrap();
    cluster.restart(node);
}

#[test]
fn a_running_cluster_gets_a_secret_node_by_node() {
    let mut cluster = Cluster::start(3);
    let required = "secret-file = \"../secret\"\n";
    let optional = "secret-file = \"../secret\"\nadmit-without-secret = true\n";
    for number in 1..=3 {
        // Release 0.1.0 created clusters without a secret.
        let file = cluster.node_path(Node(number)).join("config.toml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, text.replace(required, "")).unwrap();
    }
    assert!(cluster.down());
    cluster.up(&[]);
    fill(&cluster, Node(1), "100");
    let name = queue_name(&cluster, Node(1));
    let anchor = "seeds = ";
    for (from, to) in [(anchor.to_owned(), format!("{optional}{anchor}")), (optional.to_owned(), required.to_owned())] {
        for number in 1..=3 {
            reconfigure(&mut cluster, Node(number), &from, &to);
            let queue = cluster.await_in_sync(Node(number % 3 + 1), &name, 3);
            assert_eq!(queue["ready"], 100, "{queue}");
        }
    }
}

/// Two data nodes and a witness tolerate the loss of a data node.
#[test]
fn a_witness_lets_two_data_nodes_fail_over() {
    let text = "[[policy]]\nname = \"two\"\npattern = \"\"\nmode = \"mirror\"\n[policy.mirror]\nreplicas = \"all\"\n\
                min-in-sync = 1\n";
    let cluster = Cluster::start_with_policies(2, text);
    cluster.await_policy(Node(1), "two");
    cluster.up(&["--nodes", "3", "--amqp-port", "0", "--http-port", "0", "--set", "node.votes-only=true"]);
    cluster.await_alive(Node(1), 3);
    fill(&cluster, Node(1), "500");
    let name = queue_name(&cluster, Node(1));
    let queue = cluster.await_in_sync(Node(3), &name, 2);
    assert!(!queue.to_string().contains("node-3"), "a witness has no replica: {queue}");
    assert!(
        std::net::TcpStream::connect(cluster.setting(Node(3), "amqp", "listen")).is_err(),
        "a witness accepts no clients"
    );
    let refused = cluster.cli(Node(1), &["node", "undrain", "node-3"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is a witness"), "{refused:?}");

    let leader = cluster.named(queue["leader"].as_str().unwrap());
    cluster.kill(leader);
    let other = Node(3 - leader.0);
    let after = cluster.await_in_sync(other, &name, 1);
    assert_eq!(after["ready"], 500, "{after}");
    fill(&cluster, other, "10");
}
