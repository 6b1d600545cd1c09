//! A cluster of real processes, which `warren cluster up` starts on free ports in a temporary directory. Dropping it
//! stops the nodes and deletes their files, and fails the test if a node has panicked.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use toml_edit::DocumentMut;

/// How long tests wait for something to happen, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// How often conditions are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fails the test on an error.
#[allow(clippy::panic)]
fn or_fail<T, E: Debug>(what: &str, result: Result<T, E>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{what}: {error:?}"),
    }
}

/// The `warren` program: the one that `WARREN` names, or else one that Cargo builds beside this test.
#[must_use]
pub fn program() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    match std::env::var_os("WARREN") {
        Some(program) => program.into(),
        None => BUILT.get_or_init(build_program).clone(),
    }
}

/// Cargo does not build the program of one package for the tests of another.
fn build_program() -> PathBuf {
    let test = or_fail("the test's own path", std::env::current_exe());
    // The test is TARGET/PROFILE/deps/NAME.
    let output = or_fail("the test's profile", test.ancestors().nth(2).ok_or(&test));
    let target = or_fail("the target directory", output.parent().ok_or(&test));
    let directory = output.file_name().unwrap_or_default();
    let profile = if directory == "debug" { "dev".as_ref() } else { directory };
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // This selection has the features of `cargo test --workspace`, after which nothing is left to compile.
    cargo.args(["build", "--quiet", "--workspace", "--bin", "warren", "--test", "reference"]);
    cargo.arg("--profile").arg(profile).arg("--target-dir").arg(target);
    // Cargo sets these for the test. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    let status = or_fail("run Cargo", cargo.status());
    assert!(status.success(), "Cargo could not build `warren`");
    output.join("warren")
}

/// Runs `warren` with these arguments to completion.
#[must_use]
pub fn warren(args: &[&str]) -> Output {
    run(&program(), args)
}

fn run(program: &Path, args: &[&str]) -> Output {
    or_fail(&format!("run {}", program.display()), Command::new(program).args(args).stdin(Stdio::null()).output())
}

/// Calls `poll` until it succeeds, and fails the test after [`TIMEOUT`].
#[allow(clippy::panic)]
pub fn eventually<T>(what: &str, mut poll: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match poll() {
            Ok(found) => return found,
            Err(last) if Instant::now() > deadline => {
                panic!("{what}: timed out after {TIMEOUT:?}; last result: {last}")
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Waits until a file contains this text, and returns its contents.
pub fn await_file(file: &Path, text: &str) -> String {
    eventually(&format!("{text:?} in {}", file.display()), || {
        let contents = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
        if contents.contains(text) { Ok(contents) } else { Err(contents) }
    })
}

/// A running cluster.
pub struct Cluster {
    directory: TempDir,
    program: PathBuf,
    restarted: Vec<Child>,
    /// How long `drop` waits for a graceful shutdown.
    stop_timeout: &'static str,
}

/// A node of the cluster, by its number from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node(pub usize);

impl Cluster {
    /// Starts this many nodes, and waits until they serve.
    #[must_use]
    pub fn start(nodes: usize) -> Self {
        Self::start_with(nodes, &[])
    }

    /// Like [`Self::start`], with further options of `warren cluster up`.
    #[must_use]
    pub fn start_with(nodes: usize, options: &[&str]) -> Self {
        Self::create(program(), nodes, options)
    }

    /// Like [`Self::start`], with the text of a policy file. See also [`Self::await_policy`].
    #[must_use]
    pub fn start_with_policies(nodes: usize, policies: &str) -> Self {
        Self::start_program(program(), nodes, policies)
    }

    /// Like [`Self::start_with_policies`], with a specific `warren` binary.
    #[must_use]
    pub fn start_program(program: PathBuf, nodes: usize, policies: &str) -> Self {
        // `cluster up` copies the file.
        let file = or_fail("create the policy file", tempfile::Builder::new().suffix(".toml").tempfile());
        or_fail("write the policy file", std::fs::write(&file, policies));
        Self::create(program, nodes, &["--policy", &file.path().to_string_lossy()])
    }

    fn create(program: PathBuf, nodes: usize, options: &[&str]) -> Self {
        let directory = or_fail("create a directory", tempfile::Builder::new().prefix("warren-test-").tempdir());
        let cluster = Self { directory, program, restarted: Vec::new(), stop_timeout: "20s" };
        let nodes = nodes.to_string();
        // Tests run at the same time, and a node may get a port that a node of another test had.
        // Only their names keep such clusters apart.
        let name = cluster.directory.path().file_name().map(|name| name.to_string_lossy());
        let name = format!("cluster.name={}", name.unwrap_or_default());
        let mut all = vec!["--nodes", &nodes, "--amqp-port", "0", "--http-port", "0", "--set", &name];
        all.extend(options);
        cluster.up(&all);
        cluster
    }

    /// Skips the graceful shutdown, which would wait for async clients whose runtime `drop` is blocking.
    #[must_use]
    pub fn kill_on_drop(mut self) -> Self {
        self.stop_timeout = "0s";
        self
    }

    /// Keeps the cluster's directory after `drop`.
    pub fn keep_files(&mut self) {
        self.directory.disable_cleanup(true);
    }

    /// Runs `warren cluster up` with these options on this cluster's directory.
    pub fn up(&self, options: &[&str]) {
        let mut args = vec!["cluster", "up", "--detach", "--data", self.path()];
        args.extend(options);
        let output = run(&self.program, &args);
        assert!(output.status.success(), "{args:?}: {output:?}");
    }

    /// Stops all running nodes; true if none had to be killed.
    pub fn down(&self) -> bool {
        run(&self.program, &["cluster", "down", "--data", self.path()]).status.success()
    }

    /// The cluster's directory.
    #[must_use]
    pub fn path(&self) -> &str {
        self.directory.path().to_str().unwrap_or_default()
    }

    /// A node's directory.
    #[must_use]
    pub fn node_path(&self, node: Node) -> PathBuf {
        self.directory.path().join(format!("node-{}", node.0))
    }

    /// The value of `section.key` in a node's configuration.
    #[must_use]
    pub fn setting(&self, node: Node, section: &str, key: &str) -> String {
        let path = self.node_path(node).join("config.toml");
        let text = or_fail("read the configuration", std::fs::read_to_string(path));
        let file: DocumentMut = or_fail("parse the configuration", text.parse());
        file.get(section).and_then(|table| table.get(key)?.as_str()).unwrap_or_default().to_owned()
    }

    /// The URI for clients of a node.
    #[must_use]
    pub fn amqp(&self, node: Node) -> String {
        format!("amqp://guest:guest@{}", self.setting(node, "amqp", "listen"))
    }

    /// The AMQP URIs of all nodes, separated by commas.
    #[must_use]
    pub fn uris(&self) -> String {
        let nodes = (1..).map(Node).take_while(|node| self.node_path(*node).exists());
        nodes.map(|node| self.amqp(node)).collect::<Vec<_>>().join(",")
    }

    /// The URL of a node's HTTP API.
    #[must_use]
    pub fn http(&self, node: Node) -> String {
        format!("http://{}", self.setting(node, "http", "listen"))
    }

    /// The process of a node, according to its pid file.
    #[must_use]
    pub fn pid(&self, node: Node) -> Option<Pid> {
        let text = std::fs::read_to_string(self.node_path(node).join("pid")).ok()?;
        Pid::from_raw(text.trim().parse().ok()?)
    }

    /// Kills a node with `kill -9`, and waits until its ports and files are free.
    pub fn kill(&self, node: Node) {
        let pid = self.pid(node);
        assert!(pid.is_some(), "{node:?} is not running");
        if let Some(pid) = pid {
            let status = || std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()));
            assert!(status().is_ok_and(|status| !status.contains("(zombie)")), "{node:?} has already exited");
            or_fail("kill the node", kill_process(pid, Signal::KILL));
            eventually("node exited", || match status() {
                Ok(status) if !status.contains("(zombie)") || !status.contains("Threads:\t1\n") => Err(status),
                _ => Ok(()),
            });
        }
    }

    /// Starts a stopped node as an operator does, and waits until it serves.
    pub fn restart(&mut self, node: Node) {
        let child = or_fail("run the node", self.server(node).spawn());
        self.restarted.push(child);
        eventually("serving", || self.get(node, "/health"));
    }

    /// The `warren server` command for a node.
    #[must_use]
    pub fn server(&self, node: Node) -> Command {
        let path = self.node_path(node);
        let log = || or_fail("open the log", std::fs::File::options().append(true).open(path.join("log")));
        let mut command = Command::new(&self.program);
        command.args(["server", "--config"]).arg(path.join("config.toml"));
        command.stdin(Stdio::null()).stdout(log()).stderr(log());
        command
    }

    /// Runs `warren` with these arguments against this node.
    #[must_use]
    pub fn cli(&self, node: Node, args: &[&str]) -> Output {
        let url = self.http(node);
        let mut all = args.to_vec();
        all.extend(["--node", &url]);
        run(&self.program, &all)
    }

    /// Runs `warren bench` against this node, with options that are separated by spaces.
    #[must_use]
    pub fn bench(&self, node: Node, options: &str) -> Output {
        let uri = self.amqp(node);
        let mut args = vec!["bench", "--uri", &uri];
        args.extend(options.split(' '));
        run(&self.program, &args)
    }

    /// Sends a `GET` request as `guest`.
    ///
    /// # Errors
    /// The error, or the response if its status is not 2xx.
    pub fn get(&self, node: Node, path: &str) -> Result<String, String> {
        self.request(node, "GET", path, "")
    }

    /// Sends a request with a JSON body as `guest`.
    ///
    /// # Errors
    /// The error, or the response if its status is not 2xx.
    pub fn request(&self, node: Node, method: &str, path: &str, body: &str) -> Result<String, String> {
        let agent =
            ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(TIMEOUT)).build().new_agent();
        let authorization = format!("Basic {}", STANDARD.encode("guest:guest"));
        let request = ureq::http::Request::builder().method(method).uri(format!("{}{path}", self.http(node)));
        let request = request.header("authorization", authorization).header("content-type", "application/json");
        let response = match body {
            "" => agent.run(or_fail("build a request", request.body(()))),
            body => agent.run(or_fail("build a request", request.body(body))),
        };
        let mut response = response.map_err(|error| error.to_string())?;
        let text = response.body_mut().read_to_string().map_err(|error| error.to_string())?;
        if response.status().is_success() { Ok(text) } else { Err(format!("{}: {text}", response.status())) }
    }

    /// Sends a `GET` request for JSON as `guest`.
    ///
    /// # Errors
    /// The error, or the response if its status is not 2xx.
    pub fn json(&self, node: Node, path: &str) -> Result<Value, String> {
        serde_json::from_str(&self.get(node, path)?).map_err(|error| error.to_string())
    }

    /// A queue, as a node reports it.
    ///
    /// # Errors
    /// The error, or that there is no such queue.
    pub fn queue(&self, node: Node, name: &str) -> Result<Value, String> {
        let queues = self.json(node, &format!("/api/queues?name={name}"))?;
        queues.get(0).cloned().ok_or_else(|| format!("there is no queue {name}"))
    }

    /// Waits until a node reports that all replicas of a queue are in sync.
    pub fn await_in_sync(&self, node: Node, name: &str, replicas: usize) -> Value {
        eventually(&format!("{name} in sync on {replicas} nodes"), || {
            let queue = self.queue(node, name)?;
            let in_sync = queue["in_sync"].as_array().map_or(0, Vec::len);
            if in_sync == replicas && queue["state"] == "running" { Ok(queue) } else { Err(queue.to_string()) }
        })
    }

    /// Waits until this policy is the first one in force at a node; returns the revision. A cluster
    /// serves before it has read its policy file.
    pub fn await_policy(&self, node: Node, name: &str) -> u64 {
        eventually(&format!("policy {name} in force"), || {
            let view = self.json(node, "/api/policies")?;
            let revision = view["revision"].as_u64().filter(|_| view["policies"][0]["name"] == name);
            revision.ok_or_else(|| view.to_string())
        })
    }

    /// Waits until a node reports that this many nodes are alive, and that the catalog has a leader.
    pub fn await_alive(&self, node: Node, count: usize) -> Value {
        eventually(&format!("{count} nodes alive"), || {
            let view = self.json(node, "/api/nodes")?;
            let nodes = view["nodes"].as_array().cloned().unwrap_or_default();
            let alive = nodes.iter().filter(|node| node["alive"] == true).count();
            if alive == count && view["raft_leader"].is_string() { Ok(view) } else { Err(view.to_string()) }
        })
    }

    /// Waits until a node's log contains this text, and returns the log.
    pub fn await_log(&self, node: Node, text: &str) -> String {
        await_file(&self.node_path(node).join("log"), text)
    }

    /// Waits until a node's metrics have exactly this line.
    pub fn await_metric(&self, node: Node, line: &str) {
        eventually(line, || {
            let metrics = self.get(node, "/metrics")?;
            if metrics.lines().any(|found| found == line) { Ok(()) } else { Err(metrics) }
        });
    }

    /// Repeats a read-only command until its standard output contains this text.
    pub fn await_output(&self, node: Node, args: &[&str], text: &str) -> Output {
        eventually(text, || {
            let output = self.cli(node, args);
            if String::from_utf8_lossy(&output.stdout).contains(text) { Ok(output) } else { Err(format!("{output:?}")) }
        })
    }

    /// Repeats a command until it succeeds.
    pub fn await_success(&self, node: Node, args: &[&str]) {
        eventually(&args.join(" "), || {
            let output = self.cli(node, args);
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }

    /// The node with this name.
    #[must_use]
    pub fn named(&self, name: &str) -> Node {
        let number = name.strip_prefix("node-").and_then(|number| number.parse().ok());
        Node(or_fail("a node's name", number.ok_or(name)))
    }

    /// The name and the log of each node.
    fn logs(&self) -> impl Iterator<Item = (String, String)> {
        std::fs::read_dir(self.directory.path()).into_iter().flatten().flatten().filter_map(|node| {
            let log = std::fs::read(node.path().join("log")).ok()?;
            Some((node.file_name().to_string_lossy().into_owned(), String::from_utf8_lossy(&log).into_owned()))
        })
    }

    /// The first panic of each node, with the lines that follow it.
    #[must_use]
    pub fn panics(&self) -> Vec<String> {
        let first = |(name, log): (String, String)| {
            let lines: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at")).take(20).collect();
            (!lines.is_empty()).then(|| format!("{name} has panicked:\n{}", lines.join("\n")))
        };
        self.logs().filter_map(first).collect()
    }

    fn show_logs(&self) {
        for (name, log) in self.logs() {
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- the end of {name}'s log");
            for line in &lines[lines.len().saturating_sub(40)..] {
                eprintln!("{line}");
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }
        // This kills nodes that do not stop. A test that needs a clean stop has called
        // [`Self::down`] before.
        let _ = run(&self.program, &["cluster", "down", "--timeout", self.stop_timeout, "--data", self.path()]);
        for child in &mut self.restarted {
            let _ = child.wait();
        }
        let panics = self.panics().join("\n");
        if std::thread::panicking() {
            eprintln!("{panics}");
        } else {
            assert!(panics.is_empty(), "{panics}");
        }
    }
}
