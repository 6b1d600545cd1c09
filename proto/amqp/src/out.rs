//! Encodes methods and messages into a buffer for vectored writes.

use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use warren_buffer::{SHARE_FROM, WriteBuffer};

use crate::ShortStr;
use crate::frame::FRAME_OVERHEAD;
use crate::generated::{FRAME_BODY, FRAME_END, FRAME_HEADER, FRAME_HEARTBEAT, FRAME_METHOD, Method, basic};
use crate::method::{Arguments, MethodId};
use crate::properties::BASIC;
use crate::wire::put_short_str;

/// Frames to be written, as a list of chunks. It is a [`Buf`]: write it with
/// `write_buf`/`write_all_buf`, which use vectored writes.
#[derive(Debug, Default)]
pub struct OutBuffer {
    buffer: WriteBuffer,
}

impl OutBuffer {
    /// An empty buffer.
    pub fn new() -> Self {
        Self::default()
    }

    /// How many bytes are still to be written.
    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether everything has been written.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a method. The caller keeps it below the peer's frame-max, which only long tables can
    /// exceed.
    pub fn method(&mut self, channel: u16, method: &Method) {
        self.frame(FRAME_METHOD, channel, |to| method.encode(to));
    }

    /// Adds a method, given without the [`Method`] enum around it.
    #[inline]
    pub fn arguments<M: Arguments>(&mut self, channel: u16, method: &M) {
        self.frame(FRAME_METHOD, channel, |to| {
            put_id(to, M::ID);
            method.encode(to);
        });
    }

    /// Adds a heartbeat.
    pub fn heartbeat(&mut self) {
        self.frame(FRAME_HEARTBEAT, 0, |_| {});
    }

    /// Adds bytes that are not a frame, such as the protocol header.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.buffer.tail.put_slice(bytes);
    }

    /// Adds a method with its message (`basic.publish`, `.return`, `.get-ok`; for deliveries see
    /// [`OutBuffer::deliver`]).
    pub fn content<M: Arguments>(
        &mut self,
        channel: u16,
        method: &M,
        properties: &Bytes,
        body: &Bytes,
        frame_max: u32,
    ) {
        self.arguments(channel, method);
        self.header_and_body(channel, properties, body, frame_max);
    }

    /// Adds `basic.deliver` and its message: the hot path of a broker.
    #[inline]
    pub fn deliver(&mut self, channel: u16, delivery: &Delivery<'_>, properties: &Bytes, body: &Bytes, frame_max: u32) {
        let size =
            4 + 1 + delivery.consumer_tag.len() + 8 + 1 + 2 + delivery.exchange.len() + delivery.routing_key.len();
        let room = size + properties.len() + body.len().min(SHARE_FROM) + 12 + 3 * FRAME_OVERHEAD;
        self.buffer.tail.reserve(room);
        frame_head(&mut self.buffer.tail, FRAME_METHOD, channel, size);
        put_id(&mut self.buffer.tail, basic::Deliver::ID);
        put_short_str(&mut self.buffer.tail, delivery.consumer_tag);
        self.buffer.tail.put_u64(delivery.delivery_tag);
        self.buffer.tail.put_u8(u8::from(delivery.redelivered));
        put_short_str(&mut self.buffer.tail, delivery.exchange);
        put_short_str(&mut self.buffer.tail, delivery.routing_key);
        self.buffer.tail.put_u8(FRAME_END);
        self.header_and_body(channel, properties, body, frame_max);
    }

    /// Adds `basic.publish` and its message: the hot path of a client.
    #[inline]
    pub fn publish(
        &mut self,
        channel: u16,
        publish: &basic::Publish,
        properties: &Bytes,
        body: &Bytes,
        frame_max: u32,
    ) {
        self.content(channel, publish, properties, body, frame_max);
    }

    /// Adds `basic.ack`, from a broker to a publisher or from a consumer to a broker.
    #[inline]
    pub fn ack(&mut self, channel: u16, delivery_tag: u64, multiple: bool) {
        frame_head(&mut self.buffer.tail, FRAME_METHOD, channel, 4 + 8 + 1);
        put_id(&mut self.buffer.tail, basic::Ack::ID);
        self.buffer.tail.put_u64(delivery_tag);
        self.buffer.tail.put_u8(u8::from(multiple));
        self.buffer.tail.put_u8(FRAME_END);
    }

    /// Adds `basic.nack`.
    #[inline]
    pub fn nack(&mut self, channel: u16, delivery_tag: u64, multiple: bool, requeue: bool) {
        frame_head(&mut self.buffer.tail, FRAME_METHOD, channel, 4 + 8 + 1);
        put_id(&mut self.buffer.tail, basic::Nack::ID);
        self.buffer.tail.put_u64(delivery_tag);
        self.buffer.tail.put_u8(u8::from(multiple) | u8::from(requeue) << 1);
        self.buffer.tail.put_u8(FRAME_END);
    }

    #[inline]
    fn header_and_body(&mut self, channel: u16, properties: &Bytes, body: &Bytes, frame_max: u32) {
        frame_head(&mut self.buffer.tail, FRAME_HEADER, channel, 12 + properties.len());
        self.buffer.tail.put_u16(BASIC);
        self.buffer.tail.put_u16(0);
        self.buffer.tail.put_u64(body.len() as u64);
        self.buffer.tail.put_slice(properties);
        self.buffer.tail.put_u8(FRAME_END);
        let max_size = max_body_size(frame_max);
        let mut begin = 0;
        while begin < body.len() {
            let end = body.len().min(begin.saturating_add(max_size));
            frame_head(&mut self.buffer.tail, FRAME_BODY, channel, end - begin);
            if body.len() >= SHARE_FROM {
                self.buffer.share(body.slice(begin..end));
            } else {
                self.buffer.tail.put_slice(body.get(begin..end).unwrap_or_default());
            }
            self.buffer.tail.put_u8(FRAME_END);
            begin = end;
        }
    }

    #[inline]
    fn frame(&mut self, kind: u8, channel: u16, payload: impl FnOnce(&mut BytesMut)) {
        let begin = self.buffer.tail.len();
        frame_head(&mut self.buffer.tail, kind, channel, 0);
        let inside = self.buffer.tail.len();
        payload(&mut self.buffer.tail);
        let size = u32::try_from(self.buffer.tail.len() - inside).unwrap_or(u32::MAX);
        if let Some(field) = self.buffer.tail.get_mut(begin + 3..inside) {
            field.copy_from_slice(&size.to_be_bytes());
        }
        self.buffer.tail.put_u8(FRAME_END);
    }
}

/// The arguments of `basic.deliver`, borrowed.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The tag of the consumer that gets the message.
    pub consumer_tag: &'a ShortStr,
    /// The channel's number for this delivery.
    pub delivery_tag: u64,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The exchange that the message was published to.
    pub exchange: &'a ShortStr,
    /// The routing key that it was published with.
    pub routing_key: &'a ShortStr,
}

/// How many bytes of body fit into a frame; a `frame_max` of 0 means no limit.
#[inline]
fn max_body_size(frame_max: u32) -> usize {
    match usize::try_from(frame_max) {
        Ok(0) | Err(_) => usize::try_from(u32::MAX).unwrap_or(usize::MAX),
        Ok(max) => max.saturating_sub(FRAME_OVERHEAD).max(1),
    }
}

#[inline]
fn frame_head(to: &mut BytesMut, kind: u8, channel: u16, size: usize) {
    let [high, low] = channel.to_be_bytes();
    let [a, b, c, d] = u32::try_from(size).unwrap_or(u32::MAX).to_be_bytes();
    to.extend_from_slice(&[kind, high, low, a, b, c, d]);
}

#[inline]
fn put_id(to: &mut BytesMut, id: MethodId) {
    to.put_u32(u32::from(id.class) << 16 | u32::from(id.method));
}

impl Buf for OutBuffer {
    #[inline]
    fn remaining(&self) -> usize {
        self.buffer.remaining()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self.buffer.chunk()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.buffer.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.buffer.advance(count);
    }
}
