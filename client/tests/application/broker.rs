//! A broker for a test: one node, started as its users start it, on a free port.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

/// The node. Dropping it stops it and removes its data.
pub(crate) struct Node {
    folder: TempDir,
    /// Where it serves.
    pub(crate) uri: String,
}

impl Node {
    /// With a policy file's text.
    pub(crate) fn start(policies: &str) -> Self {
        let folder = tempfile::Builder::new().prefix("warren-client-").tempdir().unwrap();
        let data = folder.path().to_str().unwrap();
        // Nodes of tests that run at the same time stay apart by this name.
        let name = format!("cluster.name={}", folder.path().file_name().unwrap().to_str().unwrap());
        let up = ["cluster", "up", "--detach", "--nodes", "1", "--amqp-port", "0", "--http-port", "0", "--set", &name];
        let file = folder.path().join("policies.toml");
        std::fs::write(&file, policies).unwrap();
        let output = warren(&[&up[..], &["--data", data, "--policy", file.to_str().unwrap()]].concat());
        let says = String::from_utf8_lossy(&output.stdout);
        let uri = says.split_whitespace().find(|word| word.starts_with("amqp://")).map(str::to_owned);
        let Some(uri) = uri else { panic!("the broker does not start: {output:?}") };
        Self { folder, uri }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // At once: it would wait for clients, which may not run any more.
        warren(&["cluster", "down", "--timeout", "0s", "--data", &self.folder.path().to_string_lossy()]);
        if !std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.path().join("node-1/log")).unwrap();
            assert!(!log.contains("panicked at"), "the node has panicked:\n{log}");
        }
    }
}

fn warren(args: &[&str]) -> Output {
    let program = program();
    let run = Command::new(&program).args(args).stdin(Stdio::null()).output();
    run.unwrap_or_else(|error| panic!("{} does not run: {error}. Build it, or name it in WARREN", program.display()))
}

/// The program that `WARREN` names, or the one that was built beside this test.
fn program() -> PathBuf {
    let built = || std::env::current_exe().ok()?.parent().and_then(Path::parent).map(|folder| folder.join("warren"));
    std::env::var_os("WARREN").map(PathBuf::from).or_else(built).unwrap_or_default()
}
