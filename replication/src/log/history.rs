//! The epoch history of a log. It identifies the entry at each index, and shows where two logs diverge (§5.2) and which
//! offsets an unclean leader must skip (§6.3).

use warren_types::{Epoch, Index, Offset, Position};

use super::Log;

/// The number of offsets that an unclean leader skips for each epoch since the last unclean start in its log. No other
/// log can have assigned that many offsets beyond the end of this one in those epochs (§6.3).
const GAP: u64 = 1 << 32;

impl Log {
    pub(crate) fn history(&self) -> &[Position] {
        &self.history
    }

    /// The starts of epochs that are marked unclean, oldest first.
    pub(crate) fn unclean(&self) -> &[Position] {
        &self.unclean
    }

    /// The last epoch start that is marked unclean, or 0 if there is none.
    pub(crate) fn last_unclean(&self) -> Position {
        self.unclean.last().copied().unwrap_or_default()
    }

    /// The next offset if this epoch starts uncleanly (§6.3 †). It skips all offsets that other logs may have assigned
    /// to messages that are missing here.
    ///
    /// The total number of offsets skipped in a log depends only on the epoch of its last unclean start. Two logs share
    /// such a start only if they also share everything before it, so no two logs assign the same offsets after it.
    pub(crate) fn offset_after_gap(&self, epoch: Epoch) -> Offset {
        let missing = epoch.0.saturating_sub(self.last_unclean().epoch.0).max(1);
        Offset(self.next_offset.0.saturating_add(missing.saturating_mul(GAP)))
    }

    /// Advances the next offset to `offset_after_gap`.
    pub(crate) fn skip_gap(&mut self, epoch: Epoch) {
        self.next_offset = self.offset_after_gap(epoch);
    }

    /// The position of the entry at this index, or `None` beyond the last entry. This also works
    /// below the base, since the epoch history begins at index 1.
    pub(crate) fn position_at(&self, index: Index) -> Option<Position> {
        if index > self.last.index {
            return None;
        }
        Some(position_in(&self.history, index))
    }

    /// Whether the log has, or had before its base, exactly this entry (§5.2).
    pub(crate) fn holds(&self, position: Position) -> bool {
        self.position_at(position.index) == Some(position)
    }

    /// The first position at which this log has another entry than a log in which the indexes from `first` to `last` all
    /// belong to the epoch of `last`.
    pub(crate) fn first_conflict(&self, first: Index, last: Position) -> Option<Position> {
        if first > self.last.index {
            return None;
        }
        let next_epoch = self.history.get(self.history.partition_point(|start| start.index <= first));
        let candidates = [Some(first), next_epoch.map(|start| start.index)].into_iter().flatten();
        let mut theirs = candidates.filter(|index| *index <= last.index).map(|index| Position { index, ..last });
        theirs.find(|position| !self.holds(*position))
    }

    /// The highest index at which this log has the same entry as a log with this history and last
    /// position. All entries before it are the same too (§5.2).
    pub(crate) fn last_common_index(&self, history: &[Position], last: Position) -> Index {
        let mut index = self.last.index.min(last.index);
        while index > Index(0) {
            let ours = epoch_start(&self.history, index);
            let theirs = epoch_start(history, index);
            if ours.epoch == theirs.epoch {
                return index;
            }
            // An entry belongs to one epoch, so the logs differ from the later of the two segment starts on. The index
            // decreases in every iteration, so the loop terminates even if a peer's history is invalid.
            index = Index(ours.index.max(theirs.index).min(index).0.saturating_sub(1));
        }
        Index(0)
    }
}

/// The first position of the epoch that the index belongs to.
fn epoch_start(history: &[Position], index: Index) -> Position {
    let after = history.partition_point(|first| first.index <= index);
    after.checked_sub(1).and_then(|nth| history.get(nth)).copied().unwrap_or_default()
}

/// The position of the entry at this index, which must lie within the history.
pub(crate) fn position_in(history: &[Position], index: Index) -> Position {
    if index == Index(0) {
        return Position::default();
    }
    Position { epoch: epoch_start(history, index).epoch, index }
}
