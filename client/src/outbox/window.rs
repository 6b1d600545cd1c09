//! Limits the messages in flight, without letting an unavailable queue use up the limit.
//!
//! A message is *overdue* when its confirm takes longer than [`OVERDUE`]. It then makes room for other messages, and
//! counts against its destination instead. A destination with many overdue messages is *stalled*, and gets no more.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::sync::watch;

use super::{Destination, MAX_BATCH_BYTES, MIN_SIZE, Row};

pub(super) const OVERDUE: Duration = Duration::from_secs(1);
/// The size of all messages in flight at which no further batch starts.
const MAX_BYTES: usize = 32 << 20;
/// The size of a destination's overdue messages at which it is stalled.
const STALLED_BYTES: usize = 100 * MIN_SIZE;

/// The messages that an outbox has in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct Window(watch::Sender<Usage>);

#[derive(Debug, Default)]
struct Usage {
    numbers: BTreeSet<i64>,
    bytes: usize,
    /// The size of the messages that are not overdue.
    recent_bytes: usize,
    overdue_bytes: HashMap<Destination, usize>,
}

impl Usage {
    fn has_room(&self) -> bool {
        self.recent_bytes < MAX_BATCH_BYTES && self.bytes < MAX_BYTES
    }
}

impl Window {
    /// Waits until another batch may start.
    pub(super) async fn until_room(&self) {
        // The channel stays open, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(Usage::has_room).await;
    }

    /// The numbers of the rows in flight, from `first` on.
    pub(super) fn numbers_from(&self, first: i64) -> Vec<i64> {
        self.0.borrow().numbers.range(first..).copied().collect()
    }

    pub(super) fn stalled(&self) -> Vec<Destination> {
        let usage = self.0.borrow();
        usage.overdue_bytes.iter().filter(|(_, bytes)| **bytes >= STALLED_BYTES).map(|(to, _)| to.clone()).collect()
    }

    /// Whether a row is neither in flight nor for a stalled destination.
    pub(super) fn admits(&self, row: &Row) -> bool {
        let usage = self.0.borrow();
        let overdue = usage.overdue_bytes.get(&row.destination());
        !usage.numbers.contains(&row.number) && overdue.is_none_or(|bytes| *bytes < STALLED_BYTES)
    }

    pub(super) fn enter(&self, row: &Row) -> Slot {
        let bytes = row.weight();
        self.0.send_modify(|usage| {
            usage.numbers.insert(row.number);
            usage.bytes += bytes;
            usage.recent_bytes += bytes;
        });
        Slot { window: self.clone(), number: row.number, destination: row.destination(), bytes, is_overdue: false }
    }
}

/// A message's share of the window, until it is dropped.
pub(super) struct Slot {
    window: Window,
    number: i64,
    destination: Destination,
    bytes: usize,
    is_overdue: bool,
}

impl Slot {
    pub(super) const fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    pub(super) fn mark_overdue(&mut self) {
        if self.is_overdue {
            return;
        }
        self.is_overdue = true;
        self.window.0.send_modify(|usage| {
            usage.recent_bytes -= self.bytes;
            *usage.overdue_bytes.entry(self.destination.clone()).or_default() += self.bytes;
        });
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.window.0.send_modify(|usage| {
            usage.numbers.remove(&self.number);
            usage.bytes -= self.bytes;
            if !self.is_overdue {
                usage.recent_bytes -= self.bytes;
            } else if let Some(bytes) = usage.overdue_bytes.get_mut(&self.destination) {
                *bytes -= self.bytes;
                if *bytes == 0 {
                    usage.overdue_bytes.remove(&self.destination);
                }
            }
        });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Message;
    use crate::outbox::delivery;

    #[test]
    fn overdue_messages_block_only_their_destination() {
        let row = |number, queue: &str| Row { number, ..delivery::row(&Message::to_queue(queue)).unwrap() };
        let window = Window::default();
        let mut slots = Vec::from_iter((1..2000).map(|number| window.enter(&row(number, "down"))));
        assert!(!window.0.borrow().has_room());
        slots.iter_mut().for_each(Slot::mark_overdue);
        assert!(window.0.borrow().has_room() && window.admits(&row(0, "up")));
        assert!(!window.admits(&row(0, "down")) && !window.admits(&row(1, "up")));
        drop(slots);
        assert!(window.admits(&row(1, "down")) && window.stalled().is_empty());
    }
}
