//! The stored form of schedule commands.
//!
//! A leader stores a command in place of the publish that carried it, together with the offsets of the messages that it
//! applies to. A later leader therefore gets the same result, even if other messages with that ID have arrived since.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use warren_message::{Message, ScheduleCommand};

/// The exchange of a stored command. It is not UTF-8, so no exchange has this name.
const MARK: &[u8] = &[0xff];

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCommand {
    /// The action on the messages.
    pub command: ScheduleCommand,
    /// Their offsets.
    pub targets: Vec<u64>,
}

impl StoredCommand {
    /// The message that stores the command.
    #[must_use]
    pub fn write(&self) -> Message {
        let mut body = BytesMut::with_capacity(4 + 8 * self.targets.len());
        body.put_u32_le(self.command.code());
        self.targets.iter().for_each(|target| body.put_u64_le(*target));
        // Earlier releases expect valid, empty properties.
        Message::bare(Bytes::from_static(MARK), Bytes::new(), Bytes::from_static(&[0, 0]), body.freeze())
    }

    /// The command that a message of the log stores, if any.
    #[must_use]
    pub fn read(message: &Message) -> Option<Self> {
        let (code, targets) = message.body.split_first_chunk().filter(|_| message.exchange == MARK)?;
        let targets = targets.as_chunks().0.iter().map(|target| u64::from_le_bytes(*target)).collect();
        Some(Self { command: ScheduleCommand::from_code(u32::from_le_bytes(*code)), targets })
    }
}

/// When the messages of a delay queue are due, derived from its log. Backups read the log without a leader.
#[derive(Clone, Debug, Default)]
pub struct DueTimes {
    /// By offset: the new time of a message that was moved; `None` if it was cancelled.
    changed: BTreeMap<u64, Option<u64>>,
}

impl DueTimes {
    /// Processes the next message of the log; `time` is that of its entry.
    pub fn learn(&mut self, time: u64, message: &Message) {
        let Some(StoredCommand { command, targets }) = StoredCommand::read(message) else { return };
        let due = match command {
            ScheduleCommand::Cancel => None,
            ScheduleCommand::Move(delay) => Some(time.saturating_add(delay.into())),
        };
        self.changed.extend(targets.into_iter().map(|target| (target, due)));
    }

    /// When a message is due, in milliseconds since 1970. `None` if it was cancelled, or is a command.
    #[must_use]
    pub fn of(&self, offset: u64, time: u64, message: &Message) -> Option<u64> {
        if message.exchange == MARK {
            return None;
        }
        let delay = || message.envelope().annotations.delay.unwrap_or(0);
        self.changed.get(&offset).copied().unwrap_or_else(|| Some(time.saturating_add(delay().into())))
    }
}

#[cfg(test)]
mod tests {
    use warren_message::{Annotations, Envelope};

    use super::*;

    #[test]
    fn a_command_round_trips() {
        for command in [ScheduleCommand::Cancel, ScheduleCommand::Move(1), ScheduleCommand::Move(u32::MAX)] {
            let stored = StoredCommand { command, targets: vec![0, 5, u64::MAX] };
            assert_eq!(StoredCommand::read(&stored.write()), Some(stored));
        }
        assert_eq!(StoredCommand::read(&Message { body: Bytes::from_static(&[0; 12]), ..Message::default() }), None);
    }

    #[test]
    fn due_times_are_derived_from_the_log() {
        let annotations = Annotations { delay: Some(50), ..Annotations::default() };
        let delayed =
            Message { envelope: Envelope { annotations, ..Envelope::default() }.encode(), ..Message::default() };
        let command = |command, target| StoredCommand { command, targets: vec![target] }.write();
        let mut due = DueTimes::default();
        let log =
            [&delayed, &delayed, &delayed, &command(ScheduleCommand::Move(9), 1), &command(ScheduleCommand::Cancel, 2)];
        log.iter().zip(100..).for_each(|(message, time)| due.learn(time, message));
        let due_times: Vec<_> =
            log.iter().zip(0..).map(|(message, offset)| due.of(offset, 100 + offset, message)).collect();
        assert_eq!(due_times, [Some(150), Some(112), None, None, None]);
        assert_eq!(due.of(9, 100, &Message::default()), Some(100));
    }
}
