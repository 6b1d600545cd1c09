//! The channels that run a program's operations, and what they see.

use bytes::Bytes;
use warren_amqp::{PropertiesBuilder, Value};
use warren_convert::CODEC;
use warren_message::{GROUP_HEADER, GroupKey, Message};
use warren_queue_messages::{ConsumerKey, ConsumerSpec};
use warren_replication::message::SettleReason;
use warren_selector::{Dialect, Selector};
use warren_shard::step::{Local, ToChannel};
use warren_types::{Offset, Process, Session};

use super::program::{Content, Operation, VICTIM_CLIENT, Verdict};
use crate::cluster::{Clients, QUEUE, Requests};

/// An event that a client sees. Messages are identified by their routing key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Confirmed(u64),
    Refused(u64),
    Consuming(bool),
    Delivered { message: Bytes, count: Option<u32>, group: Option<u64> },
    Got { message: Bytes, count: Option<u32>, left: u64 },
    Empty,
    Counted { ready: u64, consumers: u32 },
    Purged(u64),
    Drained,
    Cancelled,
    Gone,
}

#[derive(Debug, Default)]
pub(super) struct Client {
    index: usize,
    opened: u32,
    sequence: u64,
    numbers: u64,
    /// Its consumer's number, and whether that acknowledges nothing.
    consumer: Option<(u64, bool)>,
    held: Vec<Offset>,
    /// The order of deliveries of different groups depends on timing, so it answers them by offset.
    has_seen_groups: bool,
    pub(super) seen: Vec<Seen>,
}

fn message(id: u64, content: &Content) -> Message {
    let headers = [("x-deduplication-header", content.key), (GROUP_HEADER, content.group)];
    let headers = headers.into_iter().filter_map(|(name, value)| Some((Bytes::from(name), Value::I64(value?))));
    let properties = PropertiesBuilder {
        priority: content.priority,
        expiration: content.ttl.map(|ttl| ttl.to_string().into()),
        timestamp: Some(id),
        headers: content.key.or(content.group).map(|_| headers.collect()),
        ..PropertiesBuilder::default()
    };
    Message::bare(
        Bytes::new(),
        id.to_string().into(),
        properties.encode(),
        Bytes::from_static(&[0; 20_000]).slice(..content.size),
    )
}

impl Client {
    pub(super) fn new(index: usize) -> Self {
        Self { index, ..Self::default() }
    }

    pub(super) fn is_consuming(&self) -> bool {
        self.consumer.is_some()
    }

    fn session(&self, process: Process) -> Session {
        Session::new(process, self.index as u64, 1, self.opened)
    }

    fn key(&self, process: Process, number: u64) -> ConsumerKey {
        ConsumerKey { process, connection: self.index as u64, channel: 1, number }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.index as u64 * 1_000 + self.numbers
    }

    /// Closes the channel and opens a new one.
    pub(super) fn close(&mut self, process: Process) -> Local {
        let session = self.session(process);
        *self = Self { opened: self.opened + 1, numbers: self.numbers, ..Self::new(self.index) };
        Local::ChannelClosed { session }
    }

    /// The request for an operation of this client, unless the operation does not apply now.
    pub(super) fn start(&mut self, process: Process, step: usize, operation: &Operation) -> Option<Local> {
        let connection = self.index as u64;
        let channel = 1;
        let request = self.number();
        Some(match *operation {
            Operation::Publish { ref messages, .. } => {
                let numbered = messages.iter().zip(0..).map(|(content, nth)| {
                    self.sequence += 1;
                    (self.sequence, message(step as u64 * 10 + nth, content))
                });
                let messages = numbered.collect();
                Local::Publish { session: self.session(process), messages }
            }
            Operation::Consume { prefetch, no_ack, priority, divisor, .. } if self.consumer.is_none() => {
                self.consumer = Some((request, no_ack));
                let spec = ConsumerSpec {
                    key: self.key(process, request),
                    tag: request.to_string().into(),
                    prefetch,
                    no_ack,
                    exclusive: false,
                    priority,
                    reading: None,
                    site: None,
                    standing: Default::default(),
                    share: None,
                    flow: None,
                    selector: divisor
                        .and_then(|it| Selector::parse(Dialect::Jms, &format!("JMSTimestamp / 1000 % {it} = 0")).ok()),
                };
                Local::Consume { spec: Box::new(spec), cancel_on_failover: false }
            }
            Operation::Flow { credit, drain, .. } => {
                Local::Flow { consumer: self.key(process, self.consumer?.0), credit, unused: 0, drain }
            }
            Operation::Cancel { .. } => {
                let (number, _) = self.consumer.take()?;
                Local::Cancel(self.key(process, number))
            }
            Operation::Answer { messages, verdict, .. } if !self.held.is_empty() => {
                if self.has_seen_groups {
                    self.held.sort_unstable();
                }
                let mut offsets: Vec<Offset> = self.held.drain(..messages.min(self.held.len())).collect();
                offsets.sort_unstable();
                match verdict {
                    Verdict::Ack => Local::Settle(offsets, SettleReason::Acked),
                    Verdict::Reject => Local::Settle(offsets, SettleReason::Rejected),
                    Verdict::Requeue => Local::Return(offsets),
                }
            }
            Operation::Get { .. } => Local::Get(self.key(process, request)),
            Operation::Count { .. } => Local::Count { connection, channel, request },
            Operation::Purge { .. } => Local::Purge { connection, channel, request },
            Operation::CloseChannel { .. } => self.close(process),
            _ => return None,
        })
    }

    /// Handles an event, and returns the requests that follow from it.
    pub(super) fn hear(&mut self, process: Process, event: ToChannel) -> Vec<Local> {
        let each = |ranges: Vec<(u64, u64)>| ranges.into_iter().flat_map(|(first, last)| first..=last);
        let mut requests = Vec::new();
        match event {
            ToChannel::Confirmed(_, confirms) => {
                self.seen.extend(each(confirms.iter().map(|confirm| confirm.range()).collect()).map(Seen::Confirmed));
            }
            ToChannel::Refused(_, ranges, _) => self.seen.extend(each(ranges).map(Seen::Refused)),
            ToChannel::Consuming { attached, .. } => self.seen.push(Seen::Consuming(attached)),
            ToChannel::Deliver { consumer, offset, count, message, .. } => {
                let group = CODEC.group_hash(&GroupKey::Id, &message);
                self.has_seen_groups |= group.is_some();
                self.seen.push(Seen::Delivered { message: message.routing_key, count, group });
                requests.push(Local::Written(self.key(process, consumer), 1));
                match self.consumer {
                    Some((_, true)) => {}
                    _ if self.index == VICTIM_CLIENT => requests.push(Local::Settle(vec![offset], SettleReason::Acked)),
                    _ => self.held.push(offset),
                }
            }
            ToChannel::Got { found: Some((offset, _, message, left)), count, .. } => {
                self.seen.push(Seen::Got { message: message.routing_key, count, left });
                self.held.push(offset);
            }
            ToChannel::Got { found: None, .. } => self.seen.push(Seen::Empty),
            ToChannel::Counted { ready, consumers, .. } => self.seen.push(Seen::Counted { ready, consumers }),
            ToChannel::Purged { messages, .. } => self.seen.push(Seen::Purged(messages)),
            ToChannel::Drained { .. } => self.seen.push(Seen::Drained),
            ToChannel::Cancelled { .. } => self.seen.push(Seen::Cancelled),
            ToChannel::Gone { .. } => self.seen.push(Seen::Gone),
            other => panic!("no operation leads to {other:?}"),
        }
        requests
    }
}

impl Clients for Vec<Client> {
    fn hear(&mut self, process: Process, client: usize, event: ToChannel) -> Requests {
        self[client].hear(process, event).into_iter().map(|request| (QUEUE, request)).collect()
    }
}
