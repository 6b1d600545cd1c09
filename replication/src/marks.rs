//! A sparse map from offsets, bytes and times to log entries. Its size is bounded, however long the
//! log is.

use std::collections::VecDeque;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::codec::{Malformed, Reader, Writer};
use crate::types::{Index, Offset};

/// The maximum number of marks. When there are more, every other one is dropped.
pub(crate) const MAX_MARKS: usize = 2048;

/// A sampled entry. Only entries with messages are sampled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The offset of the entry's first message.
    pub(crate) offset: Offset,
    pub(crate) index: Index,
    /// The bytes of log before the entry.
    pub(crate) bytes: u64,
    /// The time of the entry.
    pub(crate) time: u64,
}

/// A sparse map from offsets, bytes and times to entries, ascending in each of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Marks {
    pub(crate) marks: VecDeque<Mark>,
    /// The minimum distance between two marks, in entries.
    stride: u64,
}

impl Default for Marks {
    fn default() -> Self {
        Self { marks: VecDeque::new(), stride: 1 }
    }
}

impl Marks {
    pub(crate) fn push(&mut self, mut mark: Mark) {
        if let Some(last) = self.marks.back() {
            if mark.index.0 < last.index.0 + self.stride {
                return;
            }
            // Entry times never decrease, unless a peer is faulty.
            mark.time = mark.time.max(last.time);
        }
        self.marks.push_back(mark);
        if self.marks.len() > MAX_MARKS {
            self.stride *= 2;
            let mut nth = 0;
            self.marks.retain(|_| {
                nth += 1;
                nth % 2 == 1
            });
        }
    }

    pub(crate) fn truncate(&mut self, from: Index) {
        while self.marks.back().is_some_and(|mark| mark.index >= from) {
            self.marks.pop_back();
        }
    }

    /// The last mark at or before the offset.
    pub(crate) fn locate(&self, offset: Offset) -> Option<Mark> {
        let after = self.marks.partition_point(|mark| mark.offset <= offset);
        self.marks.get(after.checked_sub(1)?).copied()
    }

    /// The last mark at or before the offset whose index is at most `limit + 1`.
    pub(crate) fn release_point(&self, offset: Offset, limit: Index) -> Option<Mark> {
        let after = self.marks.partition_point(|mark| mark.offset <= offset && mark.index <= limit.next());
        self.marks.get(after.checked_sub(1)?).copied()
    }

    /// Drops the marks of released entries. The stride is reset when no mark is left.
    pub(crate) fn release(&mut self, through: Index) {
        while self.marks.front().is_some_and(|mark| mark.index <= through) {
            self.marks.pop_front();
        }
        if self.marks.is_empty() {
            self.stride = 1;
        }
    }

    /// A copy without the marks of entries after this index.
    pub(crate) fn up_to(&self, index: Index) -> Self {
        let mut marks = self.clone();
        marks.truncate(index.next());
        marks
    }

    /// The bytes of log before the last mark's entry.
    pub(crate) fn last_bytes(&self) -> u64 {
        self.marks.back().map_or(0, |mark| mark.bytes)
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.stride);
        out.put_varint(self.marks.len() as u64);
        let mut before = Mark::default();
        for mark in &self.marks {
            out.put_varint(mark.offset.0 - before.offset.0);
            out.put_varint(mark.index.0 - before.index.0);
            out.put_varint(mark.bytes - before.bytes);
            out.put_varint(mark.time - before.time);
            before = *mark;
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut marks = Self { marks: VecDeque::new(), stride: from.varint()?.max(1) };
        let mut at = Mark::default();
        let add = |from: &mut Reader<'_>, to: u64| -> Result<u64, Malformed> {
            to.checked_add(from.varint()?).ok_or(Malformed("mark overflows"))
        };
        for _ in 0..from.count(4)? {
            at.offset = Offset(add(from, at.offset.0)?);
            at.index = Index(add(from, at.index.0)?);
            at.bytes = add(from, at.bytes)?;
            at.time = add(from, at.time)?;
            marks.marks.push_back(at);
        }
        Ok(marks)
    }
}
