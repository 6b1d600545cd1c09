//! Lists of offsets, confirms, claims and deliveries, which travel as [tables](crate::table).

use bytes::Bytes;
use warren_message::Message;
use warren_message::block::Block;
use warren_queue_messages::{ClaimedMessage, ConsumerKey, Declined, Delivery, ToEntry};
use warren_replication::reserved::Reservation;
use warren_replication::step::PublishedBlock;
use warren_replication::types::{Confirm, Offset, Session};

use super::MessageError;
use super::fields::{key_in, key_out, session_in, session_out};
use crate::link as wire;
use crate::table::{Packer, Rows, Table, Unpacker};

/// A flag of a delivery's row: the message may have been delivered before.
const REDELIVERED: u64 = 1;
/// A flag of a delivery's row: it has the same consumer as the previous row.
const SAME_CONSUMER: u64 = 2;
/// A flag of a delivery's row: the message is reserved, and its number and floor follow.
const RESERVED: u64 = 4;

pub(super) fn offsets_out(offsets: &[Offset]) -> Bytes {
    let mut table = Table::with_rows(offsets.len());
    offsets.iter().for_each(|offset| table.delta(offset.0));
    table.finish()
}

pub(super) fn offsets_in(table: &[u8]) -> Result<Vec<Offset>, MessageError> {
    let mut rows = Rows::new(table);
    // Each offset takes at least one byte.
    let mut offsets = Vec::with_capacity(table.len());
    while !rows.is_empty() {
        offsets.push(Offset(rows.delta()?));
    }
    Ok(offsets)
}

pub(super) fn declined_out(declined: &Declined) -> wire::Declined {
    wire::Declined { consumer: Some(key_out(declined.consumer)), offsets: offsets_out(&declined.offsets) }
}

pub(super) fn declined_in(declined: wire::Declined) -> Result<Declined, MessageError> {
    Ok(Declined { consumer: key_in(declined.consumer)?, offsets: offsets_in(&declined.offsets)? })
}

pub(super) fn sequences_out(session: Session, ranges: impl ExactSizeIterator<Item = (u64, u64)>) -> wire::Sequences {
    let mut table = Table::with_rows(ranges.len());
    for (first, last) in ranges {
        table.delta(first);
        table.delta(last);
    }
    wire::Sequences { session: Some(session_out(session)), ranges: table.finish(), ..wire::Sequences::default() }
}

pub(super) fn confirms_out(session: Session, confirms: &[Confirm]) -> wire::Sequences {
    let mut offsets = Table::with_rows(confirms.len());
    confirms.iter().for_each(|confirm| offsets.delta(confirm.offset.map_or(0, |offset| offset.0.wrapping_add(1))));
    wire::Sequences { offsets: offsets.finish(), ..sequences_out(session, confirms.iter().map(Confirm::range)) }
}

pub(super) fn confirms_in(mut sequences: wire::Sequences) -> Result<ToEntry, MessageError> {
    let table = std::mem::take(&mut sequences.offsets);
    let (mut offsets, (session, ranges)) = (Rows::new(&table), sequences_in(sequences)?);
    let confirms = ranges.into_iter().map(|(first, last)| {
        let offset = if table.is_empty() { None } else { offsets.delta()?.checked_sub(1).map(Offset) };
        Ok(Confirm { first, last, offset })
    });
    Ok(ToEntry::Confirmed { session, confirms: confirms.collect::<Result<_, MessageError>>()? })
}

pub(super) fn sequences_in(sequences: wire::Sequences) -> Result<(Session, Vec<(u64, u64)>), MessageError> {
    let mut rows = Rows::new(&sequences.ranges);
    let mut ranges = Vec::new();
    while !rows.is_empty() {
        ranges.push((rows.delta()?, rows.delta()?));
    }
    Ok((session_in(sequences.session)?, ranges))
}

pub(super) fn block_out(PublishedBlock { session, floor, prev, runs, block }: PublishedBlock) -> wire::Publish {
    let wire::Sequences { session, ranges, .. } = sequences_out(session, runs.into_iter());
    wire::Publish { session, floor, prev, table: ranges, payload: block.into_bytes() }
}

pub(super) fn block_in(publish: wire::Publish) -> Result<PublishedBlock, MessageError> {
    let wire::Publish { session, floor, prev, table, payload } = publish;
    let (session, runs) = sequences_in(wire::Sequences { session, ranges: table, ..wire::Sequences::default() })?;
    let block = Block::parse(payload).map_err(|malformed| MessageError(malformed.0))?;
    let counted = runs.iter().try_fold((0, 0), |(count, before), &(first, last)| {
        (before < first && first <= last && last < u64::MAX).then(|| (count + (last - first) + 1, last))
    });
    if counted.is_none_or(|(count, _)| count != block.messages()) {
        return Err(MessageError("a block and its sequence numbers differ"));
    }
    Ok(PublishedBlock { session, floor, prev, runs, block })
}

pub(super) fn held_out(held: &[ClaimedMessage]) -> Bytes {
    let mut table = Table::with_rows(held.len());
    let mut last = None;
    for held in held {
        let same = last == Some(held.consumer);
        table.number(if same { SAME_CONSUMER } else { 0 });
        if !same {
            table.consumer(&held.consumer);
        }
        last = Some(held.consumer);
        table.delta(held.offset.0);
        table.number(u64::from(held.count));
    }
    table.finish()
}

pub(super) fn held_in(table: &[u8]) -> Result<Vec<ClaimedMessage>, MessageError> {
    let mut rows = Rows::new(table);
    let mut held = Vec::new();
    let mut last = None;
    while !rows.is_empty() {
        let flags = rows.number()?;
        let consumer = consumer_in(&mut rows, flags, &mut last)?;
        held.push(ClaimedMessage { consumer, offset: Offset(rows.delta()?), count: rows.small()? });
    }
    Ok(held)
}

fn consumer_in(rows: &mut Rows<'_>, flags: u64, last: &mut Option<ConsumerKey>) -> Result<ConsumerKey, MessageError> {
    if flags & SAME_CONSUMER == 0 {
        *last = Some(rows.consumer()?);
    }
    last.ok_or(MessageError("no consumer"))
}

pub(super) fn deliveries_out(deliveries: &[Delivery]) -> wire::Deliveries {
    let weight = deliveries.iter().map(|delivery| delivery.message.weight()).sum();
    let mut packer = Packer::new(deliveries.len(), weight);
    let mut last = None;
    for delivery in deliveries {
        let same = last == Some(delivery.consumer);
        let flags = if same { SAME_CONSUMER } else { 0 }
            | if delivery.redelivered { REDELIVERED } else { 0 }
            | if delivery.reservation.is_some() { RESERVED } else { 0 };
        packer.message(flags, &delivery.message);
        if !same {
            packer.table.consumer(&delivery.consumer);
        }
        last = Some(delivery.consumer);
        packer.table.delta(delivery.offset.0);
        packer.table.number(u64::from(delivery.count));
        if let Some(Reservation { number, floor }) = delivery.reservation {
            packer.table.number(number);
            packer.table.number(floor);
        }
    }
    let (table, payload) = packer.finish();
    wire::Deliveries { table, payload, floor: 0 }
}

pub(super) fn deliveries_in(deliveries: wire::Deliveries) -> Result<Vec<Delivery>, MessageError> {
    let mut unpacker = Unpacker::new(&deliveries.table, deliveries.payload);
    let mut found = Vec::with_capacity(unpacker.capacity(4));
    let mut last = None;
    while !unpacker.rows.is_empty() {
        let (flags, message): (u64, Message) = unpacker.message()?;
        found.push(Delivery {
            consumer: consumer_in(&mut unpacker.rows, flags, &mut last)?,
            offset: Offset(unpacker.rows.delta()?),
            count: unpacker.rows.small()?,
            redelivered: flags & REDELIVERED != 0,
            reservation: if flags & RESERVED == 0 {
                None
            } else {
                Some(Reservation { number: unpacker.rows.number()?, floor: unpacker.rows.number()? })
            },
            message,
        });
    }
    unpacker.finish()?;
    Ok(found)
}

pub(super) fn read_out(consumer: ConsumerKey, next: Offset, messages: &[(Offset, Message)]) -> wire::Read {
    let weight = messages.iter().map(|(_, message)| message.weight()).sum();
    let mut packer = Packer::new(messages.len(), weight);
    for (offset, message) in messages {
        packer.table.delta(offset.0);
        packer.message(0, message);
    }
    let (table, payload) = packer.finish();
    wire::Read { consumer: Some(key_out(consumer)), next: next.0, table, payload }
}

pub(super) fn read_in(read: wire::Read) -> Result<ToEntry, MessageError> {
    let mut unpacker = Unpacker::new(&read.table, read.payload);
    let mut messages = Vec::with_capacity(unpacker.capacity(3));
    while !unpacker.rows.is_empty() {
        let offset = Offset(unpacker.rows.delta()?);
        messages.push((offset, unpacker.message()?.1));
    }
    unpacker.finish()?;
    Ok(ToEntry::Read { consumer: key_in(read.consumer)?, next: Offset(read.next), messages })
}

/// A table of offsets with their delivery counts.
pub(super) fn counts_out(offsets: &[(Offset, u32)]) -> Bytes {
    let mut table = Table::with_rows(offsets.len());
    for (offset, count) in offsets {
        table.delta(offset.0);
        table.number(u64::from(*count));
    }
    table.finish()
}

pub(super) fn counts_in(table: &[u8]) -> Result<Vec<(Offset, u32)>, MessageError> {
    let (mut rows, mut offsets) = (Rows::new(table), Vec::new());
    while !rows.is_empty() {
        offsets.push((Offset(rows.delta()?), rows.small()?));
    }
    Ok(offsets)
}
