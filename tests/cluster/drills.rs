//! Drills that are interrupted, by Ctrl-C or by `timeout`, or that cannot finish.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use warren_tests::processes::{Cluster, Node, eventually, program, warren};

/// Starts a drill, and interrupts it once it has printed `marker`.
fn interrupt(args: &[&str], temporary: &Path, marker: &str, signal: Signal) {
    let mut command = Command::new(program());
    command.arg("drill").args(args).env("TMPDIR", temporary).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut drill = command.spawn().unwrap();
    let mut lines = BufReader::new(drill.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(marker)), "{args:?} never printed {marker:?}");
    kill_process(Pid::from_child(&drill), signal).unwrap();
    assert!(!await_exit(&mut drill), "an interrupted drill must fail");
    assert_eq!(lines.last().as_deref(), Some("warren: interrupted"));
}

/// Waits until the drill has ended; returns whether it succeeded.
fn await_exit(drill: &mut Child) -> bool {
    eventually("drill exited", || drill.try_wait().unwrap().ok_or_else(|| "still running".to_owned())).success()
}

#[test]
fn an_interrupted_drill_leaves_no_files_or_processes() {
    let temporary = tempfile::tempdir().unwrap();
    interrupt(&["kill-leader", "--before", "10m"], temporary.path(), "is led by", Signal::TERM);
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
    let directory = temporary.path().to_str().unwrap();
    let command_line =
        |process: std::fs::DirEntry| std::fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
    let left = std::fs::read_dir("/proc").unwrap().map(|process| command_line(process.unwrap()));
    assert_eq!(left.filter(|line| line.contains(directory)).collect::<Vec<_>>(), Vec::<String>::new());
}

#[test]
fn an_interrupted_drill_reverts_its_faults() {
    let cluster = Cluster::start(3);
    let temporary = tempfile::tempdir().unwrap();
    for (drill, marker) in [("freeze-leader", "(SIGSTOP)"), ("kill-two", "kill -9")] {
        let args = [drill, "--before", "1s", "--data", cluster.path()];
        interrupt(&args, temporary.path(), marker, Signal::INT);
        eventually("serving on all nodes", || {
            (1..=3).try_for_each(|node| cluster.json(Node(node), "/health").map(drop))
        });
    }
}

#[test]
fn a_drill_without_a_majority_fails_after_its_own_timeout() {
    let cluster = Cluster::start(3);
    cluster.kill(Node(2));
    cluster.kill(Node(3));
    let output = warren(&["drill", "kill-leader", "--patience", "1s", "--data", cluster.path()]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("timed out after 1 s"), "{error}");
}

/// The remaining node's catalog cannot change, so it still lists all replicas as in sync.
#[test]
fn a_drill_that_loses_the_majority_does_not_report_replicas_in_sync() {
    let cluster = Cluster::start(3);
    let file = format!("{}/drill.toml", cluster.path());
    let steps = "step = [{ do = 'kill', nodes = 'mirrors' }, { do = 'in-sync' }]";
    std::fs::write(&file, format!("name = 'x'\nabout = 'y'\n{steps}")).unwrap();
    let drill = |timeout| {
        warren(&["drill", &file, "--patience", timeout, "--before", "0s", "--rate", "50", "--data", cluster.path()])
    };
    // The timeout also limits the steps before the fault, for which a busy machine can need longer.
    let mut output = drill("3s");
    if !String::from_utf8_lossy(&output.stderr).contains("kill -9") {
        output = drill("20s");
    }
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(log.contains("kill -9") && !log.lines().any(|line| line == "all replicas are in sync"), "{log}");
    assert!(!output.status.success(), "{log}");
    for node in [1, 2, 3].map(Node) {
        let pid = cluster.pid(node).unwrap().as_raw_nonzero();
        assert!(
            std::fs::exists(format!("/proc/{pid}/cwd")).unwrap(),
            "`cluster down` would miss the restarted {node:?}: {log}"
        );
    }
}
