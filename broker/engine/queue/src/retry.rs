//! The delay of a message that a client has returned (`x-delayed-retry-…`).

use serde::{Deserialize, Serialize};

/// The pause before a returned message is delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// `x-delayed-retry-min`: the first pause, in milliseconds.
    pub min: u64,
    /// `x-delayed-retry-max`: the longest pause, in milliseconds.
    pub max: Option<u64>,
    /// `x-delayed-retry-multiplier`: the factor between consecutive pauses. Without it, each pause grows by `min`.
    pub multiplier: Option<u64>,
}

/// No pause is longer than this, in milliseconds: 2³² − 1, about 50 days.
const MAX_PAUSE: u64 = u32::MAX as u64;

impl Retry {
    /// The pause in milliseconds for a message that was returned for the `count`th time.
    #[must_use]
    pub fn pause(&self, count: u32) -> u64 {
        let pause = match self.multiplier {
            None => self.min.saturating_mul(count.into()),
            Some(multiplier) => self.min.saturating_mul(multiplier.saturating_pow(count.saturating_sub(1))),
        };
        pause.min(self.max.unwrap_or(MAX_PAUSE)).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_linearly_or_exponentially_up_to_the_maximum() {
        let pauses = |max, multiplier| {
            let retry = Retry { min: 100, max, multiplier };
            [1, 2, 3, 4, u32::MAX].map(|count| retry.pause(count))
        };
        assert_eq!(pauses(Some(350), None), [100, 200, 300, 350, 350]);
        assert_eq!(pauses(Some(350), Some(1)), [100; 5]);
        assert_eq!(pauses(Some(1_000), Some(3)), [100, 300, 900, 1_000, 1_000]);
        assert_eq!(pauses(None, Some(2)), [100, 200, 400, 800, MAX_PAUSE]);
        assert_eq!(pauses(Some(50), None), [50; 5]);
    }
}
