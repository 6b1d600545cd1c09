//! The requests of the node to one connection. A channel would reserve more than a kilobyte per connection for them.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::report::ConnectionReport;

/// The maximum number of requests that wait for a busy connection. The last slot is reserved for a close request.
const MAX_REQUESTS: usize = 8;

/// A request from the node to one of its connections.
#[derive(Debug)]
pub(crate) enum Request {
    /// Close the connection for this reason.
    Close(String),
    /// Report the connection's state.
    Report(oneshot::Sender<ConnectionReport>),
}

#[derive(Debug, Default)]
struct Waiting {
    requests: VecDeque<Request>,
    waker: Option<Waker>,
}

/// The connection's end.
#[derive(Debug, Default)]
pub(crate) struct Receiver(Arc<Mutex<Waiting>>);

/// The registry's end.
#[derive(Debug)]
pub(crate) struct Sender(Weak<Mutex<Waiting>>);

impl Receiver {
    pub(crate) fn sender(&self) -> Sender {
        Sender(Arc::downgrade(&self.0))
    }

    pub(crate) fn poll_next(&self, context: &Context<'_>) -> Poll<Request> {
        let mut waiting = self.0.lock();
        if let Some(request) = waiting.requests.pop_front() {
            return Poll::Ready(request);
        }
        waiting.waker.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        Poll::Pending
    }
}

impl Sender {
    /// Asks the connection to close. Returns false if it is already closing.
    pub(crate) fn close(&self, reason: String) -> bool {
        // A full queue already contains a close request.
        self.send(Request::Close(reason), MAX_REQUESTS).is_some()
    }

    /// Asks for a report. Returns `None` if the connection is closing or too busy.
    pub(crate) fn report(&self) -> Option<oneshot::Receiver<ConnectionReport>> {
        let (sender, report) = oneshot::channel();
        self.send(Request::Report(sender), MAX_REQUESTS - 1)?.then_some(report)
    }

    /// Returns whether fewer than `limit` requests were waiting, or `None` if the receiver is gone.
    fn send(&self, request: Request, limit: usize) -> Option<bool> {
        let waiting = self.0.upgrade()?;
        let mut waiting = waiting.lock();
        let has_room = waiting.requests.len() < limit;
        if has_room {
            waiting.requests.push_back(request);
            waiting.waker.iter().for_each(Waker::wake_by_ref);
        }
        Some(has_room)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn reports_leave_room_for_a_close_request() {
        let receiver = Receiver::default();
        let sender = receiver.sender();
        assert_eq!(std::iter::from_fn(|| sender.report()).count(), MAX_REQUESTS - 1);
        assert!(sender.close("first".to_owned()) && sender.close("second".to_owned()));
        for _ in 1..MAX_REQUESTS {
            assert!(matches!(poll_fn(|cx| receiver.poll_next(cx)).await, Request::Report(_)));
        }
        assert!(matches!(poll_fn(|cx| receiver.poll_next(cx)).await, Request::Close(reason) if reason == "first"));
        drop(receiver);
        assert!(!sender.close("late".to_owned()) && sender.report().is_none());
    }
}
