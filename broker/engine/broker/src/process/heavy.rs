//! CPU-intensive work that takes much longer than reading its request, such as unpacking a highly compressed batch. It
//! runs off the runtime's worker threads, which all clients share, and uses at most half of the cores.

use std::sync::LazyLock;
use std::thread::available_parallelism;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;
use warren_convert::batch;
use warren_message::Message;

static PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1))));

/// The runtime, if it can move the other tasks of this thread to another one.
fn runtime() -> Option<Handle> {
    Handle::try_current().ok().filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Waits for a permit, and does the work. Only the calling task is delayed.
pub async fn run<T>(work: impl FnOnce() -> T) -> T {
    let _permit = PERMITS.acquire().await;
    if runtime().is_some() { block_in_place(work) } else { work() }
}

/// Does work that unpacks a stored message, like [`run`] if that is a [large](batch::is_large) batch. The caller must
/// hold no lock.
pub fn unpack<T>(message: &Message, work: impl FnOnce() -> T) -> T {
    let Some(runtime) = batch::is_large(message).then(runtime).flatten() else { return work() };
    block_in_place(|| {
        let _permit = runtime.block_on(PERMITS.acquire());
        work()
    })
}
