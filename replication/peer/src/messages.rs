//! Converts queue messages to and from their wire form. Input is untrusted: malformed data causes an error, never a
//! panic, and allocates at most a small multiple of its own size. Decoded messages are slices of the receive buffer.

mod fields;
pub(crate) mod frequent;
mod lists;
mod mirror;
mod named;

use bytes::Bytes;
use warren_queue_messages::{
    Closing, ConsumeOutcome, Delivery, NamedAnswer, NamedRequest, QueueMessage, ToEntry, ToLeader,
};
use warren_replication::message::{MirrorMessage, SettleReason};
use warren_types::{Boot, Epoch, Incarnation, NodeId, Offset, Process, QueueId, Version};

use crate::link::{self as wire, queue_message::Kind, settle::Reason};
use crate::table::{Packer, Table, Unpacker};
use fields::{
    flow_in, flow_out, key_in, key_out, session_in, session_out, share_in, share_out, spec_in, spec_out, standing_in,
    standing_out,
};
use lists::{
    confirms_in, confirms_out, deliveries_in, deliveries_out, held_in, held_out, offsets_in, offsets_out, ranges_in,
    read_in, read_out, sequences_out,
};
use mirror::{decode_mirror, encode_mirror};

/// A malformed message. The connection that carried it must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct MessageError(pub &'static str);

/// The approximate size of a message on the wire, in bytes. The budgets of links count it.
#[must_use]
pub fn weight(message: &QueueMessage) -> usize {
    const MESSAGE: usize = 48;
    const ROW: usize = 16;
    let content = match message {
        QueueMessage::Mirror(MirrorMessage::Append { entries, .. } | MirrorMessage::Fetched { entries }) => {
            entries.iter().map(|entry| entry.len() + 6).sum()
        }
        QueueMessage::Mirror(MirrorMessage::Install { checkpoint, .. }) => checkpoint.len(),
        QueueMessage::Mirror(MirrorMessage::Diverged { history, .. }) => history.len() * ROW,
        QueueMessage::Mirror(_) => 0,
        QueueMessage::ToLeader(_, message) => match message {
            ToLeader::Publish { messages, .. } => messages.iter().map(|(_, message)| message.weight() + ROW).sum(),
            ToLeader::Block(published) => published.block.as_bytes().len() + published.runs.len() * 4,
            ToLeader::Claim { consumers, held, declined, .. } => {
                let declined: usize = declined.iter().map(|it| MESSAGE + it.offsets.len() * 2).sum();
                consumers.len() * 2 * MESSAGE + held.len() * ROW + declined
            }
            ToLeader::Decline(declined) => declined.offsets.len() * 2,
            ToLeader::Cancel { arrived: Some(offsets), .. } => offsets.len() * 2,
            ToLeader::Named { named, .. } => match &**named {
                NamedRequest::StorePosition { name, position, .. }
                | NamedRequest::StorePositionAs { name, position, .. } => {
                    name.len() + position.as_ref().map_or(0, |(_, metadata)| metadata.len())
                }
                NamedRequest::Import(import) => import.messages.iter().map(|(_, it)| it.weight() + ROW).sum(),
                NamedRequest::RestoreKeys(keys) => size_of_val(&keys[..]),
                _ => MESSAGE,
            },
            ToLeader::Settle { offsets, .. } => offsets.len(),
            ToLeader::Annotate { annotations, .. } => annotations.iter().map(|it| it.0.len() + it.1.len()).sum(),
            ToLeader::Return { offsets, .. } | ToLeader::Release { offsets } => offsets.len() * 2,
            _ => 0,
        },
        QueueMessage::ToEntry(_, message) => match message {
            ToEntry::Deliver { deliveries, .. } => {
                deliveries.iter().map(|delivery| delivery.message.weight() + ROW).sum()
            }
            ToEntry::Read { messages, .. } => {
                messages.iter().map(|(_, message)| message.weight() + ROW).sum::<usize>() + MESSAGE
            }
            ToEntry::Fetched { fetched, .. } => {
                fetched.messages.iter().map(|stored| stored.message.weight() + ROW).sum::<usize>() + MESSAGE
            }
            ToEntry::Named { answer: NamedAnswer::Positions(positions), .. } => {
                positions.iter().map(|(name, position)| name.len() + position.metadata.len() + ROW).sum()
            }
            ToEntry::Named { answer: NamedAnswer::Producers(producers), .. } => producers.len() * MESSAGE,
            ToEntry::Got { delivery, .. } => delivery.message.weight() + MESSAGE,
            ToEntry::Confirmed { confirms, .. } => confirms.len() * 8,
            ToEntry::Refused { ranges, .. } => ranges.len() * 4,
            ToEntry::Settled { offsets } | ToEntry::Returned { offsets } => offsets.len(),
            _ => 0,
        },
    };
    MESSAGE + content
}

/// Converts a message to its wire form.
#[must_use]
pub fn encode(queue: QueueId, message: QueueMessage) -> wire::QueueMessage {
    let (epoch, kind) = match message {
        QueueMessage::Mirror(message) => encode_mirror(message),
        QueueMessage::ToLeader(epoch, message) => (epoch, encode_to_leader(message)),
        QueueMessage::ToEntry(epoch, message) => (epoch, encode_to_entry(message)),
    };
    wire::QueueMessage { queue: queue.0, epoch: epoch.0, kind: Some(kind), bodies: Bytes::new() }
}

/// Converts a message from its wire form.
///
/// # Errors
/// [`MessageError`] if the message is malformed.
pub fn decode(message: wire::QueueMessage) -> Result<(QueueId, QueueMessage), MessageError> {
    let epoch = Epoch(message.epoch);
    let kind = message.kind.ok_or(MessageError("a message of unknown kind"))?;
    let decoded = match kind {
        Kind::Append(_)
        | Kind::Install(_)
        | Kind::Durable(_)
        | Kind::Diverged(_)
        | Kind::Fenced(_)
        | Kind::Fetch(_)
        | Kind::Fetched(_) => QueueMessage::Mirror(decode_mirror(epoch, kind)?),
        Kind::Confirmed(_)
        | Kind::Refused(_)
        | Kind::Again(_)
        | Kind::Deliver(_)
        | Kind::Settled(_)
        | Kind::Returned(_)
        | Kind::Consuming(_)
        | Kind::Demand(_)
        | Kind::Drained(_)
        | Kind::NamedAnswer(_)
        | Kind::StreamFetched(_)
        | Kind::Empty(_)
        | Kind::Got(_)
        | Kind::Purged(_)
        | Kind::Counted(_)
        | Kind::Closed(_)
        | Kind::Read(_) => QueueMessage::ToEntry(epoch, decode_to_entry(kind)?),
        _ => QueueMessage::ToLeader(epoch, decode_to_leader(kind)?),
    };
    Ok((QueueId(message.queue), decoded))
}

fn encode_to_leader(message: ToLeader) -> Kind {
    match message {
        ToLeader::Publish { session, floor, prev, messages } => {
            let mut table = Table::with_rows(messages.len());
            let mut packer = Packer::new(messages.len());
            for (sequence, message) in &messages {
                table.delta(*sequence);
                packer.message(&mut table, 0, message);
            }
            let table = table.finish();
            let payload = packer.finish();
            Kind::Publish(wire::Publish { session: Some(session_out(session)), floor, prev, table, payload })
        }
        ToLeader::Block(published) => Kind::Block(lists::block_out(published)),
        ToLeader::EndSession { session } => Kind::EndSession(session_out(session)),
        ToLeader::Claim { node, consumers, held, declined } => {
            let declined = declined.iter().map(lists::declined_out).collect();
            let consumers = consumers.into_iter().map(spec_out).collect();
            Kind::Claim(wire::Claim { node: node.0, consumers, held: held_out(&held), declined })
        }
        ToLeader::Decline(declined) => Kind::Decline(lists::declined_out(&declined)),
        ToLeader::Consume { spec } => Kind::Consume(spec_out(*spec)),
        ToLeader::Cancel { consumer, arrived } => {
            let wire::ConsumerKey { process, connection, channel, number } = key_out(consumer);
            Kind::Cancel(wire::Cancel {
                process,
                connection,
                channel,
                number,
                arrived: arrived.as_deref().map(offsets_out),
            })
        }
        ToLeader::Written { consumer, messages } => {
            Kind::Written(wire::Written { consumer: Some(key_out(consumer)), messages, share: None })
        }
        ToLeader::Acknowledged { consumer, messages } => {
            Kind::Credit(wire::Written { consumer: Some(key_out(consumer)), messages, share: None })
        }
        ToLeader::Share { consumer, share } => {
            let share = Some(share.map(share_out).unwrap_or_default());
            Kind::Credit(wire::Written { consumer: Some(key_out(consumer)), messages: 0, share })
        }
        ToLeader::Settle { offsets, reason } => {
            let reason = match reason {
                SettleReason::Acked => Reason::Acked,
                SettleReason::Expired => Reason::Expired,
                SettleReason::Dropped => Reason::Dropped,
                SettleReason::DeadLettered => Reason::DeadLettered,
                SettleReason::Purged => Reason::Purged,
                SettleReason::Rejected => Reason::Rejected,
            };
            Kind::Settle(wire::Settle { offsets: offsets_out(&offsets), reason: reason.into() })
        }
        ToLeader::Return { offsets, unused, is_excusable } => {
            Kind::Return(wire::Return { table: lists::counts_out(&offsets), unused, is_excusable })
        }
        ToLeader::Annotate { offset, annotations } => {
            let parts = annotations.into_iter().flat_map(<[_; 2]>::from).collect();
            Kind::Annotate(wire::Annotate { offset: offset.0, parts })
        }
        ToLeader::Release { offsets } => Kind::Release(lists::counts_out(&offsets)),
        ToLeader::Flow { consumer, received, flow } => {
            Kind::Flow(wire::FlowUpdate { consumer: Some(key_out(consumer)), received, flow: Some(flow_out(flow)) })
        }
        ToLeader::Named { request, named } => Kind::Named(named::numbered_out(request, &named)),
        ToLeader::Fetch { request, fetch } => Kind::StreamFetch(named::numbered_out(request, &fetch)),
        ToLeader::Get { key } => Kind::Get(key_out(key)),
        ToLeader::Purge { request } => Kind::Purge(request),
        ToLeader::Count { request } => Kind::Count(request),
        ToLeader::Close { request, if_unused, if_empty } => Kind::Close(wire::Close { request, if_unused, if_empty }),
    }
}

fn decode_to_leader(kind: Kind) -> Result<ToLeader, MessageError> {
    Ok(match kind {
        Kind::Publish(publish) => {
            let mut unpacker = Unpacker::new(&publish.table, &publish.payload);
            let mut messages = Vec::with_capacity(unpacker.capacity(3));
            while !unpacker.rows.is_empty() {
                let sequence = unpacker.rows.delta()?;
                messages.push((sequence, unpacker.message(messages.last().map(|(_, last)| last))?.1));
            }
            unpacker.finish()?;
            ToLeader::Publish {
                session: session_in(publish.session)?,
                floor: publish.floor,
                prev: publish.prev,
                messages,
            }
        }
        Kind::Block(wire::Publish { session, floor, prev, table, payload }) => {
            ToLeader::Block(lists::block_in(session_in(session)?, floor, prev, &table, payload)?)
        }
        Kind::EndSession(session) => ToLeader::EndSession { session: session_in(Some(session))? },
        Kind::Claim(claim) => ToLeader::Claim {
            node: NodeId(claim.node),
            consumers: claim.consumers.into_iter().map(spec_in).collect::<Result<_, _>>()?,
            held: held_in(&claim.held)?,
            declined: claim.declined.into_iter().map(lists::declined_in).collect::<Result<_, _>>()?,
        },
        Kind::Decline(declined) => ToLeader::Decline(lists::declined_in(declined)?),
        Kind::Consume(spec) => ToLeader::Consume { spec: Box::new(spec_in(spec)?) },
        Kind::Cancel(wire::Cancel { process, connection, channel, number, arrived }) => ToLeader::Cancel {
            consumer: key_in(Some(wire::ConsumerKey { process, connection, channel, number }))?,
            arrived: arrived.as_deref().map(offsets_in).transpose()?,
        },
        Kind::Written(written) => ToLeader::Written { consumer: key_in(written.consumer)?, messages: written.messages },
        Kind::Credit(wire::Written { consumer, share: Some(share), .. }) => {
            ToLeader::Share { consumer: key_in(consumer)?, share: share_in(share) }
        }
        Kind::Credit(credit) => {
            ToLeader::Acknowledged { consumer: key_in(credit.consumer)?, messages: credit.messages }
        }
        Kind::Settle(settle) => {
            let reason = match settle.reason() {
                Reason::Acked if settle.reason == 0 => SettleReason::Acked,
                Reason::Acked => return Err(MessageError("an unknown reason")),
                Reason::Expired => SettleReason::Expired,
                Reason::Dropped => SettleReason::Dropped,
                Reason::DeadLettered => SettleReason::DeadLettered,
                Reason::Purged => SettleReason::Purged,
                Reason::Rejected => SettleReason::Rejected,
            };
            ToLeader::Settle { offsets: offsets_in(&settle.offsets)?, reason }
        }
        Kind::Return(wire::Return { table, unused, is_excusable }) => {
            ToLeader::Return { offsets: lists::counts_in(&table)?, unused, is_excusable }
        }
        Kind::Annotate(wire::Annotate { offset, parts }) => {
            // Copied, because the leader keeps them for longer than the frame.
            let copy = |[name, value]: &[Bytes; 2]| (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
            ToLeader::Annotate { offset: Offset(offset), annotations: parts.as_chunks().0.iter().map(copy).collect() }
        }
        Kind::Release(table) => ToLeader::Release { offsets: lists::counts_in(&table)? },
        Kind::Flow(wire::FlowUpdate { consumer, received, flow }) => {
            ToLeader::Flow { consumer: key_in(consumer)?, received, flow: flow_in(flow.unwrap_or_default()) }
        }
        Kind::Named(it) => ToLeader::Named { request: it.request, named: named::numbered_in(&it)? },
        Kind::StreamFetch(it) => ToLeader::Fetch { request: it.request, fetch: named::numbered_in(&it)? },
        Kind::Get(key) => ToLeader::Get { key: key_in(Some(key))? },
        Kind::Purge(request) => ToLeader::Purge { request },
        Kind::Count(request) => ToLeader::Count { request },
        Kind::Close(wire::Close { request, if_unused, if_empty }) => ToLeader::Close { request, if_unused, if_empty },
        _ => return Err(MessageError("not a message for a leader")),
    })
}

fn encode_to_entry(message: ToEntry) -> Kind {
    match message {
        ToEntry::Confirmed { session, confirms } => Kind::Confirmed(confirms_out(session, &confirms)),
        ToEntry::Refused { session, ranges, partitions } => Kind::Refused(wire::Sequences {
            further_partitions: partitions.saturating_sub(1).into(),
            ..sequences_out(session, ranges.into_iter())
        }),
        ToEntry::Again { session, from } => Kind::Again(wire::Again { session: Some(session_out(session)), from }),
        ToEntry::Deliver { deliveries, floor } => {
            Kind::Deliver(wire::Deliveries { floor: floor.0, ..deliveries_out(&deliveries) })
        }
        ToEntry::Read { consumer, next, messages } => Kind::Read(read_out(consumer, next, &messages)),
        ToEntry::Settled { offsets } => Kind::Settled(offsets_out(&offsets)),
        ToEntry::Returned { offsets } => Kind::Returned(offsets_out(&offsets)),
        ToEntry::Consuming { consumer, outcome } => Kind::Consuming(wire::Consuming {
            consumer: Some(key_out(consumer)),
            attached: outcome == ConsumeOutcome::Attached,
            standing: None,
        }),
        ToEntry::Standing { consumer, standing } => Kind::Consuming(wire::Consuming {
            consumer: Some(key_out(consumer)),
            attached: true,
            standing: Some(standing_out(standing)),
        }),
        ToEntry::Demand { consumer, limit, has_backlog } => {
            Kind::Demand(wire::Demand { consumer: Some(key_out(consumer)), limit, backlog: has_backlog })
        }
        ToEntry::Drained { consumer, flow } => Kind::Drained(wire::Drained { consumer: Some(key_out(consumer)), flow }),
        ToEntry::Named { request, answer } => Kind::NamedAnswer(named::numbered_out(request, &answer)),
        ToEntry::Fetched { request, fetched } => Kind::StreamFetched(named::fetched_out(request, *fetched)),
        ToEntry::Empty { key, ready } => Kind::Empty(wire::Empty { key: Some(key_out(key)), ready }),
        ToEntry::Got { delivery, ready } => {
            Kind::Got(wire::Got { delivery: Some(deliveries_out(&[*delivery])), ready })
        }
        ToEntry::Purged { request, messages } => Kind::Purged(wire::Purged { request, messages }),
        ToEntry::Counted { request, ready, consumers } => Kind::Counted(wire::Counted { request, ready, consumers }),
        ToEntry::Closed { request, closing } => {
            let closing = match closing {
                Closing::InUse => wire::closed::Closing::InUse(wire::Nothing {}),
                Closing::NotEmpty => wire::closed::Closing::NotEmpty(wire::Nothing {}),
                Closing::Closed { at: (epoch, version), messages } => {
                    wire::closed::Closing::At(wire::ClosedAt { epoch: epoch.0, version: version.0, messages })
                }
            };
            Kind::Closed(wire::Closed { request, closing: Some(closing) })
        }
    }
}

fn decode_to_entry(kind: Kind) -> Result<ToEntry, MessageError> {
    Ok(match kind {
        Kind::Confirmed(wire::Sequences { session, ranges, offsets, .. }) => {
            ToEntry::Confirmed { session: session_in(session)?, confirms: confirms_in(&ranges, &offsets)? }
        }
        Kind::Refused(sequences) => {
            let partitions = u16::try_from(sequences.further_partitions).unwrap_or(u16::MAX).saturating_add(1);
            let session = session_in(sequences.session)?;
            let ranges = ranges_in(&sequences.ranges)?;
            ToEntry::Refused { session, ranges, partitions }
        }
        Kind::Again(again) => ToEntry::Again { session: session_in(again.session)?, from: again.from },
        Kind::Deliver(deliveries) => {
            let floor = Offset(deliveries.floor);
            ToEntry::Deliver { deliveries: deliveries_in(deliveries)?, floor }
        }
        Kind::Read(read) => read_in(read)?,
        Kind::Settled(table) => ToEntry::Settled { offsets: offsets_in(&table)? },
        Kind::Returned(table) => ToEntry::Returned { offsets: offsets_in(&table)? },
        Kind::Consuming(wire::Consuming { consumer, standing: Some(standing), .. }) => {
            ToEntry::Standing { consumer: key_in(consumer)?, standing: standing_in(standing) }
        }
        Kind::Consuming(consuming) => ToEntry::Consuming {
            consumer: key_in(consuming.consumer)?,
            outcome: if consuming.attached { ConsumeOutcome::Attached } else { ConsumeOutcome::ExclusiveUse },
        },
        Kind::Demand(wire::Demand { consumer, limit, backlog }) => {
            ToEntry::Demand { consumer: key_in(consumer)?, limit, has_backlog: backlog }
        }
        Kind::Drained(wire::Drained { consumer, flow }) => ToEntry::Drained { consumer: key_in(consumer)?, flow },
        Kind::NamedAnswer(it) => ToEntry::Named { request: it.request, answer: named::numbered_in(&it)? },
        Kind::StreamFetched(fetched) => named::fetched_in(fetched)?,
        Kind::Empty(empty) => ToEntry::Empty { key: key_in(empty.key)?, ready: empty.ready },
        Kind::Got(got) => {
            let deliveries = deliveries_in(got.delivery.ok_or(MessageError("no delivery"))?)?;
            let Ok([delivery]) = <[Delivery; 1]>::try_from(deliveries) else {
                return Err(MessageError("not one delivery"));
            };
            ToEntry::Got { delivery: Box::new(delivery), ready: got.ready }
        }
        Kind::Purged(purged) => ToEntry::Purged { request: purged.request, messages: purged.messages },
        Kind::Counted(counted) => {
            ToEntry::Counted { request: counted.request, ready: counted.ready, consumers: counted.consumers }
        }
        Kind::Closed(closed) => {
            let closing = match closed.closing.ok_or(MessageError("closed, and nothing of how"))? {
                wire::closed::Closing::InUse(_) => Closing::InUse,
                wire::closed::Closing::NotEmpty(_) => Closing::NotEmpty,
                wire::closed::Closing::At(at) => {
                    Closing::Closed { at: (Epoch(at.epoch), Version(at.version)), messages: at.messages }
                }
            };
            ToEntry::Closed { request: closed.request, closing }
        }
        _ => return Err(MessageError("not a message for an entry node")),
    })
}

/// Converts a process to its wire form.
#[must_use]
pub fn process_out(process: Process) -> wire::Process {
    wire::Process { node: process.node.0, incarnation: process.incarnation.0, boot: process.boot.0 }
}

/// Converts a process from its wire form.
#[must_use]
pub fn process_in(process: wire::Process) -> Process {
    Process { node: NodeId(process.node), incarnation: Incarnation(process.incarnation), boot: Boot(process.boot) }
}
