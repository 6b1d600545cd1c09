//! Tracks up to which time a queue has been read. A decision may still be in a long queue when its
//! message is due to be asked about, so time counts only as far as the queue has been read.

use tokio::time::Instant;

/// How far a queue has been read.
#[derive(Debug, Default)]
pub(crate) struct ReadProgress {
    /// Messages taken from it.
    taken: u64,
    /// Whether a request for its length is unanswered.
    is_asked: bool,
    /// When that was sent. `None` if its answer will say nothing.
    asked: Option<Instant>,
    /// When so many messages are taken, all that were there at this time are.
    mark: Option<(Instant, u64)>,
}

impl ReadProgress {
    /// Whether to ask for the queue's length now.
    pub(crate) fn ask(&mut self, now: Instant) -> bool {
        let asks = !self.is_asked && self.mark.is_none();
        if asks {
            (self.is_asked, self.asked) = (true, Some(now));
        }
        asks
    }

    /// The answer: so many messages are ready.
    pub(crate) fn length(&mut self, ready: u64) {
        self.is_asked = false;
        self.mark = self.asked.take().map(|asked| (asked, self.taken + ready));
    }

    /// A message was taken.
    pub(crate) fn take(&mut self) {
        self.taken += 1;
    }

    /// A message was returned, and will be taken again before those that were counted.
    pub(crate) fn give_back(&mut self) {
        (self.asked, self.mark) = (None, None);
    }

    /// The time up to which everything has been taken, if that is news.
    pub(crate) fn progress(&mut self) -> Option<Instant> {
        self.mark.take_if(|(_, count)| self.taken >= *count).map(|(time, _)| time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_when_what_was_there_is_read() {
        let (mut reading, now) = (ReadProgress::default(), Instant::now());
        assert!(reading.ask(now) && !reading.ask(now), "one request at a time");
        reading.take();
        reading.length(1);
        assert_eq!(reading.progress(), None);
        reading.take();
        assert_eq!(reading.progress(), Some(now));
        assert!(reading.ask(now));
        reading.give_back();
        reading.length(0);
        assert_eq!(reading.progress(), None, "the returned message was not counted");
        assert!(reading.ask(now));
    }
}
