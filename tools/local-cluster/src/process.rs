//! The processes of nodes on this machine: starts and stops them, and finds out whether a pid is
//! really theirs.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::ClusterError;
use super::layout::Node;

/// How a node's process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process exited after SIGTERM.
    Clean,
    /// The process did not end in time, and was killed.
    Killed,
}

/// How often processes are checked while waiting for them.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The program that nodes are run with: this one.
///
/// # Errors
/// The path of the executable is unknown.
pub fn program() -> Result<PathBuf, ClusterError> {
    std::env::current_exe().map_err(ClusterError::file("find", Path::new("/proc/self/exe")))
}

/// Starts a node, and appends its output to its log. It has its own process group, so that Ctrl-C
/// at the terminal reaches only the command that started it.
pub(crate) fn start(node: &Node) -> Result<Child, ClusterError> {
    start_within(&[], &program()?, node)
}

/// Starts a node with `program`, through a wrapper that executes it, such as `ip netns exec NAME`.
///
/// # Errors
/// The log or the pid file cannot be written, or the program cannot be run.
pub fn start_within(command: &[String], program: &Path, node: &Node) -> Result<Child, ClusterError> {
    let path = node.log_file();
    let open = || OpenOptions::new().create(true).append(true).open(&path);
    let log = || -> Result<File, ClusterError> { open().map_err(ClusterError::file("open the log", &path)) };
    let (first, rest) = match command {
        [] => (program.to_owned(), command),
        [first, rest @ ..] => (PathBuf::from(first), rest),
    };
    let mut server = Command::new(first);
    if !command.is_empty() {
        server.args(rest).arg(program);
    }
    let child = server
        .arg("server")
        .arg("--config")
        .arg(node.config_file())
        .stdin(Stdio::null())
        .stdout(log()?)
        .stderr(log()?)
        .process_group(0)
        .spawn()
        .map_err(ClusterError::file("run", program))?;
    // The node writes this file too, but a `stop` before that would miss the process.
    write_pid_file(&node.pid_file(), child.id()).map_err(ClusterError::file("write", &node.pid_file()))?;
    Ok(child)
}

/// Writes a pid file without emptying it first, so that a reader never misses a pid that the file already has.
///
/// # Errors
/// The file cannot be written.
pub fn write_pid_file(path: &Path, pid: u32) -> io::Result<()> {
    // Renaming a new file would need a writable directory, and would fail for a mounted file.
    let mut file = OpenOptions::new().create(true).write(true).truncate(false).open(path)?;
    let text = pid.to_string();
    file.write_all(text.as_bytes())?;
    let length = text.len() as u64;
    if file.metadata()?.len() > length { file.set_len(length) } else { Ok(()) }
}

/// The process that runs a node, if there is one. The pid file counts only if its process is really
/// `warren server` with this node's configuration.
pub fn running(node: &Node) -> Option<Pid> {
    let text = std::fs::read_to_string(node.pid_file()).ok()?;
    let pid = text.trim().parse().ok().and_then(Pid::from_raw)?;
    is_server_of(pid, &node.config_file()).then_some(pid)
}

/// Whether a process is, or is still ending as, `warren server` with this configuration file.
#[must_use]
pub fn is_server_of(pid: Pid, config: &Path) -> bool {
    let process = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let Ok(line) = std::fs::read(process.join("cmdline")) else { return false };
    if line.is_empty() {
        let threads = std::fs::read_dir(process.join("task")).map_or(0, Iterator::count);
        return std::fs::read_to_string(process.join("stat")).is_ok_and(|stat| holds_files(&stat, threads));
    }
    let Some(args) = server_arguments(&line) else { return false };
    let argument = args.iter().position(|arg| arg == "--config").and_then(|index| args.get(index + 1));
    let (Some(argument), Ok(from)) = (argument, std::fs::read_link(process.join("cwd"))) else { return false };
    match (from.join(argument).canonicalize(), config.canonicalize()) {
        (Ok(argument), Ok(config)) => argument == config,
        _ => false,
    }
}

/// The program of a process that runs `warren server`. A wrapper that has yet to execute the program does not count.
#[must_use]
pub fn server_program(pid: Pid) -> Option<PathBuf> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    server_arguments(&line)?.into_iter().next().map(PathBuf::from)
}

/// The parts of a command line from `/proc`, if its command is `server`.
fn server_arguments(line: &[u8]) -> Option<Vec<OsString>> {
    let args: Vec<OsString> = line.split(|byte| *byte == 0).map(|arg| OsString::from_vec(arg.to_vec())).collect();
    args.get(1).is_some_and(|arg| arg == "server").then_some(args)
}

/// The state in the text of `/proc/PID/stat`, such as `T` for a stopped process.
#[must_use]
pub fn state(stat: &str) -> Option<char> {
    stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next())
}

/// Whether an ending process may still hold its data and its ports, according to `/proc/PID/stat`.
/// Its last thread releases them before it becomes a zombie.
fn holds_files(stat: &str, threads: usize) -> bool {
    threads > 1 || (threads == 1 && !matches!(state(stat), Some('Z' | 'X')))
}

/// Asks nodes to stop and waits until they have. Kills those that are left after `timeout`, or
/// once `force` returns true. Returns the nodes that were running, and how each ended.
///
/// # Errors
/// A signal cannot be sent.
pub fn stop<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    timeout: Duration,
    force: &dyn Fn() -> bool,
) -> Result<Vec<(String, End)>, ClusterError> {
    let mut left: Vec<(&Node, Pid)> = nodes.into_iter().filter_map(|node| Some((node, running(node)?))).collect();
    for (_, pid) in &left {
        signal(*pid, Signal::TERM, "stop")?;
    }
    let mut ended = Vec::new();
    let deadline = Instant::now() + timeout;
    let mut how = End::Clean;
    while !left.is_empty() {
        if how == End::Clean && (Instant::now() > deadline || force()) {
            how = End::Killed;
            for (_, pid) in &left {
                signal(*pid, Signal::KILL, "kill")?;
            }
        }
        left.retain(|(node, pid)| {
            let exited = !is_server_of(*pid, &node.config_file());
            if exited {
                ended.push((node.name.clone(), how));
            }
            !exited
        });
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(ended)
}

/// Sends a signal; it is fine if the process is gone already.
///
/// # Errors
/// The system refuses; `action` names the purpose in the error.
pub fn signal(pid: Pid, signal: Signal, action: &'static str) -> Result<(), ClusterError> {
    match kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(ClusterError::Process { action, pid: pid.as_raw_nonzero().get(), error: error.into() }),
    }
}

/// The last lines of a node's log.
pub(super) fn log_tail(node: &Node, lines: usize) -> String {
    let text = std::fs::read(node.log_file()).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[text.len().saturating_sub(64 * 1024)..]).into_owned();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node writes its pid file again after its parent has, possibly while `cluster down` reads it.
    #[test]
    fn a_pid_file_stays_readable_while_it_is_written_again() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        write_pid_file(file.path(), 1_234_567)?;
        write_pid_file(file.path(), 42)?;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (0..5_000).try_for_each(|_| write_pid_file(file.path(), 42)));
            loop {
                assert_eq!(std::fs::read_to_string(file.path())?, "42");
                if writer.is_finished() {
                    return writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                }
            }
        })
    }

    /// Otherwise a node that is restarted right after a kill finds its own port in use.
    #[test]
    fn a_process_holds_its_ports_until_its_last_thread_is_a_zombie() {
        assert!(holds_files("7 (warren) R 1 7 7 0", 1));
        assert!(holds_files("7 (a) Z) D 1 7 7 0", 1), "a name may hold anything");
        assert!(holds_files("7 (warren) Z 1 7 7 0", 2));
        assert!(!holds_files("7 (warren) Z 1 7 7 0", 1));
        assert!(!holds_files("", 0));
    }
}
