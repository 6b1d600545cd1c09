//! The effect of quotas on one connection. It waits only when it has something to publish.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::quota::{Account, Exceeded, UPDATE_INTERVAL};

/// A client is notified of every wait that is this long, and of one shorter wait in each such interval.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Throttle {
    wait: Option<Box<Wait>>,
    last_notice: Option<Instant>,
}

#[derive(Debug)]
struct Wait {
    exceeded: Exceeded,
    adds_data: bool,
    /// The text for the client, if it is to be notified.
    notice: Option<Arc<str>>,
    check_at: Instant,
}

impl Throttle {
    /// Begins to wait if a quota holds the next publish back.
    pub(super) fn check(&mut self, account: &Account, adds_data: impl FnOnce() -> bool) {
        if self.wait.is_none() && account.exceeded(true).is_some() {
            let adds_data = adds_data();
            self.wait = account.exceeded(adds_data).map(|exceeded| self.begin(exceeded, adds_data));
        }
    }

    fn begin(&mut self, exceeded: Exceeded, adds_data: bool) -> Box<Wait> {
        let now = Instant::now();
        let is_long = exceeded.until.is_none_or(|until| until >= now + NOTICE_INTERVAL);
        let notifies = is_long || self.last_notice.is_none_or(|last| now >= last + NOTICE_INTERVAL);
        if notifies {
            self.last_notice = Some(now);
        }
        let notice = notifies.then(|| exceeded.to_string().into());
        Box::new(Wait { check_at: next_check(&exceeded), exceeded, adds_data, notice })
    }

    /// When to call [`Self::poll`].
    pub(super) fn check_at(&self) -> Option<Instant> {
        self.wait.as_ref().map(|wait| wait.check_at)
    }

    /// Ends the wait if its time is over or the quota has room. Returns whether the state has changed.
    pub(super) fn poll(&mut self, account: &mut Account) -> bool {
        let Some(mut wait) = self.wait.take() else { return false };
        account.has_waited = wait.exceeded.until.is_none_or(|until| until <= Instant::now());
        let Some(exceeded) = account.exceeded(wait.adds_data) else { return true };
        if exceeded.until.is_none() && wait.exceeded.until.is_some() {
            self.wait = Some(self.begin(exceeded, wait.adds_data));
            return true;
        }
        // Later publishes of other clients do not extend the wait, but a raised limit shortens it.
        wait.exceeded.until = wait.exceeded.until.min(exceeded.until);
        wait.check_at = next_check(&wait.exceeded);
        self.wait = Some(wait);
        false
    }

    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Whether the wait ends at a known time.
    pub(super) fn will_end(&self) -> bool {
        self.wait.as_ref().is_some_and(|wait| wait.exceeded.until.is_some())
    }

    pub(super) fn notice(&self) -> Option<&Arc<str>> {
        self.wait.as_ref()?.notice.as_ref()
    }

    /// The connection's state while it waits, with RabbitMQ's names.
    pub(super) fn state(&self) -> Option<&'static str> {
        self.is_waiting().then(|| if self.will_end() { "flow" } else { "blocked" })
    }
}

fn next_check(exceeded: &Exceeded) -> Instant {
    let regular = Instant::now() + UPDATE_INTERVAL;
    exceeded.until.map_or(regular, |until| until.min(regular))
}
