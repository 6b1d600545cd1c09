//! Encoding primitives: little-endian integers and LEB128 varints. Reads are bounds-checked and never panic.

use bytes::{BufMut, Bytes, BytesMut};
pub(crate) use warren_message::Malformed;
use warren_message::{MessageState, RemoteQueue};
use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Position, Process, Session, SessionKind};

/// Reads values from the front of a slice.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn bytes(&mut self, n: usize) -> Result<&'a [u8], Malformed> {
        if self.rest.len() < n {
            return Err(Malformed("cut short"));
        }
        let (head, rest) = self.rest.split_at(n);
        self.rest = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.bytes(N)?.try_into().map_err(|_| Malformed("cut short"))
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub(crate) fn u128(&mut self) -> Result<u128, Malformed> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    pub(crate) fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(Malformed("number too large"));
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed("number too long"))
    }

    /// Reads an item count, where each item takes at least `each` bytes. A count that the remaining input cannot hold
    /// is rejected, so corrupt input never causes a large allocation.
    pub(crate) fn count(&mut self, each: usize) -> Result<usize, Malformed> {
        let count = usize::try_from(self.varint()?).map_err(|_| Malformed("count too large"))?;
        if count.saturating_mul(each.max(1)) > self.remaining() {
            return Err(Malformed("count exceeds the bytes there"));
        }
        Ok(count)
    }

    pub(crate) fn optional(&mut self) -> Result<Option<u64>, Malformed> {
        (self.u8()? != 0).then(|| self.varint()).transpose()
    }

    pub(crate) fn position(&mut self) -> Result<Position, Malformed> {
        Ok(Position { epoch: Epoch(self.varint()?), index: Index(self.varint()?) })
    }

    pub(crate) fn process(&mut self) -> Result<Process, Malformed> {
        Ok(Process { node: NodeId(self.u64()?), incarnation: Incarnation(self.u64()?), boot: Boot(self.u64()?) })
    }

    pub(crate) fn session(&mut self) -> Result<Session, Malformed> {
        let process = self.process()?;
        let (connection, kind) = Session::decode_connection(self.varint()?);
        Ok(Session { process, connection, channel: self.u16()?, opened: self.u32()?, kind })
    }

    pub(crate) fn name(&mut self) -> Result<Bytes, Malformed> {
        let length = self.count(1)?;
        Ok(Bytes::copy_from_slice(self.bytes(length)?))
    }

    /// Reads what [`put_states`] wrote.
    pub(crate) fn states<C: FromIterator<(u64, MessageState)>>(&mut self) -> Result<C, Malformed> {
        (0..self.count(4)?).map(|_| Ok((self.varint()?, MessageState::decode(&mut self.rest)?))).collect()
    }

    pub(crate) fn sender(&mut self) -> Result<Sender, Malformed> {
        let session = self.session()?;
        if session.channel != 0 || session.opened != NEVER_OPENED {
            return Ok(Sender::Session(session));
        }
        let Process { node, incarnation, .. } = session.process;
        let queue = session.encoded_connection();
        Ok(Sender::RemoteQueue(RemoteQueue { cluster: node.0, name: incarnation.0, queue }))
    }
}

/// Writes the states of messages with their offsets.
pub(crate) fn put_states<'a>(out: &mut BytesMut, states: impl ExactSizeIterator<Item = (u64, &'a MessageState)>) {
    out.put_varint(states.len() as u64);
    for (offset, state) in states {
        out.put_varint(offset);
        state.encode(out);
    }
}

/// The key of an entry in the session table. Both variants are encoded as a session; a remote queue uses a combination
/// of `channel` and `opened` that no session has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Session(Session),
    RemoteQueue(RemoteQueue),
}

/// The value of `opened` that marks a remote queue.
const NEVER_OPENED: u32 = u32::MAX;

/// Encoders for the types that [`BufMut`] does not support.
pub(crate) trait Writer {
    fn put_varint(&mut self, value: u64);
    fn put_position(&mut self, position: Position);
    fn put_process(&mut self, process: Process);
    fn put_session(&mut self, session: &Session);
    fn put_remote_queue(&mut self, queue: &RemoteQueue);
    fn put_name(&mut self, name: &[u8]);
    fn put_optional(&mut self, value: Option<u64>);
}

impl Writer for BytesMut {
    fn put_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.put_u8((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.put_u8(value as u8);
    }

    fn put_optional(&mut self, value: Option<u64>) {
        self.put_u8(value.is_some().into());
        value.into_iter().for_each(|value| self.put_varint(value));
    }

    fn put_position(&mut self, position: Position) {
        self.put_varint(position.epoch.0);
        self.put_varint(position.index.0);
    }

    fn put_process(&mut self, process: Process) {
        self.put_u64_le(process.node.0);
        self.put_u64_le(process.incarnation.0);
        self.put_u64_le(process.boot.0);
    }

    fn put_session(&mut self, session: &Session) {
        self.put_process(session.process);
        self.put_varint(session.encoded_connection());
        self.put_u16_le(session.channel);
        self.put_u32_le(session.opened);
    }

    fn put_remote_queue(&mut self, queue: &RemoteQueue) {
        let process = Process { node: NodeId(queue.cluster), incarnation: Incarnation(queue.name), boot: Boot(0) };
        let kind = SessionKind::Client;
        self.put_session(&Session { process, connection: queue.queue, channel: 0, opened: NEVER_OPENED, kind });
    }

    fn put_name(&mut self, name: &[u8]) {
        self.put_varint(name.len() as u64);
        self.put_slice(name);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// These exact bytes are part of stored format 1 and of the protocol between nodes.
    #[test]
    fn a_remote_queue_is_encoded_as_a_session() {
        let queue = RemoteQueue { cluster: 0x0102, name: 0x0304, queue: 5 };
        let mut buf = BytesMut::new();
        buf.put_remote_queue(&queue);
        let process = [2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(buf[..], [&process[..], &[5, 0, 0, 0xff, 0xff, 0xff, 0xff]].concat());
        assert_eq!(Reader::new(&buf).sender(), Ok(Sender::RemoteQueue(queue)));
        let process = Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) };
        for (kind, encoded) in [
            (SessionKind::Client, 4),
            (SessionKind::Move, 1 << 61 | 4),
            (SessionKind::SiteLink, 1 << 62 | 4),
            (SessionKind::Restore, 3 << 61 | 4),
        ] {
            let session = Session { process, connection: 4, channel: 0, opened: 0, kind };
            buf.clear();
            buf.put_session(&session);
            assert_eq!(Reader::new(&buf[24..]).varint(), Ok(encoded));
            assert_eq!(Reader::new(&buf).sender(), Ok(Sender::Session(session)));
        }
    }

    #[test]
    fn varints_round_trip() {
        for value in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
            let mut buf = BytesMut::new();
            buf.put_varint(value);
            assert_eq!(Reader::new(&buf).varint(), Ok(value));
            assert!(Reader::new(&buf[..buf.len() - 1]).varint().is_err());
        }
    }

    #[test]
    fn an_unterminated_varint_is_rejected() {
        assert!(Reader::new(&[0xff; 11]).varint().is_err());
    }

    #[test]
    fn huge_count_is_refused_before_anything_is_allocated() {
        let mut buf = BytesMut::new();
        buf.put_varint(u64::MAX / 2);
        assert!(Reader::new(&buf).count(1).is_err());
    }
}
