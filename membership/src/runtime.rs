//! Membership's own runtime. It has one worker, because its messages are small: a second worker would be woken for most
//! of them, at a higher cost than handling them. Work that may take long must therefore run in [`unblocked`].

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use warren_catalog::State;

/// The number of queues from which a pass over all of them may take more than a millisecond.
const MANY_QUEUES: usize = 1_000;

/// The runtime serves no clients, so all of its tasks are supervised, including those that chitchat and tonic spawn.
pub(crate) fn build() -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("membership")
        .on_thread_start(|| warren_tasks::supervise_this_thread("membership"))
        .enable_all()
        .build()
}

/// Runs `work` while another thread continues with heartbeats, leases and gossip.
pub(crate) fn unblocked<T>(work: impl FnOnce() -> T) -> T {
    let has_workers = Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_workers { tokio::task::block_in_place(work) } else { work() }
}

/// Like [`unblocked`], for a periodic pass over the queues. With few queues, it is not worth another thread.
pub(crate) fn scan<T>(state: &State, pass: impl FnOnce(&State) -> T) -> T {
    if state.queues().len() < MANY_QUEUES { pass(state) } else { unblocked(|| pass(state)) }
}
