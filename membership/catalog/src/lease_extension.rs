//! Lengthens leases while the cluster is slow, and shortens them afterwards (§6.7). Times are in microseconds.

use warren_types::lease::{self, LeaseExtension};
use warren_types::{Moment, mutate};

use crate::{Capability, Change, Command, Outcome, State};

/// An extension outlasts its cause by at most this many times [`Regulator::min_hold`].
const MAX_HOLD_FACTOR: u64 = 5;

impl State {
    /// The time that is added to every lease.
    #[must_use]
    pub const fn lease_extension(&self) -> LeaseExtension {
        self.lease_extension
    }

    pub(crate) fn extend_leases(&mut self, granted: u64, changes: &mut Vec<Change>) -> Outcome {
        let LeaseExtension { awaited, version, .. } = self.lease_extension;
        let awaited = awaited.max(granted);
        mutate!(ShortenWaitEarly: let awaited = granted);
        self.lease_extension = LeaseExtension { granted, awaited, version: version + 1 };
        changes.push(Change::LeaseExtension);
        Outcome::Done
    }

    pub(crate) fn shorten_lease_wait(&mut self, version: u64, changes: &mut Vec<Change>) -> Outcome {
        if self.lease_extension.version == version {
            self.lease_extension.awaited = self.lease_extension.granted;
            changes.push(Change::LeaseExtension);
        }
        Outcome::Done
    }
}

/// Decides, on the catalog's leader, how the extension follows the observed delays.
///
/// It rises immediately. It falls when the delays have been lower for as long as they had lasted, so a single pause
/// slows failovers only briefly.
#[derive(Debug)]
pub struct Regulator {
    /// The configured duration of a lease.
    lease: u64,
    /// The shortest time by which an extension outlasts its cause.
    min_hold: u64,
    /// The version of the extension, and when it was first seen.
    seen: Option<(u64, Moment)>,
    /// When the leases were last seen without an extension.
    extended_since: Moment,
    /// When more than half of the extension was last wanted.
    needed_at: Moment,
    /// The highest extension that was wanted since then.
    peak: u64,
}

impl Regulator {
    /// A regulator for leases of the duration `lease`, which keeps an extension for at least `min_hold`.
    #[must_use]
    pub const fn new(lease: u64, min_hold: u64, now: Moment) -> Self {
        Self { lease, min_hold, seen: None, extended_since: now, needed_at: now, peak: 0 }
    }

    /// The command to propose if the current delays call for the extension `wanted`. `now` must be read after `state`.
    pub fn next(&mut self, state: &State, wanted: u64, now: Moment) -> Option<Command> {
        if !state.supports(Capability::LeaseExtensions) {
            return None;
        }
        let LeaseExtension { granted, awaited, version } = state.lease_extension();
        self.seen.take_if(|(seen, _)| *seen != version);
        let is_new = self.seen.is_none();
        let (_, seen_at) = *self.seen.get_or_insert((version, now));
        if awaited == 0 {
            self.extended_since = now;
        }
        self.peak = self.peak.max(wanted);
        if is_new || wanted > granted / 2 {
            self.needed_at = now;
            self.peak = 0;
        }
        // A small rise is not worth a write.
        if wanted > granted + granted / 4 {
            return Some(Command::ExtendLeases { by: wanted });
        }
        let slow_for = self.needed_at.micros_since(self.extended_since);
        let hold = slow_for.clamp(self.min_hold, self.min_hold * MAX_HOLD_FACTOR);
        if granted > 0 && now.micros_since(self.needed_at) >= hold {
            return Some(Command::ExtendLeases { by: self.peak });
        }
        // A lease with an earlier grant was requested before this version was committed, and so before it was seen.
        let have_expired = now.micros_since(seen_at) >= lease::wait(self.lease + awaited);
        (awaited > granted && have_expired).then_some(Command::ShortenLeaseWait { version })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{VERSION, snapshot};

    const SECOND: u64 = 1_000_000;

    fn state_of(version: u32) -> State {
        let mut state = State::default();
        state.apply(&Command::RaiseVersion { to: version }).0.unwrap();
        state
    }

    /// The changes within two minutes, as (time, granted, awaited) in seconds.
    fn changes(mut state: State, wanted: impl Fn(u64) -> u64) -> Vec<(u64, u64, u64)> {
        let mut regulator = Regulator::new(600_000, 2 * SECOND, Moment(0));
        let mut changes = Vec::new();
        for second in 0..120 {
            while let Some(command) = regulator.next(&state, wanted(second) * SECOND, Moment(second * SECOND)) {
                state.apply(&command).0.unwrap();
                let extension = state.lease_extension();
                changes.push((second, extension.granted / SECOND, extension.awaited / SECOND));
            }
        }
        changes
    }

    #[test]
    fn one_pause_extends_briefly_and_the_wait_outlasts_the_long_leases() {
        let wanted = |second| if second == 10 { 5 } else { 0 };
        assert_eq!(changes(state_of(VERSION), wanted), [(10, 5, 5), (12, 0, 5), (18, 0, 0)]);
    }

    #[test]
    fn a_long_slow_period_keeps_the_extension_through_calm_moments() {
        let wanted = |second| if second < 10 || (second <= 60 && second % 8 == 4) { 5 } else { 0 };
        assert_eq!(changes(state_of(VERSION), wanted), [(0, 5, 5), (70, 0, 5), (76, 0, 0)]);
    }

    #[test]
    fn a_cluster_with_an_earlier_release_keeps_its_leases() {
        assert_eq!(changes(state_of(10), |_| 5), []);
    }

    #[test]
    fn a_late_command_does_not_shorten_the_wait_for_a_later_grant() {
        let mut state = state_of(VERSION);
        for by in [5, 0, 5, 0] {
            state.apply(&Command::ExtendLeases { by }).0.unwrap();
        }
        let mut state = snapshot::decode(&snapshot::encode(&state).unwrap()).unwrap();
        state.apply(&Command::ShortenLeaseWait { version: 2 }).0.unwrap();
        assert_eq!(state.lease_extension().awaited, 5);
        state.apply(&Command::ShortenLeaseWait { version: 4 }).0.unwrap();
        assert_eq!(state.lease_extension().awaited, 0);
    }
}
