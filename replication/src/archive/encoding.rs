//! The stored form of an archive, in log entries and in checkpoints.

use bytes::{BufMut, BytesMut};
use warren_types::Index;

use super::{Archive, ArchivedCheckpoint, LocalPart, Run, WriterId};
use crate::codec::{Malformed, Reader, Writer};

impl Archive {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let indexes = [self.end, self.offloaded, self.expired, self.swept, self.changed].map(|index| index.0);
        [self.version, self.time, self.uploaded_bytes].into_iter().chain(indexes).for_each(|it| out.put_varint(it));
        out.put_optional(self.checkpoint.map(|checkpoint| checkpoint.time));
        if let Some(ArchivedCheckpoint { at, needed, .. }) = self.checkpoint {
            out.put_position(at);
            out.put_varint(needed.0);
        }
        out.put_varint(self.runs.len() as u64);
        for Run { writer, first, last } in &self.runs {
            out.put_u64_le(writer.cluster);
            out.put_u64_le(writer.nonce);
            out.put_varint(first.0);
            out.put_varint(last.0);
        }
        out.put_varint(self.local.len() as u64);
        self.local.iter().flat_map(|part| [part.last.0, part.bytes]).for_each(|it| out.put_varint(it));
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let index = |from: &mut Reader<'_>| from.varint().map(Index);
        let mut archive = Self {
            version: from.varint()?,
            time: from.varint()?,
            uploaded_bytes: from.varint()?,
            end: index(from)?,
            offloaded: index(from)?,
            expired: index(from)?,
            swept: index(from)?,
            changed: index(from)?,
            ..Self::default()
        };
        if let Some(time) = from.optional()? {
            archive.checkpoint = Some(ArchivedCheckpoint { time, at: from.position()?, needed: index(from)? });
        }
        for _ in 0..from.count(18)? {
            let writer = WriterId { cluster: from.u64()?, nonce: from.u64()? };
            let run = Run { writer, first: index(from)?, last: index(from)? };
            if run.first > run.last || archive.runs.last().is_some_and(|before| before.last >= run.first) {
                return Err(Malformed("the runs of an archive overlap"));
            }
            archive.runs.push(run);
        }
        for _ in 0..from.count(2)? {
            archive.local.push(LocalPart { last: index(from)?, bytes: from.varint()? });
        }
        Ok(archive)
    }
}
