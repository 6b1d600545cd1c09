//! A MariaDB server with a temporary data directory, on a free loopback port.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::anyhow;

use crate::port;
use crate::process::Process;

/// Small files and buffers, for a fast start.
const SMALL: [&str; 2] = ["--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M"];

/// Starts a server in a directory, and returns it with the URL of its empty database. It accepts
/// connections a little later.
///
/// # Errors
/// MariaDB is not installed, or cannot initialize the directory.
pub fn start(directory: &Path) -> anyhow::Result<(Process, String)> {
    let data = directory.join("mariadb");
    let command = |program: PathBuf| {
        let mut command = Command::new(program);
        command.arg("--no-defaults").arg(format!("--datadir={}", data.display())).args(SMALL);
        // The server otherwise refuses to run as root.
        command.args(rustix::process::geteuid().is_root().then_some("--user=root"));
        command
    };
    let mut install = command("mariadb-install-db".into());
    install.args(["--auth-root-authentication-method=normal", "--innodb-flush-method=nosync"]).stdin(Stdio::null());
    let installed =
        install.output().map_err(|error| anyhow!("mariadb-install-db: {error}: deploy/prerequisites.sh delivery"))?;
    if !installed.status.success() {
        return Err(anyhow!("mariadb-install-db: {}", String::from_utf8_lossy(&installed.stderr).trim()));
    }
    let port = port::free()?;
    // Debian installs the server outside of an ordinary user's PATH.
    let debian = Path::new("/usr/sbin/mariadbd");
    let mut serve = command(if debian.exists() { debian.into() } else { "mariadbd".into() });
    serve.args(["--bind-address=127.0.0.1", "--socket=socket", "--pid-file=pid"]).arg(format!("--port={port}"));
    let mut server = Process::new("mariadb", serve, directory.join("mariadb.log"));
    server.keep_running()?;
    Ok((server, format!("mysql://root@127.0.0.1:{port}/test")))
}
