//! Encoding and decoding of AMQP 0-9-1: frames, methods, tables and properties. There are no
//! sockets here, and no state of connections or channels. Both directions are covered, so brokers
//! and clients use the same code.
//!
//! - Reading: [`FrameReader`] returns [`Frame`]s whose strings, tables and bodies are slices of
//!   the read buffer. It never panics, allocates nothing in proportion to what a length field
//!   claims, and rejects bad input with a [`FrameError`] that has the reply code.
//! - Writing: [`OutBuffer`] collects frames for vectored writes, without copying large bodies.
//! - [`uri::Uri`] holds a broker's address and the credentials for it.
//! - [`ShortStr`] and [`FieldTable`] are re-exported from `warren-fields`, because all protocols use them.
//! - [`Method`] and its structs, constants and reply codes are generated from the
//!   protocol's definition (`spec/`, see `examples/generate`).

mod error;
mod frame;
#[rustfmt::skip]
mod generated;
mod method;
mod out;
mod properties;
mod sequence;
pub mod uri;

pub use error::{ErrorKind, FrameError};
pub use frame::{
    BadProtocolHeader, FRAME_OVERHEAD, Frame, FrameReader, PROTOCOL_HEADER, Payload, WholePublish, decode_frame,
    decode_protocol_header,
};
pub use generated::{
    FRAME_BODY, FRAME_END, FRAME_HEADER, FRAME_HEARTBEAT, FRAME_METHOD, FRAME_MIN_SIZE, Method, ReplyCode, access,
    basic, channel, confirm, connection, exchange, queue, tx,
};
pub use method::{Arguments, MethodId};
pub use out::{Delivery, OutBuffer};
pub use properties::{
    BASIC, ContentHeader, Properties, PropertiesBuilder, encoded_header, has_header, with_long_header,
};
pub use sequence::{BadSequence, Sequence};
pub use warren_fields::{FieldArray, FieldTable, ShortStr, TooLong, Value, table, wire};
