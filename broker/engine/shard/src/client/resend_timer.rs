//! Decides when a session resends its unanswered publishes (§4.8).

use serde::{Deserialize, Serialize};
use warren_types::Moment;

use crate::settings::Settings;

/// The timeout doubles this many times at most.
const MAX_DOUBLINGS: u8 = 4;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ResendTimer {
    /// `None` until the next tick.
    since: Option<Moment>,
    doublings: u8,
}

impl ResendTimer {
    /// Begins again at the next tick, with the shortest timeout.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Begins again at the next tick, with the same timeout.
    pub(super) fn postpone(&mut self) {
        self.since = None;
    }

    /// Returns whether the session must resend now.
    pub(super) fn tick(&mut self, now: Moment, settings: &Settings) -> bool {
        let since = *self.since.get_or_insert(now);
        let is_due = now.micros_since(since) >= settings.resend_after << self.doublings;
        if is_due {
            self.since = Some(now);
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        }
        is_due
    }
}
