//! A connection's buffers.

use bytes::{Buf, BytesMut};
use warren_buffer::WriteBuffer;
use warren_client_layer::driver::Buffers;
use warren_mqtt::{MAX_PACKET_SIZE, Packet, PacketReader, Version};
use warren_mqtt_state::Packets;

/// No further message is encoded while this many bytes are unwritten.
const DELIVERY_BUDGET: usize = 256 << 10;

/// A read buffer up to this size shows that the client sends little.
const SMALL_BUFFER: usize = 512;

pub(crate) struct Wire {
    pub(crate) packets: PacketReader,
    pub(crate) out: Output,
}

/// Packets to be written.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) buffer: WriteBuffer,
    /// The unwritten bytes that have moved from `buffer` to the spool.
    pub(crate) spooled: usize,
    pub(crate) version: Version,
    /// The largest packet that the client accepts, in bytes.
    pub(crate) max_packet_size: usize,
    /// The packets that were added in this turn.
    pub(crate) sent: Packets,
}

impl Output {
    pub(crate) fn new(version: Version) -> Self {
        Self {
            buffer: WriteBuffer::default(),
            spooled: 0,
            version,
            max_packet_size: MAX_PACKET_SIZE,
            sent: Packets::default(),
        }
    }

    /// Adds a packet other than `PUBLISH`, unless it is too large for the client.
    #[inline]
    pub(crate) fn send(&mut self, packet: &Packet) {
        self.sent.others += u64::from(packet.encode_within(self.version, self.max_packet_size, &mut self.buffer.tail));
    }

    #[inline]
    pub(crate) fn unwritten(&self) -> usize {
        self.spooled + self.buffer.len()
    }

    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.unwritten() < DELIVERY_BUDGET
    }

    #[inline]
    pub(crate) fn is_v5(&self) -> bool {
        self.version == Version::V5
    }
}

impl Wire {
    pub(crate) fn new(max_packet_size: usize) -> Self {
        Self { packets: PacketReader::server(max_packet_size), out: Output::new(Version::V3_1_1) }
    }

    /// Frees the buffers that are empty.
    pub(crate) fn shrink(&mut self) {
        self.packets.shrink();
        self.out.buffer.shrink();
    }
}

impl Buffers for Wire {
    fn input(&mut self) -> &mut BytesMut {
        self.packets.buffer()
    }

    fn unread(&mut self) -> &mut BytesMut {
        self.packets.unread()
    }

    fn shrink_output(&mut self) {
        self.out.buffer.shrink();
    }

    fn output(&mut self) -> &mut impl Buf {
        &mut self.out.buffer
    }

    /// A quiet connection has no input buffer while it waits.
    fn on_no_input(&mut self) {
        if self.packets.buffer().capacity() <= SMALL_BUFFER {
            self.packets.shrink();
        }
    }
}
