//! Matches the broker's answers with publishes.

use std::collections::BTreeMap;

use rustc_hash::FxHashSet;
use warren_amqp::ShortStr;

use super::message::Identity;
use super::undecided::Ticket;

/// Where a message was published, and which message it is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) exchange: ShortStr,
    pub(crate) key: ShortStr,
    pub(crate) id: Identity,
}

/// Publishes that the broker has not answered.
#[derive(Debug, Default)]
pub(crate) struct PendingPublishes {
    last: u64,
    sent: BTreeMap<u64, (Ticket, Address)>,
    /// Those that came back because no queue gets them. The broker confirms them, too.
    unroutable: FxHashSet<Address>,
}

impl PendingPublishes {
    /// A message was published.
    pub(crate) fn sent(&mut self, ticket: Ticket, address: Address) {
        self.last += 1;
        self.sent.insert(self.last, (ticket, address));
    }

    /// A message came back.
    pub(crate) fn returned(&mut self, address: Address) {
        // Its confirm follows. So the set is no larger than the number of unanswered publishes.
        if !self.sent.is_empty() {
            self.unroutable.insert(address);
        }
    }

    /// The broker's answer to one publish, or to all up to it. Returns whether each message has
    /// arrived.
    pub(crate) fn answered(&mut self, sequence: u64, multiple: bool, taken: bool) -> Vec<(Ticket, bool)> {
        let answered = if multiple {
            let later = self.sent.split_off(&(sequence + 1));
            std::mem::replace(&mut self.sent, later)
        } else {
            self.sent.remove_entry(&sequence).into_iter().collect()
        };
        let arrived = |(ticket, address)| (ticket, !self.unroutable.remove(&address) && taken);
        answered.into_values().map(arrived).collect()
    }

    /// Whether all publishes are answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.sent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::undecided::Purpose;

    #[test]
    fn a_returned_message_has_not_arrived_though_it_is_confirmed() {
        let mut publisher = PendingPublishes::default();
        let ticket = |tag| Ticket { tag, purpose: Purpose::Commit };
        let address = |id: &'static str| Address {
            exchange: ShortStr::EMPTY,
            key: ShortStr::EMPTY,
            id: Identity { message_id: "m".into(), attempt: id.into() },
        };
        for (tag, id) in [(7, "a"), (8, "b"), (9, "c")] {
            publisher.sent(ticket(tag), address(id));
        }
        publisher.returned(address("b"));
        assert_eq!(publisher.answered(2, true, true), [(ticket(7), true), (ticket(8), false)]);
        assert_eq!(publisher.answered(3, false, false), [(ticket(9), false)]);
        assert!(publisher.is_idle() && publisher.unroutable.is_empty());
    }
}
