//! The simulated system calls, other than those on sockets. Each takes effect when it arrives, and returns what its thread
//! waits for.

use std::ffi::c_long;
use std::io;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Signal, kill_process};

use super::process::{Pid, Process, rustix_pid};
use super::scheduler::Simulation;
use super::seccomp::{Call, Reply};
use super::waits::Wait;

/// A call that Linux does not have. Its arguments are the address and the length of a [`super::machines::Fault`] as JSON.
const SET_FAULT: c_long = 1_000;

/// The calls at which a thread is held, besides `sendto` with an address.
pub(super) const HELD: &[c_long] = &[
    libc::SYS_futex,
    libc::SYS_epoll_wait,
    libc::SYS_recvfrom,
    libc::SYS_poll,
    libc::SYS_fdatasync,
    libc::SYS_fsync,
    libc::SYS_sched_yield,
    libc::SYS_clock_nanosleep,
    libc::SYS_nanosleep,
    libc::SYS_epoll_pwait,
    libc::SYS_ppoll,
    libc::SYS_pselect6,
    libc::SYS_getrandom,
    libc::SYS_socket,
    libc::SYS_bind,
    libc::SYS_listen,
    libc::SYS_accept,
    libc::SYS_accept4,
    libc::SYS_connect,
    libc::SYS_getsockname,
    libc::SYS_getpeername,
    libc::SYS_getsockopt,
    libc::SYS_setsockopt,
    libc::SYS_clone,
    libc::SYS_clone3,
    libc::SYS_fork,
    libc::SYS_vfork,
    libc::SYS_set_robust_list,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_kill,
    SET_FAULT,
];

/// Reads a `struct timespec`; `None` for a null pointer.
fn read_time(process: &Process, address: u64) -> io::Result<Option<Duration>> {
    if address == 0 {
        return Ok(None);
    }
    let seconds = u64::from_ne_bytes(process.read_array(address)?);
    Ok(Some(Duration::new(seconds, process.read_u32(address + 8)?)))
}

/// The timeout of `poll` and `epoll_wait`, which wait forever if it is negative.
fn millis(argument: u64) -> Option<Duration> {
    u64::try_from(argument as i32).ok().map(Duration::from_millis)
}

impl Simulation {
    /// Begins a call. An error is that of the call.
    pub(super) fn begin(&mut self, call: Call) -> io::Result<Wait> {
        let process = self.threads.process_of(call.thread);
        let [first, second, third, fourth, fifth, _] = call.arguments;
        let after = |timeout: Option<Duration>| self.now.checked_add(timeout?);
        Ok(match call.number {
            libc::SYS_futex => return self.futex(call),
            libc::SYS_epoll_wait | libc::SYS_epoll_pwait => {
                Wait::for_input(process.file(first)?, after(millis(fourth)), Reply::Return(0))
            }
            libc::SYS_poll => Wait::for_poll(process, first, second, after(millis(third)))?,
            libc::SYS_ppoll => Wait::for_poll(process, first, second, after(read_time(process, third)?))?,
            libc::SYS_pselect6 => {
                Wait::for_select(process, first, [second, third, fourth], after(read_time(process, fifth)?))?
            }
            libc::SYS_nanosleep => Wait::until(after(read_time(process, first)?), Reply::Return(0)),
            libc::SYS_clock_nanosleep => {
                let time = read_time(process, third)?;
                let deadline = match second as i32 & libc::TIMER_ABSTIME {
                    0 => after(time),
                    _ => self.absolute(process, time, first as i32 == libc::CLOCK_REALTIME),
                };
                Wait::until(deadline, Reply::Return(0))
            }
            libc::SYS_sched_yield => Reply::Return(0).into(),
            // The real machine does not crash, so a sync only takes time.
            libc::SYS_fsync | libc::SYS_fdatasync => {
                let duration = self.machines.draw_sync_time(&process.machine);
                Wait::until(Some(self.now + duration), Reply::Return(0))
            }
            libc::SYS_getrandom => {
                let bytes: Vec<u8> = (0..second).map(|_| self.entropy.below(256) as u8).collect();
                process.write(first, &bytes)?;
                Reply::Return(second).into()
            }
            // The C library then uses `clone`.
            libc::SYS_clone3 => Reply::Fail(Errno::NOSYS).into(),
            libc::SYS_kill => self.kill(first as i32, second as i32)?.into(),
            SET_FAULT => {
                let fault = serde_json::from_slice(&process.read(first, second)?).map_err(|_| Errno::INVAL)?;
                Reply::Return(self.machines.set(fault)).into()
            }
            _ => self.network.begin(call, process, &self.threads.listener, &mut self.machines, self.now)?,
        })
    }

    /// The true time at which a clock of the process will have this reading.
    fn absolute(&self, process: &Process, reading: Option<Duration>, is_wall_clock: bool) -> Option<Duration> {
        let origin = if is_wall_clock { self.machines.wall_origin(&process.machine) } else { Duration::ZERO };
        Some(reading?.saturating_sub(origin))
    }

    fn futex(&mut self, call: Call) -> io::Result<Wait> {
        let process = self.threads.process_of(call.thread);
        let [address, operation, value, timeout, ..] = call.arguments;
        let deadline = match operation as i32 & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
                return Ok(Reply::Return(self.wake(process.id, address, value as u32)).into());
            }
            libc::FUTEX_WAIT => read_time(process, timeout)?.and_then(|timeout| self.now.checked_add(timeout)),
            libc::FUTEX_WAIT_BITSET => {
                let is_wall_clock = operation as i32 & libc::FUTEX_CLOCK_REALTIME != 0;
                self.absolute(process, read_time(process, timeout)?, is_wall_clock)
            }
            _ => return Err(Errno::NOSYS.into()),
        };
        if process.read_u32(address)? != value as u32 {
            return Err(Errno::AGAIN.into());
        }
        Ok(Wait::for_futex(address, value as u32, deadline))
    }

    /// Wakes up to `max` threads, and returns their number.
    fn wake(&mut self, process: Pid, address: u64, max: u32) -> u64 {
        let own = self.threads.all.values_mut().filter(|thread| thread.process == process);
        let waits = own.filter_map(|thread| thread.held.as_mut());
        waits.filter_map(|(_, wait)| wait.wake_if_at(address).then_some(())).take(max as usize).count() as u64
    }

    /// The simulator sends the signal, so that the target does not run at the same time as the caller.
    fn kill(&mut self, target: i32, signal: i32) -> io::Result<Reply> {
        let (Ok(target @ 1..), Some(signal)) = (Pid::try_from(target), Signal::from_named_raw(signal)) else {
            return Ok(Reply::Execute);
        };
        kill_process(rustix_pid(target)?, signal)?;
        if signal == Signal::KILL {
            self.threads.await_end(target).map_err(io::Error::other)?;
        }
        self.threads.suspect_all();
        Ok(Reply::Return(0))
    }
}
