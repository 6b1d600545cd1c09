//! Tracks the use of a queue that deletes itself: with its last consumer (auto-delete), or after a time without use
//! (`x-expires`). The log has a note of it, so that a new leader continues from it (§6.10).

use serde::{Deserialize, Serialize};
use warren_queue::{Capability, Rules};
use warren_replication::notes::{self, Idle, Note};
use warren_replication::step::Proposal;
use warren_types::{Clock, Index, Moment, mutate};

use crate::leader::Log;

/// A queue is noted as unused after this many microseconds, so that frequent gets write nothing.
const NOTE_AFTER: u64 = 5_000_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) auto_delete: bool,
    /// The last use, or the takeover.
    used: Moment,
    /// For how long the queue had been unused at the takeover, in microseconds.
    idle_before: u64,
    has_consumers: bool,
    had_consumer: bool,
    /// The last note in the log, committed or not.
    noted: notes::Usage,
}

impl Usage {
    pub(super) fn touch(&mut self, now: Moment) {
        self.used = now;
        self.idle_before = 0;
    }

    /// Resets the usage, as if the queue had just been declared.
    pub(super) fn reset(&mut self, now: Moment) {
        self.touch(now);
        self.had_consumer = false;
    }

    /// Starts from the last note. After an outage (`is_continuous` is false) it is reset instead,
    /// because clients had no way to use the queue and need time to reconnect.
    pub(super) fn inherit(&mut self, noted: notes::Usage, is_continuous: bool, rules: &Rules, clock: Clock) {
        self.reset(clock.now);
        self.noted = noted;
        mutate!(ForgetUsage: return);
        if is_continuous {
            self.had_consumer = noted.had_consumer;
            let idle = noted.idle.filter(|idle| Some(idle.expires) == rules.expires);
            self.idle_before = idle.map_or(0, |idle| clock.wall.saturating_sub(idle.since).saturating_mul(1_000));
        }
    }

    /// Updates whether the queue has consumers. The moment at which the last one leaves counts as use.
    pub(super) fn set_consumers(&mut self, has_consumers: bool, now: Moment) {
        self.had_consumer |= has_consumers;
        if std::mem::replace(&mut self.has_consumers, has_consumers) || has_consumers {
            self.touch(now);
        }
    }

    /// Counts a consumer that is about to be attached. Returns whether it is the first of an auto-delete queue.
    pub(super) fn expect_consumer(&mut self) -> bool {
        self.auto_delete && !std::mem::replace(&mut self.had_consumer, true)
    }

    pub(super) fn had_consumer(&self) -> bool {
        self.had_consumer
    }

    /// When the queue will have been unused for this many microseconds; `None` while it has consumers.
    fn idle_for(&self, micros: u64) -> Option<Moment> {
        (!self.has_consumers).then(|| self.used.plus_micros(micros.saturating_sub(self.idle_before)))
    }

    /// When the queue expires, unless it is used before.
    pub(super) fn expiry(&self, rules: &Rules) -> Option<Moment> {
        self.idle_for(rules.expires?.saturating_mul(1_000))
    }

    /// When the queue expires or has to be noted as unused.
    pub(super) fn due(&self, rules: &Rules) -> Option<Moment> {
        let note = self.idle_for(NOTE_AFTER).filter(|_| rules.supports(Capability::Notes) && self.noted.idle.is_none());
        self.expiry(rules).map(|expiry| note.map_or(expiry, |note| note.min(expiry)))
    }

    /// Proposes a note if the last one is outdated, and returns the entry that holds it.
    pub(super) fn note(&mut self, rules: &Rules, log: &mut Log<'_>) -> Option<Index> {
        let Clock { now, wall } = log.clock;
        let expires = rules.expires.filter(|_| self.idle_for(NOTE_AFTER).is_some_and(|at| at <= now));
        let idle = expires.map(|expires| {
            let since = wall.saturating_sub(now.micros_since(self.used).saturating_add(self.idle_before) / 1_000);
            self.noted.idle.filter(|noted| noted.expires == expires).unwrap_or(Idle { since, expires })
        });
        let usage = notes::Usage { had_consumer: self.auto_delete && self.had_consumer, idle };
        (rules.supports(Capability::Notes) && std::mem::replace(&mut self.noted, usage) != usage)
            .then(|| log.propose(Proposal::Note(Note::Usage(usage))))
    }
}
