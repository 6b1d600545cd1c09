//! Waits that outlive a turn. A busy connection wakes up for every message, so it must neither restart nor poll its rare
//! sources each time.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use tokio::time::{Instant, Sleep, sleep_until};

/// Polls a group of sources only after one of them has woken the task.
#[derive(Default)]
pub(crate) struct WakeFilter(Option<Arc<GroupWaker>>);

struct GroupWaker {
    needs_poll: AtomicBool,
    task: Waker,
}

impl Wake for GroupWaker {
    fn wake(self: Arc<Self>) {
        // Set first, so that the poll which this wake-up causes sees it.
        self.needs_poll.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl WakeFilter {
    /// Calls `sources`, unless its last call was pending and its waker has not been used since. A pending call must leave the
    /// waker with every source, and no other code may poll them.
    pub(crate) fn poll<T>(&mut self, cx: &Context<'_>, sources: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let group = match &mut self.0 {
            Some(group) if group.task.will_wake(cx.waker()) => group,
            other => other.insert(Arc::new(GroupWaker { needs_poll: true.into(), task: cx.waker().clone() })),
        };
        if !group.needs_poll.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        // Cleared before the call, so that a wake-up during the call is kept.
        group.needs_poll.swap(false, Ordering::Acquire);
        let output = ready!(sources(&mut Context::from_waker(&Arc::clone(group).into())));
        // The ready source holds no waker now, and others may be ready too.
        self.reset();
        Poll::Ready(output)
    }

    /// Lets the next poll through. Call it after adding a source to the group.
    pub(crate) fn reset(&self) {
        if let Some(group) = &self.0 {
            group.needs_poll.fetch_or(true, Ordering::Relaxed);
        }
    }
}

/// A timer for a deadline that may change between polls. It allocates only while there is a deadline.
#[derive(Default)]
pub(crate) struct DeadlineTimer(Option<Pin<Box<Sleep>>>);

impl DeadlineTimer {
    /// Is ready whenever `deadline` has passed.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, deadline: Option<Instant>) -> Poll<()> {
        let Some(deadline) = deadline else {
            self.0 = None;
            return Poll::Pending;
        };
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn sources_are_polled_only_after_a_wake_up_a_result_or_a_reset() {
        let test = poll_fn(|cx| {
            let mut filter = WakeFilter::default();
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let mut count_polls = |filter: &mut WakeFilter| {
                let mut polls = 0;
                for _ in 0..10 {
                    _ = filter.poll(cx, |cx| {
                        polls += 1;
                        receiver.poll_recv(cx)
                    });
                }
                polls
            };
            assert_eq!([count_polls(&mut filter), count_polls(&mut filter)], [1, 0]);
            (0..2).for_each(|number| sender.send(number).unwrap());
            assert_eq!(count_polls(&mut filter), 3);
            filter.reset();
            assert_eq!(count_polls(&mut filter), 1);
            Poll::Ready(())
        });
        tokio::spawn(test).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn no_wake_up_is_lost_in_another_task_or_when_the_task_has_to_yield() {
        let mut filter = WakeFilter::default();
        let (sender, mut receiver) = mpsc::unbounded_channel();
        assert!(filter.poll(&Context::from_waker(Waker::noop()), |cx| receiver.poll_recv(cx)).is_pending());
        let task = tokio::spawn(async move {
            while poll_fn(|cx| filter.poll(cx, |cx| receiver.poll_recv(cx))).await != Some(1_000) {}
        });
        tokio::time::sleep(SECOND).await;
        (0..=1_000).for_each(|number| sender.send(number).unwrap());
        timeout(SECOND, task).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_timer_follows_its_deadline() {
        let mut timer = DeadlineTimer::default();
        let start = Instant::now();
        let steps = [
            (Some(15), false),
            (Some(99), false),
            (Some(25), true),
            (Some(25), true),
            (Some(40), false),
            (None, false),
        ];
        for (seconds, fires) in steps {
            let wait = poll_fn(|cx| timer.poll(cx, seconds.map(|seconds| start + SECOND * seconds)));
            assert_eq!(timeout(10 * SECOND, wait).await.is_ok(), fires, "{seconds:?}");
        }
    }
}
