//! Runs a command and all its descendants one thread at a time, in virtual time and on a simulated network. The programs
//! are unmodified, and the same seed gives the same run. docs/internals/PROOF.md describes what is real and what is simulated.
//!
//! The kernel holds each thread that makes a system call which waits, uses the network or draws random bytes. A *turn* lasts
//! from the moment at which the simulator lets a thread continue until its next such call.
//!
//! - `seccomp.rs`: holds and resumes system calls
//! - `threads.rs`, `process.rs`: the threads, and how the simulator knows that none is running
//! - `scheduler.rs`: the main loop, which chooses the next thread and advances the time
//! - `calls.rs`, `waits.rs`: the simulated system calls
//! - `network/`: TCP and UDP
//! - `machines.rs`: the faults, which the command controls
//! - `preload.rs`, `clock_file.rs`: the clocks

#![cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), allow(unused))]

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
#[path = "."]
mod simulator {
    mod calls;
    mod clock_file;
    mod machines;
    mod network;
    mod process;
    pub(crate) mod scheduler;
    #[allow(unsafe_code)]
    mod seccomp;
    mod threads;
    mod waits;
}

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Context;
use clap::Parser;

/// Gives the simulation its own process IDs, files, network and addresses in memory, which are then equal in every run.
const NAMESPACES: [&str; 7] = ["--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc", "--net", "--"];
const SET_UP: &str = r#"mount -t tmpfs -o size=16g tmpfs /dev/shm; ip link set lo up; exec setarch -R "$@""#;

/// Runs a command in virtual time.
#[derive(Debug, Parser)]
struct Options {
    /// Decides the order of the threads, all delays, and the random bytes that the programs get.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Writes the simulated time, the number of turns and a hash of all turns to this file, as JSON.
    #[arg(long)]
    summary: Option<PathBuf>,
    /// Prints each turn.
    #[arg(long)]
    trace: bool,
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    let program = std::env::current_exe()?;
    if std::process::id() != 1 {
        let mut unshare = Command::new("unshare");
        unshare.args(NAMESPACES).args(["sh", "-ec", SET_UP, "sh"]).arg(program).args(std::env::args_os().skip(1));
        return Err(unshare.exec()).context("cannot run unshare");
    }
    let mut command = Command::new(&options.command[0]);
    command.args(&options.command[1..]);
    command.env("LD_PRELOAD", program.with_file_name("libwarren_virtual_time.so")).env("TMPDIR", "/dev/shm");
    let summary = simulator::scheduler::run(command, options.seed, options.trace)?;
    if let Some(path) = &options.summary {
        std::fs::write(path, serde_json::to_string(&summary)?)?;
    }
    // The kernel ends the remaining processes with this one.
    Ok(ExitCode::from(summary.exit_status))
}

#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
fn main() -> anyhow::Result<ExitCode> {
    anyhow::bail!("virtual time needs Linux on x86-64")
}
