//! A Redis server of one's own, which writes down what it is told.

use std::path::Path;
use std::process::Command;

use anyhow::anyhow;
use warren_delivery_drill::part::Part;
use warren_delivery_drill::port;

/// Starts it in a folder, and returns it with its URL. It serves a little later.
pub(crate) fn start(folder: &Path) -> anyhow::Result<(Part, String)> {
    let port = port::free()?;
    let mut serving = Command::new("redis-server");
    serving.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--appendonly", "yes", "--save", ""]);
    serving.arg("--dir").arg(folder);
    let mut server = Part::new("redis", serving, folder.join("redis.log"));
    server.keep_running().map_err(|error| anyhow!("{error}: deploy/prerequisites.sh delivery"))?;
    Ok((server, format!("redis://127.0.0.1:{port}")))
}
