//! A PostgreSQL server with a temporary data directory, on a free loopback port.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::anyhow;
use tempfile::TempDir;
use warren_delivery_drill::port;
use warren_delivery_drill::process::Process;

/// Debian installs the binaries here, in one directory per version.
const VERSIONS: &str = "/usr/lib/postgresql";

/// The server.
pub(crate) struct Postgres {
    /// Its process.
    pub(crate) server: Process,
    /// The database, as a URL.
    pub(crate) url: String,
    /// Its data.
    pub(crate) directory: TempDir,
}

impl Postgres {
    /// Initializes a database and starts the server, without waiting until it accepts connections.
    pub(crate) fn start(log: PathBuf) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new().prefix("warren-postgres-").tempdir();
        let directory = directory.map_err(|error| anyhow!("cannot create a directory: {error}"))?;
        let user = user()?;
        if let Some((user, group)) = user {
            let changed = std::os::unix::fs::chown(directory.path(), Some(user), Some(group));
            changed.map_err(|error| anyhow!("cannot change the owner of {}: {error}", directory.path().display()))?;
        }
        let command = |name: &str| {
            let mut command = Command::new(program(name)?);
            command.current_dir(directory.path()).arg("-D").arg(directory.path().join("data"));
            if let Some((user, group)) = user {
                command.uid(user).gid(group);
            }
            anyhow::Ok(command)
        };
        // `--no-sync` is safe, because only processes crash.
        let mut initdb = command("initdb")?;
        initdb.args(["-U", "drill", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]).stdin(Stdio::null());
        let output = initdb.output().map_err(|error| anyhow!("cannot run initdb: {error}"))?;
        if !output.status.success() {
            return Err(anyhow!("initdb: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
        let port = port::free()?;
        let mut serve = command("postgres")?;
        // Commits must survive a kill.
        serve.args(["-c", "fsync=on", "-c", "unix_socket_directories=", "-h", "127.0.0.1", "-p", &port.to_string()]);
        let mut server = Process::new("postgres", serve, log);
        server.keep_running()?;
        Ok(Self { server, url: format!("postgres://drill@127.0.0.1:{port}/postgres"), directory })
    }
}

/// The user and group to switch to, if any. PostgreSQL refuses to run as root.
fn user() -> anyhow::Result<Option<(u32, u32)>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let users = fs::read_to_string("/etc/passwd").map_err(|error| anyhow!("/etc/passwd: {error}"))?;
    let find = |name: &str| -> Option<(u32, u32)> {
        let mut fields =
            users.lines().map(|line| line.split(':')).find(|fields| fields.clone().next() == Some(name))?;
        Some((fields.nth(2)?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    find("postgres").or_else(|| find("nobody")).map(Some).ok_or_else(|| anyhow!("there is no user for PostgreSQL"))
}

/// One of PostgreSQL's programs: from PATH, or the newest of Debian's.
fn program(name: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut debian: Vec<PathBuf> =
        fs::read_dir(VERSIONS).into_iter().flatten().flatten().map(|version| version.path().join("bin")).collect();
    debian.sort();
    let mut all = std::env::split_paths(&path).chain(debian.into_iter().rev()).map(|directory| directory.join(name));
    all.find(|program| program.is_file())
        .ok_or_else(|| anyhow!("{name} is neither in PATH nor in {VERSIONS}: deploy/prerequisites.sh delivery"))
}
