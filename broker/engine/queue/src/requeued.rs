//! Ready messages that were moved to the back of the queue. Each is delivered after all messages that
//! were in the queue when it was moved, and before those published later. A message that
//! is placed behind no message, at [`FRONT`], also precedes those of higher priority.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The offset behind which a message is placed in order to be delivered first.
pub(crate) const FRONT: u64 = 0;

/// A position at the back: the queue's next offset at the time of the move, and the number of the move.
type Position = (u64, u64);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Requeued {
    order: BTreeMap<Position, u64>,
    /// By offset: the position, and the lane that the message came from.
    positions: BTreeMap<u64, (Position, u8)>,
    moves: u64,
}

impl Requeued {
    /// Places a message behind all messages below the offset `next`.
    pub(crate) fn push(&mut self, offset: u64, lane: u8, next: u64) {
        self.moves += 1;
        self.order.insert((next, self.moves), offset);
        self.positions.insert(offset, ((next, self.moves), lane));
    }

    /// The first message, if its turn comes before that of `other`, a message in its original place.
    pub(crate) fn before(&self, other: Option<u64>) -> Option<u64> {
        let ((next, _), offset) = self.order.first_key_value()?;
        other.is_none_or(|other| other >= *next).then_some(*offset)
    }

    /// The first message at the [`FRONT`].
    pub(crate) fn front(&self) -> Option<u64> {
        self.order.first_key_value().filter(|((next, _), _)| *next == FRONT).map(|(_, offset)| *offset)
    }

    /// The messages in order of delivery, each with the offset behind which it was placed.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.order.iter().map(|((next, _), offset)| (*offset, *next))
    }

    /// Returns the lane that the message came from, if it is here.
    pub(crate) fn remove(&mut self, offset: u64) -> Option<u8> {
        let (position, lane) = self.positions.remove(&offset)?;
        self.order.remove(&position);
        Some(lane)
    }

    /// The lane that the message came from, and the offset behind which it was placed.
    pub(crate) fn place(&self, offset: u64) -> Option<(u8, u64)> {
        self.positions.get(&offset).map(|((next, _), lane)| (*lane, *next))
    }

    /// Changes the lane to which a message returns after its next delivery.
    pub(crate) fn set_lane(&mut self, offset: u64, lane: u8) {
        self.positions.entry(offset).and_modify(|(_, known)| *known = lane);
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.positions.contains_key(&offset)
    }

    /// The offsets from this one on, ascending.
    pub(crate) fn offsets_from(&self, offset: u64) -> impl Iterator<Item = u64> {
        self.positions.range(offset..).map(|(offset, _)| *offset)
    }
}
