//! Holds and resumes the system calls of other processes; see `seccomp_unotify(2)`.

use std::ffi::c_long;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{io, mem};

use anyhow::Context;
use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, sock_filter};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::process::{Pid, Process};

/// The descriptor at which the first process keeps the listener, until the simulator has copied it.
const HANDOVER_FD: RawFd = 200;
/// The positions in `seccomp_data` of the call's number, and of the lower half of `sendto`'s length of the address.
const NUMBER_AT: u32 = 0;
const ADDRESS_LENGTH_AT: u32 = 56;
/// Makes the simulator and the thread that it resumes share a core, which is several times faster. Linux 6.6 has added it.
const SYNC_WAKE_UP: usize = 1;

/// A system call whose thread is held.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    id: u64,
    pub(super) thread: Pid,
    pub(super) number: c_long,
    pub(super) arguments: [u64; 6],
}

/// How a held call ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reply {
    /// The real kernel executes it.
    Execute,
    Return(u64),
    Fail(Errno),
}

/// Receives the calls of all simulated processes.
#[derive(Debug)]
pub(super) struct Listener(OwnedFd);

/// A filter that holds these calls, and `sendto` with an address.
fn filter(held: &[c_long]) -> Vec<sock_filter> {
    let statement = |code: u32, k: u32| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let load = |position: u32| statement(BPF_LD | BPF_W | BPF_ABS, position);
    let skip_unless = |value: u32, jf: u8| sock_filter { jf, ..statement(BPF_JMP | BPF_JEQ | BPF_K, value) };
    let hold = statement(BPF_RET | BPF_K, libc::SECCOMP_RET_USER_NOTIF);
    let allow = statement(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW);
    let mut program = vec![load(NUMBER_AT)];
    program.extend(held.iter().flat_map(|number| [skip_unless(*number as u32, 1), hold]));
    program.extend([skip_unless(libc::SYS_sendto as u32, 2), load(ADDRESS_LENGTH_AT), skip_unless(0, 1), allow, hold]);
    program
}

fn checked(result: c_long) -> io::Result<c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

impl Listener {
    /// Starts a command, whose descendants are held at the calls with these numbers too.
    pub(super) fn spawn(mut command: Command, held: &[c_long]) -> anyhow::Result<(Self, Pid)> {
        let mut program = filter(held);
        let install = move || {
            let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
            let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
            // SAFETY: The program outlives the call, and nothing else uses the descriptor.
            unsafe {
                let listener = checked(libc::syscall(
                    libc::SYS_seccomp,
                    libc::SECCOMP_SET_MODE_FILTER,
                    flags,
                    &raw const program,
                ))?;
                checked(libc::dup2(listener as RawFd, HANDOVER_FD).into()).map(drop)
            }
        };
        // SAFETY: The closure only makes system calls.
        let child = unsafe { command.pre_exec(install) }.spawn().context("cannot start the command")?;
        let listener = Self(Process::open(child.id())?.file(HANDOVER_FD as u64)?);
        // SAFETY: The argument is a number.
        unsafe { libc::ioctl(listener.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS, SYNC_WAKE_UP) };
        Ok((listener, child.id()))
    }

    /// Whether a call arrives within this real time.
    pub(super) fn has_call(&self, timeout: Duration) -> io::Result<bool> {
        let mut files = [PollFd::new(&self.0, PollFlags::IN)];
        poll(&mut files, Timespec::try_from(timeout).ok().as_ref())?;
        Ok(files[0].revents().contains(PollFlags::IN))
    }

    /// The next call; `None` if a signal has interrupted it meanwhile.
    pub(super) fn receive(&self) -> io::Result<Option<Call>> {
        // SAFETY: The structure consists of numbers.
        let mut received: libc::seccomp_notif = unsafe { mem::zeroed() };
        Ok(self.control(libc::SECCOMP_IOCTL_NOTIF_RECV, &mut received)?.map(|_| Call {
            id: received.id,
            thread: received.pid,
            number: received.data.nr.into(),
            arguments: received.data.args,
        }))
    }

    /// Resumes a thread, unless a signal has done so.
    pub(super) fn reply(&self, call: Call, reply: Reply) -> io::Result<()> {
        let mut response = libc::seccomp_notif_resp { id: call.id, val: 0, error: 0, flags: 0 };
        match reply {
            Reply::Execute => response.flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
            Reply::Return(value) => response.val = value.cast_signed(),
            Reply::Fail(error) => response.error = -error.raw_os_error(),
        }
        self.control(libc::SECCOMP_IOCTL_NOTIF_SEND, &mut response).map(drop)
    }

    /// Gives the caller a copy of a file, and returns its descriptor there.
    pub(super) fn give(&self, call: Call, file: impl AsFd, closes_on_exec: bool) -> io::Result<u64> {
        let mut request = libc::seccomp_notif_addfd {
            id: call.id,
            flags: 0,
            srcfd: file.as_fd().as_raw_fd().cast_unsigned(),
            newfd: 0,
            newfd_flags: if closes_on_exec { libc::O_CLOEXEC.cast_unsigned() } else { 0 },
        };
        self.control(libc::SECCOMP_IOCTL_NOTIF_ADDFD, &mut request)?.ok_or(Errno::INTR.into())
    }

    /// `None` if the call is no longer held.
    fn control<T>(&self, operation: libc::Ioctl, argument: &mut T) -> io::Result<Option<u64>> {
        // SAFETY: The callers pass the structure that belongs to the operation.
        match checked(unsafe { libc::ioctl(self.0.as_raw_fd(), operation, &raw mut *argument) }.into()) {
            Ok(result) => Ok(Some(result.cast_unsigned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}
