//! The processes that a queue's leader may send messages to (§6.7).
//!
//! A leader records a process in the log before it delivers to it. A deposed leader cannot commit, so
//! it cannot reach any other process. Its successor therefore has to fence only the recorded ones,
//! and needs no lease to expire if all of them answer.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};
use warren_types::{Index, Process, mutate};

use crate::codec::{Malformed, Reader, Writer};

/// The note in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recipients {
    /// The catalog's generation when the note was written. The note is invalid in any other generation.
    pub generation: u32,
    /// The processes whose clients may receive or hold messages, and the leader's own while it dead-letters.
    pub processes: Vec<Process>,
    /// Consumers on several processes share the queue, so none of them can rely on the order of
    /// messages, and the leader moves no message to another queue.
    pub is_unordered: bool,
}

impl Recipients {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.generation);
        out.put_u8(self.is_unordered.into());
        out.put_varint(self.processes.len() as u64);
        self.processes.iter().for_each(|process| out.put_process(*process));
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let generation = from.u32()?;
        let is_unordered = from.u8()? != 0;
        let processes = (0..from.count(24)?).map(|_| from.process()).collect::<Result<_, _>>()?;
        Ok(Self { generation, processes, is_unordered })
    }
}

/// A leader's recipients, and the extent to which the log guarantees them to a successor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recorder {
    current: Recipients,
    /// The log has a note of this generation, committed or not.
    is_noted: bool,
    change: Option<Change>,
    /// The entry with the last note that allows more than the one before it.
    widened_at: Index,
}

/// The difference between the recipients and the last note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Change {
    /// The last note still covers everything that the leader does.
    Narrowed,
    Widened,
}

impl Recorder {
    /// Continues from the last note of the inherited log. Returns that note if it is still valid.
    pub fn inherit<'a>(&mut self, noted: Option<&'a Recipients>) -> Option<&'a Recipients> {
        let generation = self.current.generation;
        let noted = noted?;
        let is_valid = noted.generation == generation;
        mutate!(TrustVoidRecipients: let is_valid = true);
        if !is_valid {
            return None;
        }
        *self = Self { current: Recipients { generation, ..noted.clone() }, is_noted: true, ..Self::default() };
        Some(noted)
    }

    /// Adopts the catalog's generation. A new generation invalidates all earlier notes.
    pub fn set_generation(&mut self, generation: u32) {
        if std::mem::replace(&mut self.current.generation, generation) != generation {
            self.is_noted = false;
            self.widened_at = Index(0);
            self.change = (!self.current.processes.is_empty()).then_some(Change::Widened);
        }
    }

    /// The recipients, including changes that are not committed.
    #[must_use]
    pub fn current(&self) -> &Recipients {
        &self.current
    }

    /// Adds a process. Returns whether it is new.
    pub fn add(&mut self, process: Process) -> bool {
        let is_new = !self.current.processes.contains(&process);
        if is_new {
            self.current.processes.push(process);
            self.change = Some(Change::Widened);
        }
        is_new
    }

    /// Removes the processes that `is_kept` rejects. They must hold no message and get none from now on.
    pub fn retain(&mut self, is_kept: impl FnMut(&Process) -> bool) {
        let before = self.current.processes.len();
        self.current.processes.retain(is_kept);
        if self.current.processes.len() < before {
            self.change = self.change.max(Some(Change::Narrowed));
        }
    }

    /// Sets [`Recipients::is_unordered`].
    pub fn set_unordered(&mut self, is_unordered: bool) {
        if std::mem::replace(&mut self.current.is_unordered, is_unordered) != is_unordered {
            self.change = self.change.max(Some(if is_unordered { Change::Narrowed } else { Change::Widened }));
        }
    }

    /// Writes a note if the recipients have changed. `propose` returns the entry that will hold it.
    pub fn write(&mut self, propose: impl FnOnce(Recipients) -> Index) {
        let Some(change) = self.change.take() else { return };
        let entry = propose(self.current.clone());
        // A successor without any note waits for the leases, so the first note restricts nothing.
        if std::mem::replace(&mut self.is_noted, true) && change == Change::Widened {
            self.widened_at = entry;
        }
    }

    /// Whether every note that a successor can inherit covers the current recipients.
    #[must_use]
    pub fn is_in_force(&self, committed: Index) -> bool {
        mutate!(DeliverUnrecorded: return true);
        !self.is_noted || self.change != Some(Change::Widened) && committed >= self.widened_at
    }
}
