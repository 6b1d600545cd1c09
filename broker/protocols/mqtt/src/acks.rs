//! Orders the `PUBACK` and `PUBREC` packets. Queues confirm in any order, but MQTT requires the order of the publishes.

use std::collections::VecDeque;

use warren_client_layer::channel::Confirm;
use warren_mqtt::{QoS, Reason};

use crate::progress::Ticket;
use crate::subscriptions::Paths;

/// The answer to a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) id: u16,
    pub(crate) qos: QoS,
    pub(crate) reason: Reason,
    /// The change of the session's progress that must be stored first.
    pub(crate) after: Ticket,
    /// The paths on which the message returns to its publisher.
    pub(crate) echoes: Paths,
}

impl Answer {
    #[inline]
    pub(crate) fn new(id: u16, qos: QoS) -> Self {
        Self { id, qos, reason: Reason::SUCCESS, after: Ticket::default(), echoes: Paths::default() }
    }
}

#[derive(Debug)]
struct Entry {
    /// The publish's confirm tag, or the previous tag if it was not routed.
    tag: u64,
    /// Whether all queues have accepted it; `None` until they have answered.
    is_accepted: Option<bool>,
    answer: Answer,
}

/// The QoS 1 and 2 publishes that the client waits for.
#[derive(Debug, Default)]
pub(crate) struct Acks {
    entries: VecDeque<Entry>,
    last_tag: u64,
    /// All tags up to this one have their confirm.
    confirmed: u64,
}

impl Acks {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds a publish of any QoS that the channel has taken.
    #[inline]
    pub(crate) fn on_routed(&mut self, answer: Answer) {
        self.last_tag += 1;
        self.push(answer, None);
    }

    /// Adds a publish that no queue has to confirm.
    pub(crate) fn on_skipped(&mut self, answer: Answer) {
        self.push(answer, Some(true));
    }

    #[inline]
    fn push(&mut self, answer: Answer, is_accepted: Option<bool>) {
        if answer.qos != QoS::AtMostOnce {
            self.entries.push_back(Entry { tag: self.last_tag, is_accepted, answer });
        }
    }

    pub(crate) fn on_confirm(&mut self, confirm: Confirm) {
        let (tag, is_accepted) = match confirm {
            Confirm::Ack { tag, multiple: true } => return self.confirmed = tag,
            Confirm::Ack { tag, multiple: false } => (tag, true),
            Confirm::Nack { tag } => (tag, false),
        };
        if let Some(entry) = self.entry(tag) {
            entry.is_accepted.get_or_insert(is_accepted);
        }
    }

    /// A queue has rejected the publish with this tag.
    pub(crate) fn on_rejection(&mut self, tag: u64, reason: Reason) {
        if let Some(entry) = self.entry(tag).filter(|entry| entry.is_accepted.is_none()) {
            entry.is_accepted = Some(false);
            entry.answer.reason = reason;
        }
    }

    fn entry(&mut self, tag: u64) -> Option<&mut Entry> {
        let index = self.entries.partition_point(|entry| entry.tag < tag);
        self.entries.get_mut(index).filter(|entry| entry.tag == tag)
    }

    /// Takes the next answer if it is due, with whether all queues have accepted its publish.
    #[inline]
    pub(crate) fn pop_due(&mut self, stored: Ticket) -> Option<(Answer, bool)> {
        let is_due = |entry: &mut Entry| {
            (entry.is_accepted.is_some() || entry.tag <= self.confirmed) && entry.answer.after <= stored
        };
        self.entries.pop_front_if(is_due).map(|entry| (entry.answer, entry.is_accepted.unwrap_or(true)))
    }

    pub(crate) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(acks: &mut Acks) -> Vec<(u16, bool)> {
        std::iter::from_fn(|| acks.pop_due(Ticket::default())).map(|(answer, is_ok)| (answer.id, is_ok)).collect()
    }

    #[test]
    fn answers_keep_the_order_of_the_publishes() {
        let mut acks = Acks::default();
        acks.on_routed(Answer::new(1, QoS::AtLeastOnce));
        acks.on_routed(Answer::new(0, QoS::AtMostOnce));
        acks.on_skipped(Answer::new(2, QoS::ExactlyOnce));
        (3..=5).for_each(|id| acks.on_routed(Answer::new(id, QoS::AtLeastOnce)));
        // The second tag is that of the QoS 0 publish.
        [Confirm::Nack { tag: 2 }, Confirm::Nack { tag: 3 }].into_iter().for_each(|nack| acks.on_confirm(nack));
        acks.on_confirm(Confirm::Ack { tag: 5, multiple: false });
        assert_eq!(due(&mut acks), []);
        acks.on_confirm(Confirm::Ack { tag: 1, multiple: false });
        assert_eq!(due(&mut acks), [(1, true), (2, true), (3, false)]);
        acks.on_confirm(Confirm::Ack { tag: 4, multiple: true });
        assert_eq!(due(&mut acks), [(4, true), (5, true)]);
    }
}
