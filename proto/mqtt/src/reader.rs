//! Splits a byte stream into packets.

use bytes::{Buf, BytesMut};

use crate::decode::{Decoder, connect_version};
use crate::error::Problem::{Malformed, Protocol};
use crate::error::ensure;
use crate::packet::Kind;
use crate::wire::varint;
use crate::{DecodeError, Packet, Problem, Version};

/// The bounds of the space for one read. It grows while the peer keeps sending, and never with a declared length.
const MIN_READ: usize = 512;
const MAX_READ: usize = 256 << 10;

/// A connection's read buffer. Read into [`PacketReader::buffer`], then take packets until there are none.
#[derive(Debug)]
pub struct PacketReader {
    /// The maximum size of a whole packet, in bytes. A change applies to the next packet.
    pub max_packet_size: usize,
    buffer: BytesMut,
    read_size: usize,
    version: Option<Version>,
    is_server: bool,
}

impl PacketReader {
    /// A reader of a client's packets. The first must be `CONNECT`, which sets the version.
    #[must_use]
    pub fn server(max_packet_size: usize) -> Self {
        Self { max_packet_size, buffer: BytesMut::new(), read_size: 0, version: None, is_server: true }
    }

    /// A reader of a server's packets.
    #[must_use]
    pub fn client(version: Version, max_packet_size: usize) -> Self {
        Self { version: Some(version), is_server: false, ..Self::server(max_packet_size) }
    }

    /// The buffer as it is, for a caller that manages its capacity. The caller may only append to its contents.
    #[inline]
    pub fn unread(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The buffer to read into, with space for a read.
    pub fn buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() <= self.read_size / 4 {
            self.read_size = (self.read_size * 4).clamp(MIN_READ, MAX_READ);
            self.buffer.reserve(self.read_size);
        }
        &mut self.buffer
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
            self.read_size = 0;
        }
    }

    /// The number of bytes that were read but not yet returned as packets.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Whether the buffered bytes begin with a `PUBLISH`, which may be incomplete.
    #[must_use]
    pub fn is_publish_next(&self) -> bool {
        self.buffer.first().is_some_and(|first| Kind::of(*first) == Some(Kind::Publish))
    }

    /// The connection's version. A server knows it even if a later field of `CONNECT` was invalid.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// The next complete packet.
    ///
    /// # Errors
    /// The packet is invalid, too large, or not allowed from this peer at this point. The last two are reported as soon
    /// as the fixed header is complete.
    pub fn next_packet(&mut self) -> Result<Option<Packet>, DecodeError> {
        let Some(&first_byte) = self.buffer.first() else { return Ok(None) };
        let Some(kind) = Kind::of(first_byte) else {
            return Err(DecodeError { packet: "MQTT", problem: Malformed("the packet type is 0") });
        };
        self.decode(kind, first_byte).map_err(|problem| DecodeError { packet: kind.name(), problem })
    }

    #[inline]
    fn decode(&mut self, kind: Kind, first_byte: u8) -> Result<Option<Packet>, Problem> {
        self.check_kind(kind)?;
        let is_v5 = self.version == Some(Version::V5);
        let Some((len, len_size)) = varint(&self.buffer[1..], is_v5)? else { return Ok(None) };
        let size = 1 + len_size + len as usize;
        let max = self.max_packet_size;
        ensure(size <= max, Problem::TooLarge { size, max })?;
        if self.buffer.len() < size {
            return Ok(None);
        }
        self.buffer.advance(1 + len_size);
        let body = self.buffer.split_to(len as usize).freeze();
        let version = match self.version {
            Some(version) => version,
            None => *self.version.insert(connect_version(&body)?),
        };
        Decoder::new(&body, kind, version, self.is_server).packet(first_byte).map(Some)
    }

    #[inline]
    fn check_kind(&self, kind: Kind) -> Result<(), Problem> {
        let Some(version) = self.version else {
            return ensure(kind == Kind::Connect, Protocol("the first packet must be CONNECT"));
        };
        match kind {
            Kind::Connect => Err(Protocol("only a client's first packet may be CONNECT")),
            Kind::ConnAck | Kind::SubAck | Kind::UnsubAck | Kind::PingResp => {
                ensure(!self.is_server, Protocol("only a server may send it"))
            }
            Kind::Subscribe | Kind::Unsubscribe | Kind::PingReq => {
                ensure(self.is_server, Protocol("only a client may send it"))
            }
            Kind::Disconnect => ensure(self.is_server || version == Version::V5, Protocol("only a client may send it")),
            Kind::Auth => ensure(version == Version::V5, Malformed("it requires MQTT 5")),
            Kind::Publish | Kind::PubAck | Kind::PubRec | Kind::PubRel | Kind::PubComp => Ok(()),
        }
    }
}
