//! Tracks the time up to which a queue has been read. When a check-back is due, the decision may still be in the
//! queue's backlog, so timers follow this time instead of the clock.

use tokio::time::Instant;

/// How far a queue has been read.
#[derive(Debug, Default)]
pub(crate) struct ReadProgress {
    /// The number of deliveries so far.
    delivered: u64,
    /// Whether a request for the queue's length is outstanding.
    is_requested: bool,
    /// When the request was sent. `None` if a requeue has invalidated it.
    requested_at: Option<Instant>,
    /// A time, and the delivery count at which all messages enqueued before that time have been read.
    mark: Option<(Instant, u64)>,
}

impl ReadProgress {
    /// Starts a request for the queue's length. Returns false if none is needed.
    pub(crate) fn request_length(&mut self, now: Instant) -> bool {
        let is_needed = !self.is_requested && self.mark.is_none();
        if is_needed {
            self.is_requested = true;
            self.requested_at = Some(now);
        }
        is_needed
    }

    /// Records the number of ready messages from the reply.
    pub(crate) fn on_length(&mut self, ready: u64) {
        self.is_requested = false;
        self.mark = self.requested_at.take().map(|requested_at| (requested_at, self.delivered + ready));
    }

    pub(crate) fn on_delivery(&mut self) {
        self.delivered += 1;
    }

    /// Cancels the measurement, because a requeued message is redelivered ahead of the counted ones.
    pub(crate) fn on_requeue(&mut self) {
        self.requested_at = None;
        self.mark = None;
    }

    /// The time up to which the queue has been read, if it has advanced.
    pub(crate) fn progress(&mut self) -> Option<Instant> {
        self.mark.take_if(|(_, count)| self.delivered >= *count).map(|(time, _)| time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_advances_once_the_counted_messages_are_read() {
        let mut reading = ReadProgress::default();
        let now = Instant::now();
        assert!(reading.request_length(now) && !reading.request_length(now), "one request at a time");
        reading.on_delivery();
        reading.on_length(1);
        assert_eq!(reading.progress(), None);
        reading.on_delivery();
        assert_eq!(reading.progress(), Some(now));
        assert!(reading.request_length(now));
        reading.on_requeue();
        reading.on_length(0);
        assert_eq!(reading.progress(), None, "the returned message was not counted");
        assert!(reading.request_length(now));
    }
}
