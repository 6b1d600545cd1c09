//! The index of a delay queue's messages: their IDs, and the new times of those that were moved. Each message with an
//! ID takes 24 bytes, for a hash of the ID and the offset.
//!
//! The index is derived from the log alone, so every leader builds the same.

use std::collections::{BTreeMap, BTreeSet};

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_message::{Envelope, Message, ScheduleCommand};
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_ranges::{PackedSet, RangeSet};

use crate::dedup_keys;
use crate::schedule::StoredCommand;

/// The IDs of settled messages are not swept while there are fewer than this.
const MIN_CLEANUP: usize = 1_024;

/// A 128-bit hash. Collisions are negligible, so a message is found without being read.
type Id = (u64, u64);

/// The new time of a message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Moved {
    /// The command that moved the message. It stays live for as long as the message.
    command: u64,
    due: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Schedule {
    /// IDs with offsets, including those of some settled messages.
    ids: PackedSet<(Id, u64)>,
    swept_to: Option<(Id, u64)>,
    moved: BTreeMap<u64, Moved>,
    /// Commands in the log, with the number of messages that still need them.
    commands: FxHashMap<u64, usize>,
    /// Messages that are about to be moved, with the latest such command. They are not due before it is committed.
    moving: FxHashMap<u64, u64>,
    /// The cancelled messages and finished commands that are still to be settled.
    finished: BTreeSet<u64>,
}

fn id_of(id: &[u8]) -> Id {
    let hash = dedup_keys::hash(id.iter());
    ((hash >> 64) as u64, hash as u64)
}

impl Schedule {
    /// Indexes a committed message, or applies it if it is a command. `time` is that of its entry. Returns true for a
    /// command, which must not be added to the queue.
    pub(super) fn take(
        &mut self,
        queue: &mut Queue<ConsumerKey>,
        time: u64,
        offset: u64,
        message: &Message,
        envelope: &Envelope,
    ) -> bool {
        if let Some(taken) = StoredCommand::read(message) {
            self.apply(queue, time, offset, &taken);
            return true;
        }
        if let Some(id) = envelope.id.as_ref().filter(|id| !id.is_empty()) {
            self.ids.insert((id_of(id), offset));
        }
        false
    }

    /// Applies a committed command.
    fn apply(&mut self, queue: &mut Queue<ConsumerKey>, time: u64, command: u64, taken: &StoredCommand) {
        for &target in &taken.targets {
            match taken.command {
                ScheduleCommand::Cancel => {
                    if queue.contains(target) {
                        queue.settle(target);
                        self.finished.insert(target);
                    }
                }
                ScheduleCommand::Move(delay) => {
                    let is_latest = self.moving.get(&target).is_none_or(|latest| *latest == command);
                    let due = time.saturating_add(delay.into());
                    if queue.delay(target, is_latest.then_some(due)) {
                        if is_latest {
                            self.moving.remove(&target);
                        }
                        let before = self.moved.insert(target, Moved { command, due });
                        *self.commands.entry(command).or_default() += 1;
                        self.release_command(before);
                    }
                }
            }
        }
        if !self.commands.contains_key(&command) {
            self.finished.insert(command);
        }
    }

    /// A message no longer needs its command.
    fn release_command(&mut self, moved: Option<Moved>) {
        let Some(Moved { command, .. }) = moved else { return };
        let Some(needed) = self.commands.get_mut(&command) else { return };
        *needed -= 1;
        if *needed == 0 {
            self.commands.remove(&command);
            self.finished.insert(command);
        }
    }

    /// A message or a command has left the log permanently. `live` are those that remain.
    pub(super) fn settled(&mut self, offset: u64, live: &RangeSet) {
        if self.ids.len() > MIN_CLEANUP && self.ids.len() as u64 > live.len() * 2 {
            match live.is_empty() {
                true => self.ids = PackedSet::default(),
                false => self.ids.sweep(&mut self.swept_to, |(_, offset)| live.contains(offset)),
            }
        }
        if self.moved.is_empty() && self.moving.is_empty() && self.finished.is_empty() {
            return;
        }
        let moved = self.moved.remove(&offset);
        self.moving.remove(&offset);
        self.release_command(moved);
        self.finished.remove(&offset);
    }

    /// Takes the offsets that are to be settled, ascending.
    pub(super) fn take_finished(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.finished).into_iter().collect()
    }

    /// The waiting messages with this ID, ascending.
    pub(super) fn waiting(&self, queue: &Queue<ConsumerKey>, id: &[u8]) -> Vec<u64> {
        let id = id_of(id);
        let all = self.ids.iter_from((id, 0)).map_while(|(found, offset)| (found == id).then_some(offset));
        all.filter(|offset| queue.is_ready(*offset) || queue.is_delayed(*offset)).collect()
    }

    /// Suspends these messages until the proposed command that moves them is committed.
    pub(super) fn moving(&mut self, queue: &mut Queue<ConsumerKey>, targets: &[u64], command: u64) {
        for &target in targets {
            queue.delay(target, None);
            self.moving.insert(target, command);
        }
    }

    /// Selects the due messages among those whose delay has `ended`. A message that was moved more than once may have
    /// reached an outdated time, and is delayed again.
    pub(super) fn due(&self, queue: &mut Queue<ConsumerKey>, ended: Vec<u64>, now: u64) -> Vec<u64> {
        let mut due = ended;
        due.retain(|offset| {
            let later = match self.moved.get(offset) {
                _ if self.moving.contains_key(offset) => Some(None),
                Some(moved) if moved.due > now => Some(Some(moved.due)),
                _ => None,
            };
            later.is_none_or(|until| !queue.delay(*offset, until))
        });
        due
    }

    /// Up to `limit` due times and offsets that follow `after`, ascending.
    pub(super) fn after(&self, queue: &Queue<ConsumerKey>, after: (u64, u64), limit: usize) -> Vec<(u64, u64)> {
        let mut found = queue.due_after(after, limit);
        let moved = self.moved.iter().map(|(offset, moved)| (moved.due, *offset));
        found.extend(moved.filter(|place| *place > after && queue.is_delayed(place.1)));
        found.sort_unstable();
        found.truncate(limit);
        found
    }
}
