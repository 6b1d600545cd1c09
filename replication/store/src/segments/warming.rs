//! Decides when to fill a spare segment with zeros. The first write to a block of a file also changes the file's
//! metadata, which about doubles the time of a small commit. Zeros move that cost out of the commit.

use std::time::Instant;

use super::LINGER;

/// A busy period has at least this many small frames.
const BUSY_FRAMES: u32 = 200;
/// The maximum number of segments that are filled per busy period. Queues without a backlog rotate through this many. A
/// growing backlog would need more, but then every byte would be written twice.
const MAX_FILLS: u32 = 3;

/// The current period of small frames. It ends after a pause of [`LINGER`].
#[derive(Default)]
pub(super) struct Warming {
    last_frame: Option<Instant>,
    frames: u32,
    fills: u32,
}

impl Warming {
    /// Counts the small frames since the last call.
    pub(super) fn record(&mut self, frames: u32, now: Instant) {
        if frames > 0 {
            self.last_frame = Some(now);
            self.frames = self.frames.saturating_add(frames);
        } else if self.last_frame.is_some_and(|last| now - last >= LINGER) {
            *self = Self::default();
        }
    }

    /// The number of spare segments to keep, regardless of how long the active segment takes to fill.
    pub(super) fn reserve(&self) -> usize {
        usize::from(self.frames >= BUSY_FRAMES)
    }

    /// Whether a missing spare segment should be created now. Counts it if so.
    pub(super) fn take_spare(&mut self) -> bool {
        let is_due = self.reserve() > 0 && self.fills < MAX_FILLS;
        self.fills += u32::from(is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_period_gets_a_limited_number_of_spare_segments() {
        let mut warming = Warming::default();
        let start = Instant::now();
        let fills = |warming: &mut Warming| (0..10).filter(|_| warming.take_spare()).count();
        warming.record(BUSY_FRAMES - 1, start);
        assert_eq!((warming.reserve(), fills(&mut warming)), (0, 0));
        warming.record(1, start);
        assert_eq!((warming.reserve(), fills(&mut warming)), (1, 3));
        warming.record(0, start + LINGER / 2);
        assert_eq!((warming.reserve(), fills(&mut warming)), (1, 0));
        warming.record(0, start + LINGER);
        assert_eq!(warming.reserve(), 0);
        warming.record(BUSY_FRAMES, start + LINGER * 2);
        assert_eq!(fills(&mut warming), 3);
    }
}
