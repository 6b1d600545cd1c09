//! A checkpoint (§3) holds the derived state of a queue at a committed and durable index, the base of its log, and its
//! complete epoch history. Mirrors are rebuilt from a checkpoint at the base, where no message is live (§5.3), or at the
//! last offloaded entry (§7.3).

use bytes::{BufMut, Bytes, BytesMut};
use warren_types::{Epoch, Index, Offset, Position, QueueId, mutate};

use crate::codec::{Malformed, Reader, Writer};
use crate::log::{CheckpointedLog, Completion, Log, Offload, position_in};
use crate::marks::Marks;
use crate::notes::Notes;
use crate::queue_state::QueueState;

const VERSION: u8 = 4;
/// [`VERSION`] followed by notes. Used only if there are notes, so that other checkpoints stay readable after a
/// rollback.
const VERSION_WITH_NOTES: u8 = 5;
/// [`VERSION_WITH_NOTES`] followed by an [`Offload`]. Used only if the replica has offloaded entries.
const VERSION_WITH_OFFLOAD: u8 = 6;
/// [`VERSION_WITH_OFFLOAD`] followed by the limit of the merged entries. Used only if the replica has merged entries.
const VERSION_WITH_MERGED: u8 = 7;

/// An error from decoding a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The checksum does not match.
    #[error("checkpoint fails its checksum")]
    Checksum,
    /// The format version is unknown.
    #[error("checkpoint version {0} is not known here")]
    Version(u8),
    /// The checkpoint belongs to another queue.
    #[error("checkpoint is of queue {0}")]
    Queue(QueueId),
    /// The contents are invalid.
    #[error("checkpoint is malformed: {0}")]
    Malformed(&'static str),
}

impl From<Malformed> for CheckpointError {
    fn from(Malformed(what): Malformed) -> Self {
        Self::Malformed(what)
    }
}

/// Encodes the checkpoint of this log and queue state, at the queue state's index.
pub(crate) fn encode(queue: QueueId, log: &Log, queue_state: &QueueState) -> Bytes {
    encode_with(queue, log, queue_state, log.completion(), log.offload)
}

fn encode_with(queue: QueueId, log: &Log, queue_state: &QueueState, completion: Completion, offload: Offload) -> Bytes {
    let index = queue_state.applied().index;
    let known = log.history().partition_point(|first| first.index <= index);
    let mut out = BytesMut::with_capacity(256);
    out.put_u32_le(0);
    let version = match queue_state.notes() {
        _ if log.merged_limit > Index(0) => VERSION_WITH_MERGED,
        None => VERSION,
        Some(_) if offload == Offload::default() => VERSION_WITH_NOTES,
        Some(_) => VERSION_WITH_OFFLOAD,
    };
    out.put_u8(version);
    out.put_u64_le(queue.0);
    out.put_position(log.base());
    out.put_varint(log.base_offset().0);
    let history = &log.history()[..known];
    mutate!(CutHistory: let history = &history[known.saturating_sub(1)..]);
    out.put_varint(history.len() as u64);
    for position in history {
        out.put_position(*position);
    }
    let unclean = log.unclean().partition_point(|start| start.index <= index);
    out.put_varint(unclean as u64);
    for position in log.unclean().iter().take(unclean) {
        out.put_position(*position);
    }
    out.put_position(completion.at);
    out.put_varint(completion.from.0);
    log.marks().up_to(index.max(offload.included)).encode(&mut out);
    out.put_varint(log.applied_bytes());
    queue_state.encode(&mut out);
    if version >= VERSION_WITH_NOTES && queue_state.notes().is_none() {
        Notes::default().encode(&mut out);
    }
    if version >= VERSION_WITH_OFFLOAD {
        out.put_varint(offload.through.0);
        out.put_varint(offload.included.0);
    }
    if version >= VERSION_WITH_MERGED {
        out.put_varint(log.merged_limit.0);
    }
    let crc = crc_fast::crc32_iscsi(&out[4..]).to_le_bytes();
    out[..4].copy_from_slice(&crc);
    out.freeze()
}

/// Encodes the checkpoint from which a mirror is rebuilt. It has no live messages, and the current sessions (§5.3).
/// Merged and offloaded entries cannot be replayed, so if there are any, it has the whole current state instead.
pub(crate) fn encode_base(queue: QueueId, epoch: Epoch, log: &Log, queue_state: &QueueState) -> Bytes {
    let completion = Completion { at: rebuild_end(log, queue_state), from: epoch };
    let through = log.local_base();
    let has_offloaded = through > log.base().index;
    if !has_offloaded && !log.may_have_merged() {
        let at_base = queue_state.at_base(log.base(), log.base_offset());
        return encode_with(queue, log, &at_base, completion, Offload::default());
    }
    let mut current = queue_state.clone();
    current.pass(position_in(log.history(), through));
    let through = if has_offloaded { through } else { Index(0) };
    encode_with(queue, log, &current, completion, Offload { through, included: completion.at.index })
}

/// The entry that completes a rebuild from this leader's state. A leader that was rebuilt itself may not have applied
/// all the entries that its state includes.
pub(crate) fn rebuild_end(log: &Log, queue_state: &QueueState) -> Position {
    let applied = queue_state.applied();
    if log.is_included(applied.index.next()) { position_in(log.history(), log.offload.included) } else { applied }
}

/// A decoded checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// Where the log begins (exclusive).
    pub(crate) base: Position,
    /// The offset of the first message after the base.
    pub(crate) base_offset: Offset,
    /// The first position of every epoch up to the queue state's index.
    pub(crate) history: Vec<Position>,
    /// The epoch starts in `history` that are marked unclean (§6.3).
    pub(crate) unclean: Vec<Position>,
    /// The point at which the replica is complete. It may be after the queue state's index.
    pub(crate) completion: Completion,
    pub(crate) offload: Offload,
    /// No later entry is merged.
    pub(crate) merged_limit: Index,
    /// The sparse map of the log.
    pub(crate) marks: Marks,
    /// Bytes of log up to the queue state's index, counted as in `marks`.
    pub(crate) bytes: u64,
    /// The queue state, whose index is the checkpoint's.
    pub(crate) queue_state: QueueState,
}

impl Checkpoint {
    pub(crate) fn decode(queue: QueueId, bytes: &Bytes) -> Result<Self, CheckpointError> {
        let mut from = Reader::new(bytes);
        if from.u32()? != crc_fast::crc32_iscsi(bytes.get(4..).unwrap_or_default()) {
            return Err(CheckpointError::Checksum);
        }
        let version = from.u8()?;
        if !(VERSION..=VERSION_WITH_MERGED).contains(&version) {
            return Err(CheckpointError::Version(version));
        }
        let of = QueueId(from.u64()?);
        if of != queue {
            return Err(CheckpointError::Queue(of));
        }
        let base = from.position()?;
        let base_offset = Offset(from.varint()?);
        let count = from.count(2)?;
        let mut history: Vec<Position> = Vec::with_capacity(count);
        for _ in 0..count {
            let position = from.position()?;
            if history.last().is_some_and(|last| last.epoch >= position.epoch || last.index >= position.index) {
                return Err(CheckpointError::Malformed("epoch history goes back"));
            }
            history.push(position);
        }
        let count = from.count(2)?;
        let mut unclean: Vec<Position> = Vec::with_capacity(count);
        for _ in 0..count {
            let position = from.position()?;
            let ascends = unclean.last().is_none_or(|last| last.index < position.index);
            if !ascends || history.binary_search(&position).is_err() {
                return Err(CheckpointError::Malformed("an unclean start that is none of an epoch"));
            }
            unclean.push(position);
        }
        let completion = Completion { at: from.position()?, from: Epoch(from.varint()?) };
        let marks = Marks::decode(&mut from)?;
        let bytes = from.varint()?;
        let mut queue_state = QueueState::decode(&mut from)?;
        if version >= VERSION_WITH_NOTES {
            queue_state.decode_notes(&mut from)?;
        }
        let offload = match version {
            VERSION_WITH_OFFLOAD.. => Offload { through: Index(from.varint()?), included: Index(from.varint()?) },
            _ => Offload::default(),
        };
        let merged_limit = Index(if version >= VERSION_WITH_MERGED { from.varint()? } else { 0 });
        if from.remaining() > 0 {
            return Err(CheckpointError::Malformed("bytes left over"));
        }
        if base.index.max(offload.through) > queue_state.applied().index {
            return Err(CheckpointError::Malformed("base beyond the index"));
        }
        if history.first().map_or(Index(1), |first| first.index) != Index(1) {
            return Err(CheckpointError::Malformed("epoch history does not begin at the first entry"));
        }
        let known = |position: Position| position_in(&history, position.index) == position;
        if !known(base) || !known(queue_state.applied()) {
            return Err(CheckpointError::Malformed("positions are not in the epoch history"));
        }
        if marks.last_bytes() > bytes {
            return Err(CheckpointError::Malformed("marks beyond the bytes of the log"));
        }
        Ok(Self { base, base_offset, history, unclean, completion, offload, merged_limit, marks, bytes, queue_state })
    }

    /// Returns the log, which ends at the checkpoint's index, and the queue state.
    pub(crate) fn open(self) -> (Log, QueueState) {
        let mut log = Log::from_checkpoint(CheckpointedLog {
            base: self.base,
            base_offset: self.base_offset,
            last: self.queue_state.applied(),
            next_offset: self.queue_state.next_offset(),
            time: self.queue_state.time(),
            bytes: self.bytes,
            history: self.history,
            unclean: self.unclean,
            completion: self.completion,
            marks: self.marks,
        });
        log.offload = self.offload;
        log.merged_limit = self.merged_limit;
        (log, self.queue_state)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;
    use crate::marks::Mark;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    fn sample() -> Checkpoint {
        let mut marks = Marks::default();
        marks.push(Mark { offset: Offset(3), index: Index(6), bytes: 50, time: 5 });
        Checkpoint {
            base: at(1, 5),
            base_offset: Offset(3),
            history: vec![at(1, 1), at(4, 7)],
            unclean: vec![at(4, 7)],
            completion: Completion { at: at(4, 20), from: Epoch(5) },
            offload: Offload::default(),
            merged_limit: Index(0),
            marks,
            bytes: 70,
            queue_state: QueueState::default().at_base(at(4, 9), Offset(12)),
        }
    }

    fn encoded(sample: Checkpoint) -> Bytes {
        let (log, queue_state) = sample.open();
        encode(QueueId(3), &log, &queue_state)
    }

    #[test]
    fn a_checkpoint_round_trips() {
        let bytes = encoded(sample());
        assert_eq!(Checkpoint::decode(QueueId(3), &bytes).unwrap(), sample());
        let merged = Checkpoint { merged_limit: Index(9), ..sample() };
        assert_eq!(Checkpoint::decode(QueueId(3), &encoded(merged.clone())).unwrap(), merged);
        assert_eq!(Checkpoint::decode(QueueId(4), &bytes), Err(CheckpointError::Queue(QueueId(3))));
    }

    #[test]
    fn a_checkpoint_of_a_later_version_is_rejected_with_its_version() {
        let mut later = encoded(sample()).to_vec();
        later[4] = 99;
        let crc = crc_fast::crc32_iscsi(&later[4..]).to_le_bytes();
        later[..4].copy_from_slice(&crc);
        assert_eq!(Checkpoint::decode(QueueId(3), &later.into()), Err(CheckpointError::Version(99)));
    }

    /// §3: entries after the checkpoint's index may still be truncated.
    #[test]
    fn a_checkpoint_omits_later_entries() {
        let mut earlier = sample();
        earlier.queue_state = earlier.queue_state.at_base(at(1, 5), Offset(3));
        let decoded = Checkpoint::decode(QueueId(3), &encoded(earlier)).unwrap();
        assert_eq!(decoded.history, [at(1, 1)]);
        assert_eq!(decoded.unclean, []);
        assert_eq!(decoded.marks, Marks::default());
    }

    #[test]
    fn any_flipped_bit_fails_the_checksum() {
        let bytes = encoded(sample());
        for at in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[at / 8] ^= 1 << (at % 8);
            assert_eq!(Checkpoint::decode(QueueId(3), &flipped.into()), Err(CheckpointError::Checksum));
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 13..120)) {
            bytes[4] = VERSION;
            bytes[5..13].copy_from_slice(&3u64.to_le_bytes());
            let crc = crc_fast::crc32_iscsi(&bytes[4..]).to_le_bytes();
            bytes[..4].copy_from_slice(&crc);
            let _ = Checkpoint::decode(QueueId(3), &bytes.into());
        }
    }
}
