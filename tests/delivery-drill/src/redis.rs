//! A Redis server with an append-only file, on a free loopback port.

use std::path::Path;
use std::process::Command;

use anyhow::anyhow;
use warren_delivery_drill::port;
use warren_delivery_drill::process::Process;

/// Starts the server in a directory, and returns it with its URL. It accepts connections a little later.
pub(crate) fn start(directory: &Path) -> anyhow::Result<(Process, String)> {
    let port = port::free()?;
    let mut serve = Command::new("redis-server");
    serve.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--appendonly", "yes", "--save", ""]);
    serve.arg("--dir").arg(directory);
    let mut server = Process::new("redis", serve, directory.join("redis.log"));
    server.keep_running().map_err(|error| anyhow!("{error}: deploy/prerequisites.sh delivery"))?;
    Ok((server, format!("redis://127.0.0.1:{port}")))
}
