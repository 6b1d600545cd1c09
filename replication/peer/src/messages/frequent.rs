//! Encodes and decodes the messages that every publish and delivery causes, without the generated types in between.
//!
//! The numbers are the tags of `link.proto`. This module only recognizes the usual form of a message. The generated code
//! handles all others and reports all errors, and `tests/messages.rs` checks that both agree.

use bytes::Bytes;
use warren_queue_messages::{ConsumerKey, QueueMessage, ToEntry, ToLeader};
use warren_replication::message::{MirrorMessage, SettleReason};
use warren_types::{Confirm, Epoch, Index, Offset, Process, QueueId, Session, Version};

use super::fields::{key_in, session_in};
use super::lists;
use super::mirror::position;
use crate::link as wire;
use crate::protobuf::{Reader, Writer};
use crate::table::{Packer, Unpacker};
use crate::turns::{MESSAGES, MIN_ATTACHMENT};

// The tags of `QueueMessage.kind`.
const APPEND: u64 = 3;
const DURABLE: u64 = 5;
const WRITTEN: u64 = 15;
const SETTLE: u64 = 16;
const CREDIT: u64 = 21;
const CONFIRMED: u64 = 30;
const DELIVER: u64 = 33;
const SETTLED: u64 = 34;
const BLOCK: u64 = 61;

/// Appends a message to a turn. Returns `false` and writes nothing if the message is rare or may need an attachment.
pub(crate) fn encode(turn: &mut Writer, queue: QueueId, message: &QueueMessage) -> bool {
    let weight = super::weight(message);
    if weight >= MIN_ATTACHMENT {
        return false;
    }
    let mut write = |epoch: &Epoch, kind: u64, fields: &dyn Fn(&mut Writer)| {
        turn.nested(MESSAGES, weight, |out| {
            out.number(1, queue.0);
            out.number(2, epoch.0);
            out.nested(kind, weight, fields);
        });
        true
    };
    match message {
        QueueMessage::Mirror(MirrorMessage::Append { epoch, version, prev, commit, unclean, proven, entries }) => {
            write(epoch, APPEND, &|out| {
                out.number(1, prev.epoch.0);
                out.number(2, prev.index.0);
                out.number(3, commit.0);
                entries.iter().for_each(|entry| out.bytes(4, &[entry]));
                out.number(5, unclean.epoch.0);
                out.number(6, unclean.index.0);
                out.number(7, version.0);
                if let Some(proven) = *proven {
                    out.present(8, proven.into());
                }
            })
        }
        QueueMessage::Mirror(MirrorMessage::Durable { epoch, version, index, received }) => {
            write(epoch, DURABLE, &|out| {
                out.number(1, index.0);
                out.number(2, version.0);
                out.number(3, (*received).into());
            })
        }
        QueueMessage::ToLeader(epoch, ToLeader::Block(published)) => write(epoch, BLOCK, &|out| {
            write_session(out, &published.session);
            out.number(2, published.floor);
            out.number(3, published.prev);
            out.table(4, |table| lists::write_ranges(table, published.runs.iter().copied()));
            out.bytes(5, &[published.block.as_bytes()]);
        }),
        QueueMessage::ToLeader(epoch, ToLeader::Written { consumer, messages }) => {
            write(epoch, WRITTEN, &|out| write_count(out, consumer, *messages))
        }
        QueueMessage::ToLeader(epoch, ToLeader::Acknowledged { consumer, messages }) => {
            write(epoch, CREDIT, &|out| write_count(out, consumer, *messages))
        }
        QueueMessage::ToLeader(epoch, ToLeader::Settle { offsets, reason: SettleReason::Acked }) => {
            write(epoch, SETTLE, &|out| out.table(1, |table| lists::write_offsets(table, offsets)))
        }
        QueueMessage::ToEntry(epoch, ToEntry::Confirmed { session, confirms }) => write(epoch, CONFIRMED, &|out| {
            write_session(out, session);
            out.table(2, |table| lists::write_ranges(table, confirms.iter().map(Confirm::range)));
            out.table(3, |table| lists::write_confirmed_offsets(table, confirms));
        }),
        QueueMessage::ToEntry(epoch, ToEntry::Deliver { deliveries, floor }) => write(epoch, DELIVER, &|out| {
            let mut packer = Packer::new(deliveries.len());
            out.table(1, |table| lists::write_deliveries(table, &mut packer, deliveries));
            out.bytes(2, packer.parts());
            out.number(3, floor.0);
        }),
        QueueMessage::ToEntry(epoch, ToEntry::Settled { offsets }) => write(epoch, SETTLED, &|out| {
            out.0.restart();
            lists::write_offsets(&mut out.0, offsets);
        }),
        _ => false,
    }
}

fn write_process(out: &mut Writer, process: &Process) {
    out.nested(1, 0, |out| {
        out.fixed(1, process.node.0);
        out.fixed(2, process.incarnation.0);
        out.number(3, process.boot.0);
    });
}

fn write_session(out: &mut Writer, session: &Session) {
    out.nested(1, 0, |out| {
        write_process(out, &session.process);
        out.number(2, session.encoded_connection());
        out.number(3, session.channel.into());
        out.number(4, session.opened.into());
    });
}

fn write_count(out: &mut Writer, consumer: &ConsumerKey, messages: u32) {
    out.nested(1, 0, |out| {
        write_process(out, &consumer.process);
        out.number(2, consumer.connection);
        out.number(3, consumer.channel.into());
        out.number(4, consumer.number);
    });
    out.number(2, messages.into());
}

/// Decodes a `QueueMessage`, which is a slice of `frame`. Returns `None` if the message is rare or malformed.
#[inline]
pub(crate) fn decode(frame: &Bytes, message: &[u8]) -> Option<(QueueId, QueueMessage)> {
    let mut outer = Reader(message);
    let queue = QueueId(outer.number(1));
    let epoch = Epoch(outer.number(2));
    let (kind, contents) = outer.one_of()?;
    outer.finish()?;
    let mut fields = Reader(contents);
    let message = match kind {
        APPEND => QueueMessage::Mirror(MirrorMessage::Append {
            epoch,
            prev: position(fields.number(1), fields.number(2)),
            commit: Index(fields.number(3)),
            entries: std::iter::from_fn(|| fields.bytes(4)).map(|entry| frame.slice_ref(entry)).collect(),
            unclean: position(fields.number(5), fields.number(6)),
            version: Version(fields.number(7)),
            proven: fields.optional(8).map(|proven| proven != 0),
        }),
        DURABLE => QueueMessage::Mirror(MirrorMessage::Durable {
            epoch,
            index: Index(fields.number(1)),
            version: Version(fields.number(2)),
            received: fields.number(3) != 0,
        }),
        BLOCK => {
            let session = read_session(&mut fields)?;
            let floor = fields.number(2);
            let prev = fields.number(3);
            let block = lists::block_in(session, floor, prev, fields.bytes(4)?, frame.slice_ref(fields.bytes(5)?));
            QueueMessage::ToLeader(epoch, ToLeader::Block(block.ok()?))
        }
        WRITTEN => {
            let (consumer, messages) = read_count(&mut fields)?;
            QueueMessage::ToLeader(epoch, ToLeader::Written { consumer, messages })
        }
        CREDIT => {
            let (consumer, messages) = read_count(&mut fields)?;
            QueueMessage::ToLeader(epoch, ToLeader::Acknowledged { consumer, messages })
        }
        SETTLE => {
            let offsets = lists::offsets_in(fields.bytes(1)?).ok()?;
            QueueMessage::ToLeader(epoch, ToLeader::Settle { offsets, reason: SettleReason::Acked })
        }
        CONFIRMED => {
            let session = read_session(&mut fields)?;
            let confirms = lists::confirms_in(fields.bytes(2)?, fields.bytes(3)?).ok()?;
            QueueMessage::ToEntry(epoch, ToEntry::Confirmed { session, confirms })
        }
        DELIVER => {
            let deliveries =
                lists::read_deliveries(Unpacker::within(frame, fields.bytes(1)?, fields.bytes(2)?)).ok()?;
            QueueMessage::ToEntry(epoch, ToEntry::Deliver { deliveries, floor: Offset(fields.number(3)) })
        }
        SETTLED => {
            let offsets = lists::offsets_in(std::mem::take(&mut fields.0)).ok()?;
            QueueMessage::ToEntry(epoch, ToEntry::Settled { offsets })
        }
        _ => return None,
    };
    fields.finish()?;
    Some((queue, message))
}

fn read_process(outer: &mut Reader<'_>) -> Option<wire::Process> {
    let mut fields = Reader(outer.bytes(1)?);
    let process = wire::Process { node: fields.fixed(1), incarnation: fields.fixed(2), boot: fields.number(3) };
    fields.finish().map(|()| process)
}

fn read_session(outer: &mut Reader<'_>) -> Option<Session> {
    let mut fields = Reader(outer.bytes(1)?);
    let session = wire::Session {
        process: Some(read_process(&mut fields)?),
        connection: fields.number(2),
        channel: fields.number(3).try_into().ok()?,
        opened: fields.number(4).try_into().ok()?,
    };
    fields.finish()?;
    session_in(Some(session)).ok()
}

fn read_count(outer: &mut Reader<'_>) -> Option<(ConsumerKey, u32)> {
    let mut fields = Reader(outer.bytes(1)?);
    let key = wire::ConsumerKey {
        process: Some(read_process(&mut fields)?),
        connection: fields.number(2),
        channel: fields.number(3).try_into().ok()?,
        number: fields.number(4),
    };
    fields.finish()?;
    Some((key_in(Some(key)).ok()?, outer.number(2).try_into().ok()?))
}
