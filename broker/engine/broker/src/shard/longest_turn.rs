//! The longest recent turn of a node's shards. Reading it does not reset it, so any number of scrapers see the same value.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use warren_types::Moment;

const MINUTE: u64 = 60_000_000;

/// One slot for even minutes and one for odd ones. A slot has the minute in its upper half and the microseconds in its
/// lower half, so the maximum prefers the later minute.
#[derive(Debug, Default)]
pub(super) struct LongestTurn([AtomicU64; 2]);

impl LongestTurn {
    pub(super) fn record(&self, began: Moment, ended: Moment) {
        let minute = ended.0 / MINUTE;
        let slot = &self.0[minute as usize % 2];
        let value = minute << 32 | ended.micros_since(began).min(u32::MAX.into());
        // Shards share the slot, and most turns need not write to it.
        if slot.load(Relaxed) < value {
            slot.fetch_max(value, Relaxed);
        }
    }

    pub(super) fn get(&self, now: Moment) -> Duration {
        let recent = self.0.iter().map(|slot| slot.load(Relaxed)).filter(|value| (value >> 32) + 1 >= now.0 / MINUTE);
        Duration::from_micros(recent.map(|value| value & u64::from(u32::MAX)).max().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_is_reported_until_the_next_minute_ends() {
        let turns = LongestTurn::default();
        let mut seen = Vec::new();
        for (minute, micros) in [(0, 900), (0, 5), (1, 70), (2, 3), (5, 0)] {
            let ended = Moment(minute * MINUTE + micros);
            turns.record(Moment(minute * MINUTE), ended);
            seen.push(turns.get(ended).as_micros());
        }
        assert_eq!(seen, [900, 900, 900, 70, 0]);
    }
}
