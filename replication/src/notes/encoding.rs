//! The stored form of notes, in log entries and in checkpoints.

use bytes::{BufMut, BytesMut};
use warren_message::Annotation;
use warren_types::Offset;

use super::{Exemption, Idle, Note, Notes, Purge, Usage};
use crate::archive::Archive;
use crate::codec::{Malformed, Reader, Writer, put_states};
use crate::counters::Counters;
use crate::positions::{Author, Role, StoredPosition};
use crate::producers::ProducerState;
use crate::ranges::{self, RangeSet};
use crate::recipients::Recipients;

const PAUSED: u8 = 1;
const MOVED_BACK: u8 = 2;
const LEAVING: u8 = 3;
const USAGE: u8 = 4;
const COUNTERS: u8 = 5;
const PURGES: u8 = 6;
const PRODUCER: u8 = 7;
const POSITION: u8 = 8;
const RECIPIENTS: u8 = 9;
const ABORTED: u8 = 10;
const MAX_TIMESTAMP: u8 = 11;
const ANNOTATED: u8 = 12;
const COPIED: u8 = 13;
const EXEMPTION: u8 = 14;
/// A position followed by its author.
const AUTHORED_POSITION: u8 = 15;
const UNDELIVERED: u8 = 16;
const ARCHIVE: u8 = 17;

impl Note {
    /// Its approximate encoded size in bytes.
    pub(crate) fn weight(&self) -> usize {
        let annotated =
            |all: &[Annotation]| -> usize { all.iter().map(|(name, value)| 1 + (name.len() + value.len()) / 16).sum() };
        16 * match self {
            Self::Paused(pauses) => pauses.len(),
            Self::MovedBack(offsets) => offsets.len(),
            Self::Leaving { offsets, .. } => offsets.iter().count(),
            Self::Usage(_) | Self::Counters(_) | Self::Aborted { .. } | Self::MaxTimestamp(_) => 1,
            Self::Annotated(_, all) => annotated(all),
            Self::Copied(states) => states.iter().map(|(_, state)| 1 + annotated(&state.annotations)).sum(),
            Self::Exemption(_) | Self::Undelivered(_) => 1,
            Self::Archive(archive) => 8 + 2 * archive.runs.len(),
            Self::Purges(purges) => 3 * purges.len(),
            Self::Recipients(recipients) => 1 + 2 * recipients.processes.len(),
            Self::Producer { name, .. } => 2 + name.len() / 16,
            Self::Position { name, position } => {
                2 + (name.len() + position.as_ref().map_or(0, |it| it.metadata.len())) / 16
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Paused(pauses) => {
                out.put_u8(PAUSED);
                put_numbers(out, pauses.iter().map(|(offset, until)| [*offset, *until]));
            }
            Self::MovedBack(offsets) => {
                out.put_u8(MOVED_BACK);
                put_numbers(out, offsets.iter().map(|offset| [*offset]));
            }
            Self::Leaving { reason, offsets } => {
                out.put_slice(&[LEAVING, *reason]);
                ranges::encode(offsets, out);
            }
            Self::Usage(usage) => {
                out.put_u8(USAGE);
                usage.encode(out);
            }
            Self::Counters(counters) => {
                out.put_u8(COUNTERS);
                counters.encode(out);
            }
            Self::Purges(purges) => {
                out.put_u8(PURGES);
                out.put_varint(purges.len() as u64);
                for Purge { from, request, messages } in purges {
                    out.put_process(*from);
                    out.put_varint(*request);
                    out.put_varint(*messages);
                }
            }
            Self::Producer { name, state } => {
                out.put_u8(PRODUCER);
                out.put_name(name);
                out.put_u8(state.is_some().into());
                state.iter().for_each(|state| state.encode(out));
            }
            Self::Position { name, position } => {
                let author = position.as_ref().map(|it| it.author).filter(|author| *author != Author::default());
                out.put_u8(if author.is_some() { AUTHORED_POSITION } else { POSITION });
                out.put_name(name);
                out.put_optional(position.as_ref().map(|position| position.offset.0));
                if let Some(StoredPosition { metadata, time, .. }) = position {
                    out.put_name(metadata);
                    out.put_varint(*time);
                }
                if let Some(Author { user, role }) = author {
                    out.put_varint(user.into());
                    out.put_u8(role as u8);
                }
            }
            Self::Aborted { producer, first, marker } => {
                out.put_u8(ABORTED);
                [*producer, first.0, marker.0].into_iter().for_each(|number| out.put_varint(number));
            }
            Self::MaxTimestamp(time) => {
                out.put_u8(MAX_TIMESTAMP);
                out.put_varint(*time);
            }
            Self::Annotated(offset, annotations) => {
                out.put_u8(ANNOTATED);
                out.put_varint(*offset);
                out.put_varint(annotations.len() as u64);
                annotations.iter().flat_map(|(name, value)| [name, value]).for_each(|bytes| out.put_name(bytes));
            }
            Self::Recipients(recipients) => {
                out.put_u8(RECIPIENTS);
                recipients.encode(out);
            }
            Self::Copied(states) => {
                out.put_u8(COPIED);
                put_states(out, states.iter().map(|(offset, state)| (*offset, state)));
            }
            Self::Exemption(Exemption { below, max_length, max_bytes }) => {
                out.put_u8(EXEMPTION);
                out.put_varint(below.0);
                out.put_optional(*max_length);
                out.put_optional(*max_bytes);
            }
            Self::Archive(archive) => {
                out.put_u8(ARCHIVE);
                archive.encode(out);
            }
            Self::Undelivered(offset) => {
                out.put_u8(UNDELIVERED);
                out.put_varint(offset.0);
            }
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match from.u8()? {
            PAUSED => Self::Paused(numbers(from, |[offset, until]| (offset, until))?),
            MOVED_BACK => Self::MovedBack(numbers(from, |[offset]| offset)?),
            LEAVING => Self::Leaving { reason: from.u8()?, offsets: ranges::decode(from)? },
            USAGE => Self::Usage(Usage::decode(from)?),
            COUNTERS => Self::Counters(Box::new(Counters::decode(from)?)),
            PURGES => {
                let purges = (0..from.count(26)?)
                    .map(|_| Ok(Purge { from: from.process()?, request: from.varint()?, messages: from.varint()? }));
                Self::Purges(purges.collect::<Result<_, Malformed>>()?)
            }
            PRODUCER => Self::Producer {
                name: from.name()?,
                state: (from.u8()? != 0).then(|| ProducerState::decode(from)).transpose()?,
            },
            kind @ (POSITION | AUTHORED_POSITION) => Self::Position {
                name: from.name()?,
                position: match from.optional()?.map(Offset) {
                    Some(offset) => Some(StoredPosition {
                        offset,
                        metadata: from.name()?,
                        time: from.varint()?,
                        author: if kind == POSITION { Author::default() } else { Author::decode(from)? },
                    }),
                    None => None,
                },
            },
            ABORTED => Self::Aborted {
                producer: from.varint()?,
                first: Offset(from.varint()?),
                marker: Offset(from.varint()?),
            },
            MAX_TIMESTAMP => Self::MaxTimestamp(from.varint()?),
            ANNOTATED => {
                let offset = from.varint()?;
                let annotations = (0..from.count(2)?).map(|_| Ok((from.name()?, from.name()?)));
                Self::Annotated(offset, annotations.collect::<Result<_, Malformed>>()?)
            }
            RECIPIENTS => Self::Recipients(Recipients::decode(from)?),
            COPIED => Self::Copied(from.states()?),
            EXEMPTION => Self::Exemption(Exemption {
                below: Offset(from.varint()?),
                max_length: from.optional()?,
                max_bytes: from.optional()?,
            }),
            UNDELIVERED => Self::Undelivered(Offset(from.varint()?)),
            ARCHIVE => Self::Archive(Box::new(Archive::decode(from)?)),
            _ => return Err(Malformed("unknown note")),
        })
    }
}

impl Author {
    fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let user = u32::try_from(from.varint()?).ok();
        let role = from.u8()?;
        let role = [Role::Permitted, Role::Reader, Role::Group].into_iter().find(|known| *known as u8 == role);
        user.zip(role).map(|(user, role)| Self { user, role }).ok_or(Malformed("invalid author of a position"))
    }
}

impl Usage {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(self.had_consumer));
        put_numbers(out, self.idle.iter().map(|idle| [idle.since, idle.expires]));
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let had_consumer = from.u8()? != 0;
        let idle: Vec<Idle> = numbers(from, |[since, expires]| Idle { since, expires })?;
        Ok(Self { had_consumer, idle: idle.first().copied() })
    }
}

impl Notes {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_numbers(out, self.paused.iter().map(|(offset, until)| [*offset, *until]));
        put_numbers(out, self.moved_back.iter().map(|(offset, (next, number))| [*offset, *next, *number]));
        out.put_varint(self.moves);
        out.put_varint(self.leaving.len() as u64);
        for (reason, offsets) in &self.leaving {
            out.put_u8(*reason);
            ranges::encode(offsets, out);
        }
        let mut notes = self.queue.list();
        notes.extend(self.annotated.iter().map(|(offset, annotations)| Note::Annotated(*offset, annotations.clone())));
        out.put_varint(notes.len() as u64);
        notes.iter().for_each(|note| note.encode(out));
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let paused = numbers(from, |[offset, until]| (offset, until))?;
        let moved_back = numbers(from, |[offset, next, number]| (offset, (next, number)))?;
        let moves = from.varint()?;
        let leaving =
            (0..from.count(2)?).map(|_| Ok((from.u8()?, ranges::decode(from)?))).collect::<Result<_, Malformed>>()?;
        let mut notes = Self { paused, moved_back, moves, leaving, ..Self::default() };
        for _ in 0..from.count(2)? {
            match Note::decode(from)? {
                Note::Annotated(offset, annotations) => _ = notes.annotated.insert(offset, annotations),
                note => notes.apply(&note, &RangeSet::new(), 0),
            }
        }
        Ok(notes)
    }
}

/// Writes the number of rows, and then each row.
fn put_numbers<const N: usize>(out: &mut BytesMut, rows: impl ExactSizeIterator<Item = [u64; N]>) {
    out.put_varint(rows.len() as u64);
    rows.flatten().for_each(|number| out.put_varint(number));
}

fn numbers<const N: usize, T, C: FromIterator<T>>(
    from: &mut Reader<'_>,
    convert: impl Fn([u64; N]) -> T,
) -> Result<C, Malformed> {
    let rows = (0..from.count(N)?).map(|_| {
        let mut row = [0; N];
        for number in &mut row {
            *number = from.varint()?;
        }
        Ok(convert(row))
    });
    rows.collect()
}
