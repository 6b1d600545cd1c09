//! Three broker nodes of one's own, on free ports.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::anyhow;

use crate::part::Part;

/// How many nodes.
const NODES: usize = 3;

/// A cluster whose nodes are killed and started again.
pub struct Cluster {
    /// Its nodes.
    pub nodes: Vec<Part>,
    /// Where clients connect: the URIs of all nodes.
    pub uris: Vec<String>,
    /// Where operators ask: the URLs of all nodes.
    pub http: Vec<String>,
}

impl Cluster {
    /// Starts the nodes in a folder, with the text of a policy file. They serve a little later.
    ///
    /// # Errors
    /// The program says why.
    pub fn start(program: &Path, folder: &Path, policies: &str) -> anyhow::Result<Self> {
        let file = folder.join("policies.toml");
        fs::write(&file, policies).map_err(|error| anyhow!("{}: {error}", file.display()))?;
        let file = file.to_string_lossy();
        // Makes the nodes' configuration. Then they run as our own processes, to be killed by their handles.
        cluster(program, "up", folder, &["--amqp-port", "0", "--http-port", "0", "--policy", &file, "--detach"])?;
        cluster(program, "down", folder, &[])?;
        let mut this = Self { nodes: Vec::new(), uris: Vec::new(), http: Vec::new() };
        for number in 1..=NODES {
            let node = folder.join(format!("node-{number}"));
            let config = node.join("config.toml");
            let text = fs::read_to_string(&config).map_err(|error| anyhow!("{}: {error}", config.display()))?;
            this.uris.push(format!("amqp://guest:guest@{}", listen(&text, "[amqp]")));
            this.http.push(format!("http://{}", listen(&text, "[http]")));
            let mut server = Command::new(program);
            server.args(["server", "--config"]).arg(config);
            let mut node = Part::new("node", server, node.join("log"));
            node.keep_running()?;
            this.nodes.push(node);
        }
        Ok(this)
    }
}

/// The first panic of each node of the cluster in this directory, with the lines that follow it.
#[must_use]
pub fn panics(folder: &Path) -> Vec<String> {
    let first = |number| {
        let log = fs::read(folder.join(format!("node-{number}/log"))).ok()?;
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at")).take(20).collect();
        (!lines.is_empty()).then(|| format!("node-{number} has panicked:\n{}", lines.join("\n")))
    };
    (1..=NODES).filter_map(first).collect()
}

/// Runs `warren cluster` to its end.
fn cluster(program: &Path, what: &str, folder: &Path, options: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    command.args(["cluster", what, "--data"]).arg(folder).args(options).stdin(Stdio::null());
    let output = command.output().map_err(|error| anyhow!("{}: {error}", program.display()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(anyhow!("warren cluster {what}: {}", said.trim())) }
}

/// The address in a section of a node's configuration.
fn listen<'a>(config: &'a str, section: &str) -> &'a str {
    let lines = config.lines().skip_while(|line| *line != section);
    lines.filter_map(|line| line.strip_prefix("listen = ")).next().unwrap_or_default().trim_matches('"')
}
