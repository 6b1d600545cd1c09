//! The requests of §4.10 and §4.13, and their answers.

use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_queue_messages::{Fetched, Stored, ToEntry};
use warren_types::Offset;

use super::MessageError;
use crate::link as wire;
use crate::table::{Packer, Table, Unpacker};

pub(super) fn numbered_out(request: u64, value: &impl Serialize) -> wire::Numbered {
    // Only sequences of unknown length fail to encode, and these types have none.
    wire::Numbered { request, value: postcard::to_stdvec(value).unwrap_or_default().into() }
}

pub(super) fn numbered_in<T: DeserializeOwned>(numbered: &wire::Numbered) -> Result<T, MessageError> {
    postcard::from_bytes(&numbered.value).map_err(|_| MessageError("a malformed request or answer"))
}

pub(super) fn fetched_out(request: u64, mut fetched: Fetched) -> wire::StreamFetched {
    let messages = std::mem::take(&mut fetched.messages);
    let mut table = Table::with_rows(messages.len());
    let mut packer = Packer::new(messages.len());
    let mut time = 0;
    for stored in &messages {
        table.delta(stored.offset.0);
        table.number(stored.time.wrapping_sub(std::mem::replace(&mut time, stored.time)));
        packer.message(&mut table, 0, &stored.message);
    }
    let table = table.finish();
    let payload = packer.finish();
    wire::StreamFetched { head: Some(numbered_out(request, &fetched)), table, payload }
}

pub(super) fn fetched_in(fetched: wire::StreamFetched) -> Result<ToEntry, MessageError> {
    let head = fetched.head.ok_or(MessageError("a fetch without its number"))?;
    let mut unpacker = Unpacker::new(&fetched.table, &fetched.payload);
    let mut messages = Vec::with_capacity(unpacker.capacity(4));
    let mut time = 0u64;
    while !unpacker.rows.is_empty() {
        let offset = Offset(unpacker.rows.delta()?);
        time = time.wrapping_add(unpacker.rows.number()?);
        let (_, message) = unpacker.message(messages.last().map(|last: &Stored| &last.message))?;
        messages.push(Stored { offset, time, message });
    }
    unpacker.finish()?;
    Ok(ToEntry::Fetched { request: head.request, fetched: Box::new(Fetched { messages, ..numbered_in(&head)? }) })
}
