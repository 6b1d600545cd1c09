//! Lists of offsets, confirms, claims and deliveries, which travel as [tables](crate::table).

use bytes::Bytes;
use warren_message::Message;
use warren_message::block::Block;
use warren_queue_messages::{ClaimedMessage, ConsumerKey, Declined, Delivery, ToEntry};
use warren_replication::reserved::Reservation;
use warren_replication::step::PublishedBlock;
use warren_types::{Confirm, Offset, Session};

use super::MessageError;
use super::fields::{key_in, key_out, session_out};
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
    write_offsets(&mut table, offsets);
    table.finish()
}

pub(super) fn write_offsets(table: &mut Table, offsets: &[Offset]) {
    offsets.iter().for_each(|offset| table.delta(offset.0));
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
    write_ranges(&mut table, ranges);
    wire::Sequences { session: Some(session_out(session)), ranges: table.finish(), ..wire::Sequences::default() }
}

pub(super) fn write_ranges(table: &mut Table, ranges: impl Iterator<Item = (u64, u64)>) {
    for (first, last) in ranges {
        table.delta(first);
        table.delta(last);
    }
}

pub(super) fn confirms_out(session: Session, confirms: &[Confirm]) -> wire::Sequences {
    let mut offsets = Table::with_rows(confirms.len());
    write_confirmed_offsets(&mut offsets, confirms);
    wire::Sequences { offsets: offsets.finish(), ..sequences_out(session, confirms.iter().map(Confirm::range)) }
}

pub(super) fn write_confirmed_offsets(table: &mut Table, confirms: &[Confirm]) {
    confirms.iter().for_each(|confirm| table.delta(confirm.offset.map_or(0, |offset| offset.0.wrapping_add(1))));
}

pub(super) fn confirms_in(ranges: &[u8], offsets: &[u8]) -> Result<Vec<Confirm>, MessageError> {
    let has_offsets = !offsets.is_empty();
    let mut ranges = Rows::new(ranges);
    let mut offsets = Rows::new(offsets);
    let mut confirms = Vec::with_capacity(1);
    while !ranges.is_empty() {
        let offset = if has_offsets { offsets.delta()?.checked_sub(1).map(Offset) } else { None };
        confirms.push(Confirm { first: ranges.delta()?, last: ranges.delta()?, offset });
    }
    Ok(confirms)
}

pub(super) fn ranges_in(table: &[u8]) -> Result<Vec<(u64, u64)>, MessageError> {
    let mut rows = Rows::new(table);
    let mut ranges = Vec::with_capacity(1);
    while !rows.is_empty() {
        ranges.push((rows.delta()?, rows.delta()?));
    }
    Ok(ranges)
}

pub(super) fn block_out(PublishedBlock { session, floor, prev, runs, block }: PublishedBlock) -> wire::Publish {
    let wire::Sequences { session, ranges, .. } = sequences_out(session, runs.into_iter());
    wire::Publish { session, floor, prev, table: ranges, payload: block.into_bytes() }
}

pub(super) fn block_in(
    session: Session,
    floor: u64,
    prev: u64,
    runs: &[u8],
    payload: Bytes,
) -> Result<PublishedBlock, MessageError> {
    let runs = ranges_in(runs)?;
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
    let mut table = Table::with_rows(deliveries.len());
    let mut packer = Packer::new(deliveries.len());
    write_deliveries(&mut table, &mut packer, deliveries);
    wire::Deliveries { table: table.finish(), payload: packer.finish(), floor: 0 }
}

pub(super) fn write_deliveries<'a>(table: &mut Table, packer: &mut Packer<'a>, deliveries: &'a [Delivery]) {
    let mut last = None;
    for delivery in deliveries {
        let same = last == Some(delivery.consumer);
        let flags = if same { SAME_CONSUMER } else { 0 }
            | if delivery.redelivered { REDELIVERED } else { 0 }
            | if delivery.reservation.is_some() { RESERVED } else { 0 };
        packer.message(table, flags, &delivery.message);
        if !same {
            table.consumer(&delivery.consumer);
        }
        last = Some(delivery.consumer);
        table.delta(delivery.offset.0);
        table.number(u64::from(delivery.count));
        if let Some(Reservation { number, floor }) = delivery.reservation {
            table.number(number);
            table.number(floor);
        }
    }
}

pub(super) fn deliveries_in(deliveries: wire::Deliveries) -> Result<Vec<Delivery>, MessageError> {
    read_deliveries(Unpacker::new(&deliveries.table, &deliveries.payload))
}

pub(super) fn read_deliveries(mut unpacker: Unpacker<'_>) -> Result<Vec<Delivery>, MessageError> {
    // The first row is as long as seven others, because it has a consumer and a route.
    let mut found: Vec<Delivery> = Vec::with_capacity(unpacker.capacity(4).saturating_sub(6).max(1));
    let mut last = None;
    while !unpacker.rows.is_empty() {
        let (flags, message) = unpacker.message(found.last().map(|last| &last.message))?;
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
    let mut table = Table::with_rows(messages.len());
    let mut packer = Packer::new(messages.len());
    for (offset, message) in messages {
        table.delta(offset.0);
        packer.message(&mut table, 0, message);
    }
    let table = table.finish();
    let payload = packer.finish();
    wire::Read { consumer: Some(key_out(consumer)), next: next.0, table, payload }
}

pub(super) fn read_in(read: wire::Read) -> Result<ToEntry, MessageError> {
    let mut unpacker = Unpacker::new(&read.table, &read.payload);
    let mut messages = Vec::with_capacity(unpacker.capacity(3));
    while !unpacker.rows.is_empty() {
        let offset = Offset(unpacker.rows.delta()?);
        messages.push((offset, unpacker.message(messages.last().map(|(_, last)| last))?.1));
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
    let mut rows = Rows::new(table);
    let mut offsets = Vec::new();
    while !rows.is_empty() {
        offsets.push((Offset(rows.delta()?), rows.small()?));
    }
    Ok(offsets)
}
