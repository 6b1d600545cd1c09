//! Nodes survive resource exhaustion.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use warren_tests::processes::{Cluster, Node, eventually};

use crate::restarting::fill;

fn with_file_limit(cluster: &Cluster, files: usize) -> Command {
    let server = cluster.server(Node(1));
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {files} && exec \"$0\" \"$@\"")]);
    limited.arg(server.get_program()).args(server.get_args());
    limited
}

/// Clients cannot use up the file descriptors that the store and peer connections need. New clients are served once
/// descriptors are free.
#[test]
fn clients_cannot_exhaust_file_descriptors() {
    let cluster = Cluster::start_with(1, &["--set", "amqp.handshake-timeout=2s"]);
    assert!(cluster.down());
    let mut running = with_file_limit(&cluster, 256).spawn().unwrap();
    eventually("serving", || cluster.get(Node(1), "/health"));
    let metric = |name: &str| {
        let metrics = cluster.get(Node(1), "/metrics")?;
        let found = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        found.ok_or_else(|| format!("no {name}"))
    };
    assert_eq!(metric("warren_process_open_files_limit "), Ok(256));
    let open_files_in = |range: std::ops::Range<u64>| {
        let open = metric("warren_process_open_files ")?;
        if range.contains(&open) { Ok(open) } else { Err(format!("{open} are open")) }
    };
    let address = cluster.setting(Node(1), "amqp", "listen");
    let clients: Vec<TcpStream> = (0..400).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let peak = eventually("connection limit reached", || open_files_in(140..u64::MAX));
    assert!(peak < 224, "{peak} are open");
    assert_eq!(running.try_wait().unwrap(), None);
    eventually("idle connections closed", || open_files_in(0..100));
    fill(&cluster, Node(1), "100");
    drop(clients);
    assert!(cluster.down());
    assert!(running.wait().unwrap().success());
}

/// With this few files, the node cannot open its listeners and restarts itself once per second.
#[test]
fn a_node_that_restarts_itself_obeys_sigterm() {
    let cluster = Cluster::start(1);
    assert!(cluster.down());
    let mut running = with_file_limit(&cluster, 12).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(running.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.any(|line| line.contains("restarting the node")));
    kill_process(Pid::from_child(&running), Signal::TERM).unwrap();
    // A slow test may signal after the next start has begun.
    let restarts = log.filter(|line| line.contains("restarting the node")).take(3).count();
    running.kill().unwrap();
    running.wait().unwrap();
    assert!(restarts < 3);
}
