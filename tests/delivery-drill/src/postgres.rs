//! A PostgreSQL server of one's own: in its own folder, on a free port of this machine.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::anyhow;
use tempfile::TempDir;
use warren_delivery_drill::part::Part;
use warren_delivery_drill::port;

/// Where Debian has the programs, in a folder for each version.
const VERSIONS: &str = "/usr/lib/postgresql";

/// The server.
pub(crate) struct Postgres {
    /// Its process.
    pub(crate) server: Part,
    /// The database, as a URL.
    pub(crate) url: String,
    /// Its data.
    pub(crate) folder: TempDir,
}

impl Postgres {
    /// Makes a database and starts the server. It serves a little later.
    pub(crate) fn start(log: PathBuf) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("warren-postgres-").tempdir();
        let folder = folder.map_err(|error| anyhow!("cannot make a folder: {error}"))?;
        let user = user()?;
        if let Some((user, group)) = user {
            let given = std::os::unix::fs::chown(folder.path(), Some(user), Some(group));
            given.map_err(|error| anyhow!("cannot give {} away: {error}", folder.path().display()))?;
        }
        let command = |name: &str| {
            let mut command = Command::new(program(name)?);
            command.current_dir(folder.path()).arg("-D").arg(folder.path().join("data"));
            if let Some((user, group)) = user {
                command.uid(user).gid(group);
            }
            anyhow::Ok(command)
        };
        // Only a machine that fails would need what is not synchronized here.
        let mut making = command("initdb")?;
        making.args(["-U", "drill", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]).stdin(Stdio::null());
        let made = making.output().map_err(|error| anyhow!("cannot run initdb: {error}"))?;
        if !made.status.success() {
            return Err(anyhow!("initdb: {}", String::from_utf8_lossy(&made.stderr).trim()));
        }
        let port = port::free()?;
        let mut serving = command("postgres")?;
        // What a killed server has committed is found again.
        serving.args(["-c", "fsync=on", "-c", "unix_socket_directories=", "-h", "127.0.0.1", "-p", &port.to_string()]);
        let mut server = Part::new("postgres", serving, log);
        server.keep_running()?;
        Ok(Self { server, url: format!("postgres://drill@127.0.0.1:{port}/postgres"), folder })
    }
}

/// PostgreSQL does not run as root: then this is the user and group that it gets.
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
    let mut all = std::env::split_paths(&path).chain(debian.into_iter().rev()).map(|folder| folder.join(name));
    all.find(|program| program.is_file())
        .ok_or_else(|| anyhow!("{name} is neither in PATH nor in {VERSIONS}: deploy/prerequisites.sh delivery"))
}
