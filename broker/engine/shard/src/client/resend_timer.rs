//! Decides when a session resends its publishes (§4.8). A leader may drop them without a reply while it serves other
//! sessions and consumers, so only progress of the session itself postpones the resend.

use serde::{Deserialize, Serialize};
use warren_types::Moment;

use crate::settings::Settings;

/// The timeout doubles this many times at most.
const MAX_DOUBLINGS: u8 = 4;

/// The default timer starts at the next tick.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ResendTimer {
    /// The sequence number of the session's oldest unanswered publish at the last tick.
    oldest: Option<u64>,
    since: Moment,
    doublings: u8,
}

impl ResendTimer {
    /// Returns whether the session must resend now, given the sequence number of its oldest unanswered publish.
    pub(super) fn tick(&mut self, oldest: u64, now: Moment, settings: &Settings) -> bool {
        if self.oldest != Some(oldest) {
            *self = Self { oldest: Some(oldest), since: now, doublings: 0 };
        }
        let is_due = now.micros_since(self.since) >= settings.resend_after << self.doublings;
        if is_due {
            self.since = now;
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        }
        is_due
    }
}
