//! Decides from gossip's heartbeat counters which processes are alive. It does no I/O.
//!
//! Chitchat's own detector expects a constant rate of gossip, so it would learn the intervals of a quiet cluster and then
//! need many seconds to notice a failure. This one counts only rounds at the full rate. A process that was suspended runs
//! no rounds, and so draws no conclusion from its own absence.

use std::collections::BTreeMap;

/// A process is lost after this many of its mean intervals without a new heartbeat.
pub(crate) const SILENT_INTERVALS: u32 = 9;
/// A longer interval between two heartbeats, in rounds, is an interruption and does not enter the mean.
const MAX_INTERVAL: u32 = 10;
/// The weight of the latest interval in the mean.
const SMOOTHING: f64 = 1.0 / 64.0;
/// The most rounds of a silence that count before gossip has resumed. The remaining ones let other nodes relay a heartbeat.
const MAX_HEAD_START: u32 = SILENT_INTERVALS / 3;

/// The known processes, by any kind of identifier.
pub(super) struct Detector<Id>(BTreeMap<Id, Pulse>);

/// The heartbeats of one process.
struct Pulse {
    heartbeat: u64,
    /// The rounds since the heartbeat has changed.
    silence: u32,
    /// The mean number of rounds between two changes. `None` while the process is not alive.
    mean_interval: Option<f64>,
    /// Gossip has resumed, and the heartbeat has not changed since. The nodes of a quiet cluster know different values, so
    /// the first change may be from before the silence.
    is_outdated: bool,
}

impl Pulse {
    fn observe(&mut self, heartbeat: u64) {
        self.silence = self.silence.saturating_add(1);
        if heartbeat != self.heartbeat && std::mem::take(&mut self.is_outdated) {
            self.heartbeat = heartbeat;
        }
        if heartbeat == self.heartbeat {
            self.mean_interval.take_if(|mean| f64::from(self.silence) >= (*mean * f64::from(SILENT_INTERVALS)).round());
            return;
        }
        // A single change after a long silence may be old news that another node has relayed.
        if self.silence <= MAX_INTERVAL {
            let mean = self.mean_interval.get_or_insert(1.0);
            *mean += (f64::from(self.silence) - *mean) * SMOOTHING;
        }
        self.heartbeat = heartbeat;
        self.silence = 0;
    }
}

impl<Id> Default for Detector<Id> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<Id: Ord + Clone> Detector<Id> {
    /// Counts one round with these heartbeats, and forgets all other processes.
    pub(super) fn observe<'a>(&mut self, heartbeats: impl Iterator<Item = (&'a Id, u64)>)
    where
        Id: 'a,
    {
        let mut before = std::mem::take(&mut self.0);
        for (id, heartbeat) in heartbeats {
            let pulse = match before.remove(id) {
                Some(mut pulse) => {
                    pulse.observe(heartbeat);
                    pulse
                }
                None => Pulse { heartbeat, silence: 0, mean_interval: None, is_outdated: false },
            };
            self.0.insert(id.clone(), pulse);
        }
    }

    /// Notes that a live process responds promptly in some other way. To be called before [`Self::observe`].
    pub(super) fn vouch_for(&mut self, id: &Id) {
        if let Some(pulse) = self.0.get_mut(id) {
            pulse.silence = 0;
            pulse.is_outdated = false;
        }
    }

    /// Notes that a live process has been silent for this many rounds when gossip resumes.
    pub(super) fn resume(&mut self, id: &Id, silence: u32) {
        if let Some(pulse) = self.0.get_mut(id) {
            pulse.silence = silence.min(MAX_HEAD_START);
            pulse.is_outdated = true;
        }
    }

    pub(super) fn is_alive(&self, id: &Id) -> bool {
        self.0.get(id).is_some_and(|pulse| pulse.mean_interval.is_some())
    }

    /// Whether a process that is not alive has recently had a new heartbeat.
    pub(super) fn expects_arrival(&self) -> bool {
        self.0.values().any(|pulse| pulse.mean_interval.is_none() && pulse.silence < MAX_INTERVAL)
    }

    /// The rounds since the last new heartbeat of a process.
    pub(super) fn silence(&self, id: &Id) -> u32 {
        self.0.get(id).map_or(0, |pulse| pulse.silence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: u8 = 1;

    /// A detector that has seen one of these heartbeats in each round.
    fn after(heartbeats: impl IntoIterator<Item = u64>) -> Detector<u8> {
        let mut detector = Detector::default();
        for heartbeat in heartbeats {
            detector.observe([(&PEER, heartbeat)].into_iter());
        }
        detector
    }

    /// Repeats the last heartbeat until the process is lost, and returns the number of rounds.
    fn rounds_until_lost(detector: &mut Detector<u8>) -> u32 {
        let heartbeat = detector.0[&PEER].heartbeat;
        let mut rounds = 0;
        while detector.is_alive(&PEER) {
            detector.observe([(&PEER, heartbeat)].into_iter());
            rounds += 1;
        }
        rounds
    }

    #[test]
    fn a_process_is_alive_from_its_second_heartbeat_until_it_is_silent() {
        let unchanged = after([5, 5, 5]);
        assert!(!unchanged.is_alive(&PEER));
        assert!(unchanged.expects_arrival());
        assert!(!after([5; 11]).expects_arrival());
        let mut detector = after([5, 6]);
        assert!(!detector.expects_arrival());
        assert_eq!(rounds_until_lost(&mut detector), 9);
    }

    #[test]
    fn one_relayed_heartbeat_does_not_revive_a_lost_process() {
        let lost = || [1].into_iter().chain([2; 20]);
        assert!(!after(lost().chain([9, 9])).is_alive(&PEER));
        assert!(after(lost().chain([9, 10])).is_alive(&PEER));
    }

    #[test]
    fn a_slow_process_gets_longer_until_it_is_prompt_again() {
        let slow = || (0..1_500).map(|round| round / 3).chain([500]);
        assert_eq!(rounds_until_lost(&mut after(slow())), 27);
        assert_eq!(rounds_until_lost(&mut after(slow().chain(501..900))), 9);
    }

    #[test]
    fn quiet_rounds_neither_lose_a_process_nor_delay_its_loss() {
        let mut detector = after([1, 2]);
        for round in 0..1_000 {
            detector.vouch_for(&PEER);
            detector.observe([(&PEER, 2 + round / 10)].into_iter());
            assert!(detector.is_alive(&PEER));
        }
        detector.resume(&PEER, 3);
        assert_eq!(rounds_until_lost(&mut detector), 6);
    }

    #[test]
    fn other_nodes_have_time_to_relay_a_heartbeat_when_gossip_resumes() {
        let mut detector = after([1, 2]);
        detector.resume(&PEER, 100);
        assert_eq!(rounds_until_lost(&mut detector), 6);
    }

    #[test]
    fn only_the_second_change_after_a_quiet_period_ends_a_silence() {
        for (relayed, remaining) in [([5, 5], 4), ([5, 6], 10)] {
            let mut detector = after([1, 2]);
            detector.resume(&PEER, 3);
            for heartbeat in relayed {
                detector.observe([(&PEER, heartbeat)].into_iter());
            }
            assert_eq!(rounds_until_lost(&mut detector), remaining);
        }
    }
}
