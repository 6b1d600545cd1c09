//! Support for readers that bypass the shard, such as backups and the scrubber (§5.4).

use std::ops::Range;

use warren_types::{Clock, Damage, Index, Position};

use super::Replica;
use crate::archive::Run;
use crate::log::position_in;
use crate::step::Action;

/// The log that a replica expected its store to hold at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLog {
    /// The entry before the first one in the store.
    pub base: Index,
    /// The entries up to `base` that readers must fetch from the bucket.
    pub offloaded: Range<Index>,
    /// The runs of the archive, if any entries are offloaded.
    pub runs: Vec<Run>,
    /// The last entry that is certain to be in the store.
    pub durable: Index,
    /// The commit index, as far as the replica knows it.
    pub commit: Index,
    /// The damage that the replica knows of.
    pub damage: Option<Damage>,
    /// The first position of each epoch.
    pub history: Vec<Position>,
}

impl StoredLog {
    /// The position of the entry at an index up to `durable`.
    #[must_use]
    pub fn position(&self, index: Index) -> Position {
        position_in(&self.history, index)
    }

    /// Whether the log has another entry at this position's index. Beyond `durable`, the store may still hold entries
    /// whose truncation is being written, so nothing there is a contradiction.
    #[must_use]
    pub fn contradicts(&self, position: Position) -> bool {
        position.index <= self.durable && self.position(position.index) != position
    }
}

impl Replica {
    /// The entries that the store must hold now.
    #[must_use]
    pub fn stored_log(&self) -> StoredLog {
        let offloaded = self.offloaded();
        StoredLog {
            base: self.local_base(),
            runs: self.archive().filter(|_| !offloaded.is_empty()).map_or(Vec::new(), |archive| archive.runs.clone()),
            offloaded,
            durable: self.durable(),
            commit: self.commit(),
            damage: self.damage(),
            history: self.state.log.history().to_vec(),
        }
    }

    /// Replaces a damaged checkpoint in the store with a new one from memory, without releasing entries.
    ///
    /// Does nothing if the replica is lost, because a valid checkpoint would hide the loss from the next process. Also
    /// does nothing if the state is ahead of the disk, in which case a checkpoint is already being written.
    pub fn rewrite_checkpoint(&mut self, clock: Clock, out: &mut Vec<Action>) {
        if !self.state.damaged.is_lost() && self.commit() <= self.durable() {
            let now = self.set_clock(clock);
            self.state.take_checkpoint(now, Index(0), out);
        }
    }
}
