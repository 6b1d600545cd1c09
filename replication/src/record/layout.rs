//! The two encodings of an entry's messages.
//!
//! Storage formats 1 and 2 have a table with four lengths per message (u8 exchange, u8 routing key, u32
//! properties, u32 body), followed by the four parts of each message. Format 3 has a
//! [`block`].

use bytes::{BufMut, BytesMut};
use warren_message::Message;
use warren_message::block::{self, Row, Rows};

use crate::codec::{Malformed, Reader};

/// The size of a message's row in the table.
const LENGTHS: usize = 10;

/// How an entry encodes its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Bare messages, which all releases can read. Envelopes are dropped.
    Table,
    /// Messages with their envelopes.
    Block,
}

impl Layout {
    /// The layout for these messages. A block is used if all nodes can read it, or if the table would lose
    /// something; entry nodes accept such messages only when all nodes can read blocks.
    pub(crate) fn choose(messages: &[Message], format_3: bool) -> Self {
        if format_3 || !messages.iter().all(Message::fits_bare) { Self::Block } else { Self::Table }
    }

    /// The entry's format byte.
    pub(super) const fn code(self, is_compacted: bool) -> u8 {
        is_compacted as u8
            + match self {
                Self::Table => 2,
                Self::Block => 4,
            }
    }

    /// The inverse of [`Self::code`].
    pub(super) const fn from_code(code: u8) -> Option<(Self, bool)> {
        match code {
            2 | 3 => Some((Self::Table, code == 3)),
            4 | 5 => Some((Self::Block, code == 5)),
            _ => None,
        }
    }

    /// Appends the messages. For a table, all of them must [fit](Message::fits_bare).
    pub(super) fn write(self, messages: &[Message], out: &mut BytesMut) {
        if self == Self::Block {
            return block::write(messages, out);
        }
        for message in messages {
            out.put_u8(message.exchange.len() as u8);
            out.put_u8(message.routing_key.len() as u8);
            out.put_u32_le(message.properties.len() as u32);
            out.put_u32_le(message.body.len() as u32);
        }
        for message in messages {
            out.put_slice(&message.exchange);
            out.put_slice(&message.routing_key);
            out.put_slice(&message.properties);
            out.put_slice(&message.body);
        }
    }

    /// Calls `visit` for each message in `payload`. The messages occupy `offsets` offsets in all.
    pub(super) fn read<'a>(
        self,
        payload: &'a [u8],
        offsets: u32,
        mut visit: impl FnMut(Row<'a>),
    ) -> Result<(), Malformed> {
        if self == Self::Block {
            let mut left = offsets;
            for row in Rows::new(payload) {
                let row = row?;
                left = left.checked_sub(row.span()).ok_or(Malformed("more messages than offsets"))?;
                visit(row);
            }
            return if left == 0 { Ok(()) } else { Err(Malformed("cut short")) };
        }
        let length = (offsets as usize).saturating_mul(LENGTHS);
        let (table, parts) = payload.split_at_checked(length).ok_or(Malformed("cut short"))?;
        let mut table = Reader::new(table);
        let mut parts = Reader::new(parts);
        for _ in 0..offsets {
            visit(Row {
                exchange: parts.bytes(table.u8()?.into())?,
                routing_key: parts.bytes(table.u8()?.into())?,
                envelope: &[],
                properties: parts.bytes(table.u32()? as usize)?,
                body: parts.bytes(table.u32()? as usize)?,
            });
        }
        Ok(())
    }
}
