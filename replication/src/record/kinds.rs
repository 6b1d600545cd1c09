//! The kinds of records, and their encoding.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use warren_message::RemoteQueue;
use warren_types::{Index, Offset, Process, Session};

use crate::codec::{Malformed, Reader, Sender, Writer};
use crate::keys::Key;
use crate::message::SettleReason;
use crate::notes::Note;
use crate::reserved::{put_site, site};

/// One record of an entry (§3). Idempotent: a settle or return of an offset
/// that is not live does nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// The entry's next messages were published in this session.
    Publish {
        /// The publisher's session.
        session: Session,
        /// The session's floor: no lower sequence will be resent.
        floor: u64,
        /// Their sequences in order, as inclusive ranges.
        runs: Vec<(u64, u64)>,
    },
    /// These publishes were refused permanently.
    Refuse {
        /// The publisher's session.
        session: Session,
        /// The session's floor: no lower sequence will be resent.
        floor: u64,
        /// Their sequences in order, as inclusive ranges.
        runs: Vec<(u64, u64)>,
        /// Whether they are nevertheless the entry's next messages, kept in order to be
        /// dead-lettered.
        kept: bool,
    },
    /// These publishes are duplicates by deduplication key, origin or named producer. They are confirmed, but not
    /// stored.
    Duplicate {
        /// The offset of the first original, if a named producer repeats it. Only in storage format 3.
        offset: Option<Offset>,
        /// The publisher's session.
        session: Session,
        /// The session's floor: no lower sequence will be resent.
        floor: u64,
        /// Their sequences in order, as inclusive ranges.
        runs: Vec<(u64, u64)>,
    },
    /// These messages have arrived over a link from a queue of another site, and will not be accepted again.
    Arrived {
        /// The queue at the other site.
        queue: RemoteQueue,
        /// No lower position will be resent from that queue.
        floor: u64,
        /// Their positions in that queue, counted from 1, as inclusive ranges.
        runs: Vec<(u64, u64)>,
    },
    /// Messages with these deduplication keys were accepted. Until a key expires, other messages with it are
    /// duplicates.
    Keys {
        /// Each key with its expiry time, in milliseconds since 1970.
        keys: Vec<(Key, u64)>,
        /// The maximum number of keys that the queue remembers.
        max_keys: u32,
    },
    /// These messages are settled permanently.
    Settle {
        /// The reason.
        reason: SettleReason,
        /// Inclusive offset ranges.
        ranges: Vec<(u64, u64)>,
    },
    /// These messages return to their places in the queue. A return counts only if its delivery
    /// count is the stored one + 1.
    Return {
        /// Offsets with delivery counts.
        offsets: Vec<(Offset, u32)>,
    },
    /// Only links of this site may receive these messages, until the site settles or returns them. The record applies
    /// only to messages that are live and not reserved yet.
    Reserve {
        /// The site.
        site: Bytes,
        /// The reservation number of the first message. The others have the following numbers.
        first: u64,
        /// Inclusive offset ranges, in the order of the numbers.
        runs: Vec<(u64, u64)>,
    },
    /// These messages are no longer reserved.
    Reclaim {
        /// Inclusive offset ranges.
        ranges: Vec<(u64, u64)>,
    },
    /// No message at or above this offset was delivered before this record committed.
    Watermark(Offset),
    /// The session has ended.
    EndSession(Session),
    /// This queue of another site will send nothing more.
    EndOrigin(RemoteQueue),
    /// The first record of an epoch.
    EpochStart {
        /// The leader of the epoch.
        leader: Process,
        /// Whether the leader may lack entries committed before (§6.3).
        unclean: bool,
    },
    /// A decision for the next leader. Releases before storage format 3 cannot read it.
    Note(Note),
    /// The only record of a merged entry, which stands for a run of entries without messages. Requires storage format 6.
    Merged {
        /// The run's first entry.
        first: Index,
        /// The [`super::Entry::max_timestamp`] of the run's last entry.
        max_timestamp: u64,
        /// The time of the run's first entry that a restore depends on (§7.2), in milliseconds since 1970.
        changed_at: Option<u64>,
    },
}

const PUBLISH: u8 = 1;
const SETTLE: u8 = 2;
const RETURN: u8 = 3;
const WATERMARK: u8 = 4;
const END_SESSION: u8 = 5;
const EPOCH_START: u8 = 6;
const REFUSE: u8 = 7;
const DUPLICATE: u8 = 8;
const KEYS: u8 = 9;
const UNCLEAN_START: u8 = 10;
const RESERVE: u8 = 11;
const RECLAIM: u8 = 12;
const NOTE: u8 = 13;
const DUPLICATE_OF: u8 = 14;
pub(super) const MERGED: u8 = 15;

impl Record {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Publish { session, floor, runs } => {
                out.put_u8(PUBLISH);
                out.put_session(session);
                out.put_varint(*floor);
                put_runs(out, runs);
            }
            Self::Refuse { session, floor, runs, kept } => {
                out.put_u8(REFUSE);
                out.put_session(session);
                out.put_varint(*floor);
                put_runs(out, runs);
                out.put_u8(u8::from(*kept));
            }
            Self::Duplicate { offset, session, floor, runs } => {
                out.put_u8(if offset.is_some() { DUPLICATE_OF } else { DUPLICATE });
                offset.iter().for_each(|offset| out.put_varint(offset.0));
                out.put_session(session);
                out.put_varint(*floor);
                put_runs(out, runs);
            }
            Self::Arrived { queue, floor, runs } => {
                out.put_u8(DUPLICATE);
                out.put_remote_queue(queue);
                out.put_varint(*floor);
                put_runs(out, runs);
            }
            Self::Keys { keys, max_keys } => {
                out.put_u8(KEYS);
                out.put_varint(u64::from(*max_keys));
                out.put_varint(keys.len() as u64);
                for (key, until) in keys {
                    out.put_varint(*until);
                    out.put_u128_le(*key);
                }
            }
            Self::Settle { reason, ranges } => {
                out.put_u8(SETTLE);
                out.put_u8(reason_code(*reason));
                put_runs(out, ranges);
            }
            Self::Return { offsets } => {
                out.put_u8(RETURN);
                out.put_varint(offsets.len() as u64);
                for (offset, count) in offsets {
                    out.put_varint(offset.0);
                    out.put_varint(u64::from(*count));
                }
            }
            Self::Reserve { site, first, runs } => {
                out.put_u8(RESERVE);
                put_site(out, site);
                out.put_varint(*first);
                put_runs(out, runs);
            }
            Self::Reclaim { ranges } => {
                out.put_u8(RECLAIM);
                put_runs(out, ranges);
            }
            Self::Watermark(offset) => {
                out.put_u8(WATERMARK);
                out.put_varint(offset.0);
            }
            Self::EndSession(session) => {
                out.put_u8(END_SESSION);
                out.put_session(session);
            }
            Self::EndOrigin(queue) => {
                out.put_u8(END_SESSION);
                out.put_remote_queue(queue);
            }
            Self::EpochStart { leader, unclean } => {
                out.put_u8(if *unclean { UNCLEAN_START } else { EPOCH_START });
                out.put_process(*leader);
            }
            Self::Note(note) => {
                out.put_u8(NOTE);
                note.encode(out);
            }
            Self::Merged { first, max_timestamp, changed_at } => {
                out.put_u8(MERGED);
                out.put_varint(first.0);
                out.put_varint(*max_timestamp);
                out.put_optional(*changed_at);
            }
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match from.u8()? {
            PUBLISH => Self::Publish { session: from.session()?, floor: from.varint()?, runs: runs(from)? },
            REFUSE => Self::Refuse {
                session: from.session()?,
                floor: from.varint()?,
                runs: runs(from)?,
                kept: from.u8()? != 0,
            },
            DUPLICATE => {
                let sender = from.sender()?;
                let floor = from.varint()?;
                let runs = runs(from)?;
                match sender {
                    Sender::Session(session) => Self::Duplicate { offset: None, session, floor, runs },
                    Sender::RemoteQueue(queue) => Self::Arrived { queue, floor, runs },
                }
            }
            DUPLICATE_OF => Self::Duplicate {
                offset: Some(Offset(from.varint()?)),
                session: from.session()?,
                floor: from.varint()?,
                runs: runs(from)?,
            },
            KEYS => {
                let max_keys = u32::try_from(from.varint()?).map_err(|_| Malformed("count too large"))?;
                let count = from.count(17)?;
                let mut keys = Vec::with_capacity(count);
                for _ in 0..count {
                    let until = from.varint()?;
                    keys.push((from.u128()?, until));
                }
                Self::Keys { keys, max_keys }
            }
            SETTLE => Self::Settle { reason: reason(from.u8()?)?, ranges: runs(from)? },
            RETURN => {
                let count = from.count(2)?;
                let mut offsets = Vec::with_capacity(count);
                for _ in 0..count {
                    let offset = Offset(from.varint()?);
                    let count = u32::try_from(from.varint()?).map_err(|_| Malformed("count too large"))?;
                    offsets.push((offset, count));
                }
                Self::Return { offsets }
            }
            RESERVE => Self::Reserve { site: site(from)?, first: from.varint()?, runs: runs(from)? },
            RECLAIM => Self::Reclaim { ranges: runs(from)? },
            WATERMARK => Self::Watermark(Offset(from.varint()?)),
            END_SESSION => match from.sender()? {
                Sender::Session(session) => Self::EndSession(session),
                Sender::RemoteQueue(queue) => Self::EndOrigin(queue),
            },
            EPOCH_START => Self::EpochStart { leader: from.process()?, unclean: false },
            UNCLEAN_START => Self::EpochStart { leader: from.process()?, unclean: true },
            NOTE => Self::Note(Note::decode(from)?),
            MERGED => Self::Merged {
                first: Index(from.varint()?),
                max_timestamp: from.varint()?,
                changed_at: from.optional()?,
            },
            _ => return Err(Malformed("unknown record")),
        })
    }
}

/// Writes inclusive ranges, in any order, each as its start and the distance to its end.
fn put_runs(out: &mut BytesMut, runs: &[(u64, u64)]) {
    out.put_varint(runs.len() as u64);
    for (first, last) in runs {
        out.put_varint(*first);
        out.put_varint(last - first);
    }
}

fn runs(from: &mut Reader<'_>) -> Result<Vec<(u64, u64)>, Malformed> {
    let count = from.count(2)?;
    let mut runs = Vec::with_capacity(count);
    for _ in 0..count {
        let first = from.varint()?;
        // `u64::MAX` is never used, so `last + 1` does not overflow.
        let last = first.checked_add(from.varint()?).filter(|&last| last < u64::MAX);
        runs.push((first, last.ok_or(Malformed("range overflows"))?));
    }
    Ok(runs)
}

/// Appends a number to the runs. It extends the last run if it follows directly.
pub(crate) fn push_run(runs: &mut Vec<(u64, u64)>, value: u64) {
    push_runs(runs, value, value);
}

/// Like [`push_run`], for an inclusive range.
pub(crate) fn push_runs(runs: &mut Vec<(u64, u64)>, first: u64, last: u64) {
    match runs.last_mut() {
        Some((_, end)) if *end + 1 == first => *end = last,
        _ => runs.push((first, last)),
    }
}

fn reason_code(reason: SettleReason) -> u8 {
    match reason {
        SettleReason::Acked => 0,
        SettleReason::Expired => 1,
        SettleReason::Dropped => 2,
        SettleReason::DeadLettered => 3,
        SettleReason::Purged => 4,
        SettleReason::Rejected => 5,
    }
}

fn reason(code: u8) -> Result<SettleReason, Malformed> {
    Ok(match code {
        0 => SettleReason::Acked,
        1 => SettleReason::Expired,
        2 => SettleReason::Dropped,
        3 => SettleReason::DeadLettered,
        4 => SettleReason::Purged,
        5 => SettleReason::Rejected,
        _ => return Err(Malformed("unknown reason")),
    })
}
