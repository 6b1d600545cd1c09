//! A socket with its buffers.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use warren_buffer::WriteBuffer;
use warren_client_layer::net::Socket;
use warren_mqtt::{MAX_PACKET_SIZE, Packet, PacketReader, Version};

/// No further message is encoded while this many bytes are unwritten.
const DELIVERY_BUDGET: usize = 256 << 10;

/// A read buffer up to this size shows that the client sends little.
const SMALL_BUFFER: usize = 512;

pub(crate) struct Wire {
    pub(crate) socket: Socket,
    pub(crate) packets: PacketReader,
    pub(crate) out: Output,
}

/// Packets to be written.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) buffer: WriteBuffer,
    pub(crate) version: Version,
    /// The largest packet that the client accepts, in bytes.
    pub(crate) max_packet_size: usize,
}

impl Output {
    pub(crate) fn new(version: Version) -> Self {
        Self { buffer: WriteBuffer::default(), version, max_packet_size: MAX_PACKET_SIZE }
    }

    /// Adds a packet, unless it is too large for the client.
    #[inline]
    pub(crate) fn send(&mut self, packet: &Packet) {
        packet.encode_within(self.version, self.max_packet_size, &mut self.buffer.tail);
    }

    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.buffer.len() < DELIVERY_BUDGET
    }

    #[inline]
    pub(crate) fn is_v5(&self) -> bool {
        self.version == Version::V5
    }
}

impl Wire {
    pub(crate) fn new(socket: Socket, max_packet_size: usize) -> Self {
        Self { socket, packets: PacketReader::server(max_packet_size), out: Output::new(Version::V3_1_1) }
    }

    /// Frees the buffers that are empty.
    pub(crate) fn shrink(&mut self) {
        self.packets.shrink();
        self.out.buffer.shrink();
    }

    /// Writes the remaining output and closes the socket.
    pub(crate) async fn shut_down(mut self, timeout: Duration) {
        let close = async {
            self.socket.writer.write_all_buf(&mut self.out.buffer).await?;
            self.socket.writer.shutdown().await?;
            // Closing a socket with unread data resets it, which can discard the last packet before the client reads it.
            tokio::io::copy(&mut self.socket.reader, &mut tokio::io::sink()).await
        };
        // The connection is over in any case.
        let _ = tokio::time::timeout(timeout, close).await;
    }
}

/// Reads once, and returns the number of bytes. A quiet connection has no buffer while it waits. Cancel safe.
pub(crate) fn read(
    reader: &mut (impl AsyncRead + Unpin),
    packets: &mut PacketReader,
) -> impl Future<Output = io::Result<usize>> {
    poll_fn(|context| {
        let buffer = packets.buffer();
        let is_small = buffer.capacity() <= SMALL_BUFFER;
        let read = pin!(reader.read_buf(buffer)).poll(context);
        if read.is_pending() && is_small {
            packets.shrink();
        }
        read
    })
}

/// Writes as much as the socket accepts, and returns the number of bytes. Cancel safe.
pub(crate) async fn write(writer: &mut (impl AsyncWrite + Unpin), buffer: &mut WriteBuffer) -> io::Result<usize> {
    match writer.write_buf(buffer).await? {
        0 => Err(io::ErrorKind::WriteZero.into()),
        bytes => Ok(bytes),
    }
}
