//! The conditions that held threads wait for.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;

use super::process::{Pid, Process};
use super::seccomp::Reply;

/// The size of `struct pollfd`.
const POLL_ENTRY_BYTES: usize = 8;

/// A copy of a descriptor, and the events that a thread waits for on it.
#[derive(Debug)]
pub(super) struct Watched(pub(super) OwnedFd, pub(super) PollFlags);

impl Watched {
    pub(super) fn entry(&self) -> PollFd<'_> {
        PollFd::new(&self.0, self.1)
    }
}

/// The events that end a wait before its deadline.
#[derive(Debug, Default)]
pub(super) enum Condition {
    #[default]
    Never,
    /// The call then returns 0.
    Futex { address: u64, expected: u32 },
    /// The real kernel then executes the call, which does not block. An `accept` begins again instead.
    Files(Vec<Watched>),
}

#[derive(Debug)]
pub(super) struct Wait {
    pub(super) condition: Condition,
    pub(super) deadline: Option<Duration>,
    /// The reply at the deadline.
    pub(super) reply: Reply,
    /// The bytes that the call then leaves in the thread's memory, by address.
    pub(super) output: Vec<(u64, Vec<u8>)>,
    /// The thread gets no core before this time.
    pub(super) stalled_until: Duration,
}

impl From<Reply> for Wait {
    /// A call that ends with the thread's next turn.
    fn from(reply: Reply) -> Self {
        Self::until(Some(Duration::ZERO), reply)
    }
}

impl Wait {
    pub(super) fn until(deadline: Option<Duration>, reply: Reply) -> Self {
        Self { condition: Condition::Never, deadline, reply, output: Vec::new(), stalled_until: Duration::ZERO }
    }

    pub(super) fn for_futex(address: u64, expected: u32, deadline: Option<Duration>) -> Self {
        Self {
            condition: Condition::Futex { address, expected },
            ..Self::until(deadline, Reply::Fail(Errno::TIMEDOUT))
        }
    }

    pub(super) fn for_input(file: OwnedFd, deadline: Option<Duration>, reply: Reply) -> Self {
        Self { condition: Condition::Files(vec![Watched(file, PollFlags::IN)]), ..Self::until(deadline, reply) }
    }

    /// The wait of `poll`, for this array of `struct pollfd`.
    pub(super) fn for_poll(process: &Process, array: u64, count: u64, deadline: Option<Duration>) -> io::Result<Self> {
        let mut entries = process.read(array, count * POLL_ENTRY_BYTES as u64)?;
        let mut files = Vec::new();
        for entry in entries.as_chunks_mut::<POLL_ENTRY_BYTES>().0 {
            let [descriptor @ .., low, high, _, _] = *entry;
            entry[6..].fill(0);
            let Ok(descriptor) = u64::try_from(i32::from_ne_bytes(descriptor)) else { continue };
            // The kernel reports a closed descriptor immediately.
            let Ok(file) = process.file(descriptor) else { return Ok(Reply::Execute.into()) };
            files.push(Watched(file, PollFlags::from_bits_retain(u16::from_ne_bytes([low, high]))));
        }
        let output = vec![(array, entries)];
        Ok(Self { condition: Condition::Files(files), output, ..Self::until(deadline, Reply::Return(0)) })
    }

    /// The wait of `select`, for these sets of `count` bits.
    pub(super) fn for_select(
        process: &Process,
        count: u64,
        sets: [u64; 3],
        deadline: Option<Duration>,
    ) -> io::Result<Self> {
        let mut files = Vec::new();
        let mut output = Vec::new();
        for (address, events) in sets.into_iter().zip([PollFlags::IN, PollFlags::OUT, PollFlags::PRI]) {
            if address == 0 {
                continue;
            }
            let bits = process.read(address, count.div_ceil(8))?;
            for descriptor in (0..count).filter(|nth| bits[*nth as usize / 8] & 1 << (nth % 8) != 0) {
                files.push(Watched(process.file(descriptor)?, events));
            }
            output.push((address, vec![0; bits.len()]));
        }
        Ok(Self { condition: Condition::Files(files), output, ..Self::until(deadline, Reply::Return(0)) })
    }

    pub(super) fn files(&self) -> &[Watched] {
        if let Condition::Files(files) = &self.condition { files } else { &[] }
    }

    /// Ends the wait if it is for this futex, and returns whether it was.
    pub(super) fn wake_if_at(&mut self, futex: u64) -> bool {
        let is_woken = matches!(self.condition, Condition::Futex { address, .. } if address == futex);
        if is_woken {
            *self = Reply::Return(0).into();
        }
        is_woken
    }

    /// `pthread_join` waits on a futex with the thread's ID, which the kernel wakes when the thread has ended.
    pub(super) fn wake_if_joining(&mut self, ended: Pid) {
        if matches!(self.condition, Condition::Futex { expected, .. } if expected == ended) {
            *self = Reply::Return(0).into();
        }
    }
}
