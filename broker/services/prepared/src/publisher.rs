//! Matches confirms and returns with publishes.

use std::collections::BTreeMap;

use rustc_hash::FxHashSet;
use warren_amqp::ShortStr;

use super::message::Identity;
use super::undecided::Ticket;

/// The destination and identity of a published message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) exchange: ShortStr,
    pub(crate) key: ShortStr,
    pub(crate) id: Identity,
}

/// Unconfirmed publishes.
#[derive(Debug, Default)]
pub(crate) struct PendingPublishes {
    last_sequence: u64,
    sent: BTreeMap<u64, (Ticket, Address)>,
    /// Publishes that were returned as unroutable. The broker still confirms them.
    unroutable: FxHashSet<Address>,
}

impl PendingPublishes {
    pub(crate) fn on_publish(&mut self, ticket: Ticket, address: Address) {
        self.last_sequence += 1;
        self.sent.insert(self.last_sequence, (ticket, address));
    }

    pub(crate) fn on_return(&mut self, address: Address) {
        // A confirm follows each return, so the number of unconfirmed publishes bounds the set.
        if !self.sent.is_empty() {
            self.unroutable.insert(address);
        }
    }

    /// Handles an ack or a nack. Returns the publishes that it covers, and whether each was enqueued.
    pub(crate) fn on_confirm(&mut self, sequence: u64, multiple: bool, is_ack: bool) -> Vec<(Ticket, bool)> {
        let answered = if multiple {
            let later = self.sent.split_off(&(sequence + 1));
            std::mem::replace(&mut self.sent, later)
        } else {
            self.sent.remove_entry(&sequence).into_iter().collect()
        };
        let is_enqueued = |(ticket, address)| (ticket, !self.unroutable.remove(&address) && is_ack);
        answered.into_values().map(is_enqueued).collect()
    }

    /// Whether no confirm is outstanding.
    pub(crate) fn is_idle(&self) -> bool {
        self.sent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::undecided::Purpose;

    #[test]
    fn a_returned_message_fails_despite_its_confirm() {
        let mut publisher = PendingPublishes::default();
        let ticket = |tag| Ticket { tag, purpose: Purpose::Commit };
        let address = |id: &'static str| Address {
            exchange: ShortStr::EMPTY,
            key: ShortStr::EMPTY,
            id: Identity { message_id: "m".into(), attempt: id.into() },
        };
        for (tag, id) in [(7, "a"), (8, "b"), (9, "c")] {
            publisher.on_publish(ticket(tag), address(id));
        }
        publisher.on_return(address("b"));
        assert_eq!(publisher.on_confirm(2, true, true), [(ticket(7), true), (ticket(8), false)]);
        assert_eq!(publisher.on_confirm(3, false, false), [(ticket(9), false)]);
        assert!(publisher.is_idle() && publisher.unroutable.is_empty());
    }
}
