//! Delays acknowledgements until the next message to the leader, or the next tick. At low rates each would otherwise
//! cost two messages between nodes. They wait only while every consumer has half of its prefetch and of its window
//! left, so no delivery ever waits for them. Reports of written deliveries reopen only the window, so they wait at any
//! prefetch.

use serde::{Deserialize, Serialize};
use warren_queue::Window;
use warren_queue_messages::ToLeader;
use warren_replication::message::SettleReason;

/// Acknowledgements are not delayed while this many messages are held.
const MAX_DELAYED: usize = 32;

/// Bounds of the deliveries since this node last held no message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct AckDelay {
    /// The smallest prefetch of their consumers; 0 if one went to no consumer.
    prefetch: usize,
    /// The bytes of the largest.
    max_weight: usize,
    /// A tick has come since.
    is_due: bool,
}

impl AckDelay {
    /// Records a delivery while `held` others are held. `prefetch` is `None` for a get, and 0 for no limit.
    pub(super) fn delivered(&mut self, held: usize, prefetch: Option<usize>, weight: usize) {
        let prefetch = prefetch.map_or(0, |limit| if limit == 0 { usize::MAX } else { limit });
        (self.prefetch, self.max_weight) = match held {
            0 => (prefetch, weight),
            _ => (self.prefetch.min(prefetch), self.max_weight.max(weight)),
        };
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
    }

    /// Whether these messages may wait while `held` deliveries are held.
    pub(super) fn defers(&mut self, out: &[ToLeader], held: usize, window: Window) -> bool {
        let may_wait = |message: &ToLeader| match message {
            ToLeader::Written { .. } => true,
            ToLeader::Settle { reason: SettleReason::Acked, .. } => 2 * held < self.prefetch,
            _ => false,
        };
        !std::mem::take(&mut self.is_due)
            && (1..MAX_DELAYED).contains(&held)
            && 2 * held < window.messages
            && ((2 * held * self.max_weight) as u64) < window.bytes
            && out.iter().all(may_wait)
    }
}

#[cfg(test)]
mod tests {
    use warren_queue_messages::ConsumerKey;
    use warren_types::{Boot, Incarnation, NodeId, Process};

    use super::*;

    #[test]
    fn the_report_of_a_write_waits_at_any_prefetch_unless_the_window_fills() {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        let consumer = ConsumerKey { process, connection: 1, channel: 1, number: 1 };
        for (weight, waits) in [(100, true), (600_000, false)] {
            let mut ack_delay = AckDelay::default();
            ack_delay.delivered(0, Some(1), weight);
            assert_eq!(ack_delay.defers(&[ToLeader::Written { consumer, messages: 1 }], 1, Window::default()), waits);
        }
    }

    #[test]
    fn acknowledgements_wait_only_while_no_delivery_waits_for_them() {
        let settle = |reason| [ToLeader::Settle { offsets: Vec::new(), reason }];
        let ack = settle(SettleReason::Acked);
        let window = Window::default();
        for (prefetch, weight, held, waits) in [
            (Some(10), 100, 4, true),
            (Some(10), 100, 5, false),
            (Some(1), 100, 1, false),
            (Some(0), 100, 20, true),
            (Some(0), 600_000, 1, false),
            (None, 100, 1, false),
        ] {
            let mut ack_delay = AckDelay::default();
            ack_delay.delivered(0, prefetch, weight);
            ack_delay.delivered(1, Some(0), 1);
            assert_eq!(ack_delay.defers(&ack, held, window), waits, "{prefetch:?} {weight} {held}");
            assert!(!ack_delay.defers(&settle(SettleReason::Rejected), held, window));
            ack_delay.tick();
            assert!(!ack_delay.defers(&ack, held, window));
        }
    }
}
