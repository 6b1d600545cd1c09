//! Tokio's runtime for Raft, with a minimum RPC timeout. openraft uses the heartbeat interval as the timeout of an
//! append, and the election timeout for a vote. If a disk write took longer, no leader could ever be elected.

use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};

use crate::clock;
use crate::config::TICK;

/// Longer than any timeout of [`super::network`], which follow the observed delays.
const MIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Delegates to Tokio, but raises every timeout to at least [`MIN_TIMEOUT`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MinTimeoutRuntime;

impl AsyncRuntime for MinTimeoutRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        warren_tasks::spawn("raft", future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    /// Only Raft's tick sleeps this way. With elections and heartbeats timed elsewhere, the tick just makes a leader step
    /// down after its own removal, so it can share the wake-up of membership's other tasks.
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline.max(clock::tick(TICK).deadline()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(MIN_TIMEOUT), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>)
    where
        T: OptionalSend,
    {
        TokioRuntime::oneshot()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_delayed_by_a_slow_disk_does_not_time_out() {
        let answer = MinTimeoutRuntime::sleep(Duration::from_millis(100));
        assert!(MinTimeoutRuntime::timeout(Duration::from_millis(1), answer).await.is_ok());
    }

    #[tokio::test]
    async fn a_cancelled_task_has_not_panicked() {
        let cancelled = MinTimeoutRuntime::spawn(std::future::pending::<()>());
        cancelled.abort();
        assert!(cancelled.await.is_err_and(|error| !MinTimeoutRuntime::is_panic(&error)));
    }
}
