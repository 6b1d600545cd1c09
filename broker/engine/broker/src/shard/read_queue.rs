//! The reads that wait for a thread and for memory.
//!
//! The size of a read is known only afterwards, so a read starts when its outlet and the pool of unprocessed results
//! both have room. Each outlet has its own line, so that a slow peer delays no other reads.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use warren_memory::Pool;
use warren_shard::step::{Outlet, ReadRequest};

/// The interval at which a thread checks for room.
const POLL: Duration = Duration::from_millis(1);

/// A shard's request.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) shard: usize,
    pub(super) request: ReadRequest,
    /// The pool of the request's outlet.
    pub(super) outlet: Option<Pool>,
}

impl Read {
    fn has_room(&self) -> bool {
        self.outlet.as_ref().is_none_or(Pool::has_room)
    }
}

pub(super) struct ReadQueue {
    /// Accounts for the results until their shards have processed them.
    pub(super) results: Pool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The lines in the order in which they are served. None is empty.
    lines: VecDeque<(Option<Outlet>, VecDeque<Read>)>,
    is_closed: bool,
}

impl State {
    fn take(&mut self) -> Option<Read> {
        let first = self.lines.iter().position(|(_, line)| line.front().is_some_and(Read::has_room))?;
        let (outlet, mut line) = self.lines.remove(first)?;
        let read = line.pop_front();
        if !line.is_empty() {
            self.lines.push_back((outlet, line));
        }
        read
    }
}

impl ReadQueue {
    pub(super) fn new(results: Pool) -> Self {
        Self { results, state: Mutex::default(), changed: Condvar::new() }
    }

    pub(super) fn push(&self, read: Read) {
        let lines = &mut self.state.lock().lines;
        match lines.iter_mut().find(|(outlet, _)| *outlet == read.request.outlet) {
            Some((_, line)) => line.push_back(read),
            None => lines.push_back((read.request.outlet, [read].into())),
        }
        self.changed.notify_one();
    }

    /// Blocks until a read may start. Returns `None` after [`Self::close`].
    pub(super) fn next(&self) -> Option<Read> {
        let mut state = self.state.lock();
        while !state.is_closed {
            if state.lines.is_empty() {
                self.changed.wait(&mut state);
            } else if self.results.has_room()
                && let Some(read) = state.take()
            {
                return Some(read);
            } else {
                self.changed.wait_for(&mut state, POLL);
            }
        }
        None
    }

    /// Blocks until a read from elsewhere may start.
    pub(super) fn wait_for_room(&self, read: &Read) {
        while !(read.has_room() && self.results.has_room() || self.state.lock().is_closed) {
            std::thread::sleep(POLL);
        }
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use warren_types::{Index, NodeId, QueueId};

    use super::*;

    #[test]
    fn outlets_take_turns_and_a_full_one_delays_only_its_own_reads() {
        let queue = ReadQueue::new(Pool::new(1));
        let pools = [Pool::new(1), Pool::new(1), Pool::new(1)];
        let congestion = pools[0].charge(1);
        for (request, node) in [(1, 0), (2, 1), (3, 1), (4, 2)] {
            let outlet = Some(Outlet::Clients(NodeId(node)));
            let request = ReadRequest {
                request,
                queue: QueueId(1),
                first: Index(1),
                max_bytes: 1,
                mirror: None,
                run: None,
                index: None,
                outlet,
            };
            queue.push(Read { shard: 0, request, outlet: Some(pools[node as usize].clone()) });
        }
        let next = || queue.state.lock().take().map(|read| read.request.request);
        assert_eq!([next(), next(), next(), next()], [Some(2), Some(4), Some(3), None]);
        drop(congestion);
        assert_eq!(next(), Some(1));
    }
}
