//! Access to another process: its memory, its files and the states of its threads.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::machines::MachineName;

/// The ID of a process or a thread.
pub(super) type Pid = u32;

/// The environment variable that names the machine of a process.
const MACHINE_VARIABLE: &[u8] = b"SIMULATED_MACHINE=";

#[derive(Debug)]
pub(super) struct Process {
    pub(super) id: Pid,
    pub(super) machine: MachineName,
    handle: OwnedFd,
    memory: File,
}

impl Process {
    /// The result is valid until the process executes another program.
    pub(super) fn open(id: Pid) -> io::Result<Self> {
        let environment = fs::read(format!("/proc/{id}/environ"))?;
        let machine = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(MACHINE_VARIABLE));
        Ok(Self {
            id,
            machine: String::from_utf8_lossy(machine.unwrap_or_default()).into(),
            handle: pidfd_open(rustix_pid(id)?, PidfdFlags::empty())?,
            memory: File::options().read(true).write(true).open(format!("/proc/{id}/mem"))?,
        })
    }

    /// A copy of one of its descriptors.
    pub(super) fn file(&self, descriptor: u64) -> io::Result<OwnedFd> {
        Ok(pidfd_getfd(&self.handle, descriptor as i32, PidfdGetfdFlags::empty())?)
    }

    pub(super) fn read(&self, address: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        self.memory.read_exact_at(&mut bytes, address)?;
        Ok(bytes)
    }

    pub(super) fn read_array<const N: usize>(&self, address: u64) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.memory.read_exact_at(&mut bytes, address)?;
        Ok(bytes)
    }

    pub(super) fn read_u32(&self, address: u64) -> io::Result<u32> {
        self.read_array(address).map(u32::from_ne_bytes)
    }

    pub(super) fn write(&self, address: u64, bytes: &[u8]) -> io::Result<()> {
        self.memory.write_all_at(bytes, address)
    }

    /// Waits until all its threads have ended, and have closed its files.
    pub(super) fn await_end(&self) -> io::Result<()> {
        poll(&mut [PollFd::new(&self.handle, PollFlags::IN)], None)?;
        Ok(())
    }
}

pub(super) fn rustix_pid(id: Pid) -> io::Result<rustix::process::Pid> {
    rustix::process::Pid::from_raw(id.cast_signed()).ok_or(Errno::SRCH.into())
}

/// The process that a thread belongs to.
pub(super) fn process_of(thread: Pid) -> io::Result<Pid> {
    let status = fs::read_to_string(format!("/proc/{thread}/status"))?;
    let id = status.lines().find_map(|line| line.strip_prefix("Tgid:")?.trim().parse().ok());
    id.ok_or(io::ErrorKind::InvalidData.into())
}

/// The state of a thread in the real kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// It runs, or waits for a core or a disk.
    Busy,
    /// It waits for another thread or for the simulator.
    Asleep,
    Ended,
}

pub(super) fn activity(thread: Pid) -> Activity {
    let stat = fs::read_to_string(format!("/proc/{thread}/task/{thread}/stat")).unwrap_or_default();
    match stat.rsplit_once(") ").and_then(|(_, fields)| fields.chars().next()) {
        None | Some('Z' | 'X') => Activity::Ended,
        Some('S' | 'T') => Activity::Asleep,
        Some(_) => Activity::Busy,
    }
}
