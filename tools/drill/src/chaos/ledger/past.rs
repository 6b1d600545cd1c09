//! Compares a restored queue with the ledger's state at an earlier time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use warren_types::WallTime;

use super::{Arrival, Delivery, Ledger};
use crate::chaos::workload::PREFETCH;

/// The time of this process. Clock faults do not affect it.
pub(in crate::chaos) fn now() -> WallTime {
    WallTime::EPOCH.plus(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// The times of a flow's events, from [`now`].
#[derive(Debug, Default)]
pub(super) struct Times {
    /// By sequence number.
    pub(super) sent: Vec<WallTime>,
    /// By sequence number.
    pub(super) confirmed: BTreeMap<u64, WallTime>,
    /// In order of arrival.
    pub(super) consumed: Vec<Consumed>,
}

/// A delivery whose acknowledgement removes the message.
#[derive(Debug)]
pub(super) struct Consumed {
    pub(super) sequence: u64,
    pub(super) at: WallTime,
}

/// The bounds of a restore's time.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct RestoreBounds {
    /// The restore includes the acknowledgements that were committed before this time.
    pub(in crate::chaos) settled: WallTime,
    /// It includes the publishes before this time.
    pub(in crate::chaos) earliest: WallTime,
    /// It includes no event after this time.
    pub(in crate::chaos) latest: WallTime,
}

/// The numbers of messages that a restore had to contain or omit.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::chaos) struct Checked {
    pub(in crate::chaos) live: usize,
    pub(in crate::chaos) acknowledged: usize,
    pub(in crate::chaos) later: usize,
}

impl Times {
    /// The messages whose acknowledgements were committed before `time`.
    ///
    /// An acknowledgement has no reply, and a fault can delay or lose it. It was not lost if the message never came
    /// again. It has reached the leader once deliveries beyond the prefetch limit arrive, and is committed with the next
    /// publish.
    fn acknowledged(&self, time: WallTime) -> BTreeSet<u64> {
        let last = self.confirmed.iter().rfind(|(_, confirmed)| **confirmed < time);
        let sent = last.map_or(WallTime::EPOCH, |(sequence, _)| self.sent[*sequence as usize]);
        let consumed_before = self.consumed.partition_point(|consumed| consumed.at < sent);
        let count = consumed_before.saturating_sub(2 * usize::from(PREFETCH));
        let (earlier, later) = self.consumed.split_at(count);
        &sequences(earlier) - &sequences(later)
    }
}

fn sequences<'a>(deliveries: impl IntoIterator<Item = &'a Consumed>) -> BTreeSet<u64> {
    deliveries.into_iter().map(|consumed| consumed.sequence).collect()
}

impl Ledger {
    /// An empty ledger for a restored queue. It accepts this flow's messages, and continues their sequence numbers.
    pub(in crate::chaos) fn continued(&self) -> Self {
        let mut ledger = Self::new(self.flow, self.guarantees, 1);
        ledger.extend_to(self.published());
        ledger
    }

    /// Checks the complete deliveries of a restored queue. The original queue must have been drained.
    pub(in crate::chaos) fn check_restored(&self, restored: &Self, bounds: RestoreBounds) -> Result<Checked, String> {
        let Times { sent, confirmed, consumed } = &self.times;
        let acknowledged = self.times.acknowledged(bounds.settled);
        let mut offsets = BTreeMap::new();
        for arrival in &self.copies[0] {
            if matches!(arrival.delivery, Delivery::At(_)) {
                offsets.insert(arrival.sequence, arrival.delivery);
            }
        }
        let mut found = BTreeSet::new();
        let mut previous = None;
        for &Arrival { sequence, delivery } in &restored.copies[0] {
            if sequence >= self.published() {
                continue;
            }
            let problem = if !found.insert(sequence) {
                "twice"
            } else if sent[sequence as usize] > bounds.latest {
                "although it was sent later"
            } else if acknowledged.contains(&sequence) {
                "although it had been acknowledged"
            } else if confirmed.contains_key(&sequence) && previous.replace(sequence) > Some(sequence) {
                "out of order"
            } else if offsets.get(&sequence).is_some_and(|original| *original != delivery) {
                "at another offset"
            } else {
                continue;
            };
            return Err(format!("message {sequence} was restored {problem}"));
        }
        let delivered = sequences(consumed.iter().filter(|delivery| delivery.at <= bounds.latest));
        let live = confirmed.iter().filter(|(sequence, at)| **at < bounds.earliest && !delivered.contains(sequence));
        if let Some((sequence, at)) = live.clone().find(|(sequence, _)| !found.contains(sequence)) {
            let lead = bounds.earliest.since(*at).as_millis();
            return Err(format!("message {sequence} is missing although it was confirmed at least {lead} ms earlier"));
        }
        let later = sent.iter().filter(|at| **at > bounds.latest).count();
        Ok(Checked { live: live.count(), acknowledged: acknowledged.len(), later })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::ledger::Guarantees;

    /// Message `n` is sent at `n`, confirmed at `n + 1`, and consumed at `n + 100`. Message 7 comes again at the end.
    fn check(restored: impl IntoIterator<Item = u64>) -> Result<Checked, String> {
        let mut ledger = Ledger::new(1, Guarantees::QUEUE, 1);
        ledger.extend_to(400);
        let at = WallTime::from_millis;
        let consumed = (0..400).map(|n| Consumed { sequence: n, at: at(n + 100) });
        ledger.times = Times {
            sent: (0..400).map(at).collect(),
            confirmed: (0..400).map(|n| (n, at(n + 1))).collect(),
            consumed: consumed.chain([Consumed { sequence: 7, at: at(500) }]).collect(),
        };
        let mut copy = ledger.continued();
        for sequence in restored {
            copy.copies[0].push(Arrival { sequence, delivery: Delivery::Redelivered });
        }
        ledger.check_restored(&copy, RestoreBounds { settled: at(266), earliest: at(290), latest: at(310) })
    }

    #[test]
    fn messages_near_the_time_and_those_with_a_lost_acknowledgement_are_optional() {
        let expected = Ok(Checked { live: 78, acknowledged: 99, later: 89 });
        assert_eq!(check(211..=288), expected);
        assert_eq!(check([7].into_iter().chain(100..=310)), expected);
    }

    #[test]
    fn each_anomaly_of_a_restore_is_reported() {
        for (result, expected) in [
            (check(212..=288), "211 is missing"),
            (check(211..=287), "288 is missing"),
            (check(211..=311), "311 was restored although it was sent later"),
            (check(99..=288), "99 was restored although it had been acknowledged"),
            (check((211..=288).chain([288])), "288 was restored twice"),
            (check((211..=288).chain([210])), "210 was restored out of order"),
        ] {
            assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{result:?}");
        }
    }
}
