//! Computations that are too long for a turn.

use std::fmt;

/// Work for another thread. When it is done, the driver answers with an [`Input::Read`](super::Input::Read) without
/// entries.
pub struct Job {
    /// The number to answer with.
    pub request: u64,
    /// It does no I/O, and leaves its result where the shard finds it.
    pub work: Box<dyn FnOnce() + Send>,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("request", &self.request).finish_non_exhaustive()
    }
}
