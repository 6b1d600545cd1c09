//! Mandatory publishes that cancel or reschedule the messages of a delayed-message exchange. Such a command is returned
//! to the client if it matches no message, so the channel retains it until the queue has answered.

use std::collections::BTreeMap;

use warren_message::Message;

/// The unanswered commands by sequence number. The connection's publish budget bounds them.
#[derive(Debug, Default)]
pub(super) struct ScheduleCommands(BTreeMap<u64, Message>);

impl ScheduleCommands {
    pub(super) fn insert(&mut self, sequence: u64, message: Message) {
        self.0.insert(sequence, message);
    }

    /// Removes the commands in these inclusive ranges of sequence numbers.
    pub(super) fn remove(&mut self, ranges: &[(u64, u64)]) -> Vec<Message> {
        let mut removed = Vec::new();
        if !self.0.is_empty() {
            for &(first, last) in ranges {
                removed.extend(self.0.extract_if(first..=last, |_, _| true).map(|(_, message)| message));
            }
        }
        removed
    }
}
