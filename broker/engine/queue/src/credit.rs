//! Credit-based flow control. Unlike a prefetch, credit is not renewed by acknowledgements.

use serde::{Deserialize, Serialize};

/// The number of messages that a consumer may still be sent. The default is unlimited.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Credit {
    /// Deliveries since the consumer was attached, modulo 2³².
    sent: u32,
    left: Option<u32>,
}

impl Credit {
    /// Replaces the credit. It was granted after `received` deliveries, so later ones count against it.
    pub(crate) fn grant(&mut self, received: u32, credit: u32) {
        self.left = Some(credit.saturating_sub(self.sent.wrapping_sub(received)));
    }

    pub(crate) fn spend(&mut self) {
        self.sent = self.sent.wrapping_add(1);
        self.left = self.left.map(|left| left.saturating_sub(1));
    }

    /// Undoes [`Self::spend`] for a delivery that was never sent.
    pub(crate) fn refund(&mut self) {
        self.sent = self.sent.wrapping_sub(1);
        self.left = self.left.map(|left| left.saturating_add(1));
    }

    /// Drops the remaining credit.
    pub(crate) fn drain(&mut self) {
        self.left = Some(0);
    }

    pub(crate) fn left(self) -> u32 {
        self.left.unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_in_flight_count_against_new_credit_across_the_wrap() {
        let mut credit = Credit { sent: u32::MAX - 1, left: None };
        (0..3).for_each(|_| credit.spend());
        credit.grant(u32::MAX, 5);
        assert_eq!(credit.left(), 3);
        credit.grant(u32::MAX, 1);
        assert_eq!(credit.left(), 0);
    }
}
