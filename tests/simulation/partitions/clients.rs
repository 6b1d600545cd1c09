//! Clients that publish to a partitioned queue and consume from it, and the oracle that watches all of them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};
use warren_history::{Rng, violation};
use warren_message::Message;
use warren_queue_messages::{ConsumerKey, ConsumerSpec};
use warren_replication::message::SettleReason;
use warren_shard::step::{Local, ToChannel};
use warren_types::{Confirm, Offset, Process, QueueId, Session};

use super::{Kind, Violation};
use crate::cluster::{NODES, QUEUE, Requests};

/// Client `n` is connected to node `n % NODES`.
pub(super) const CLIENTS: usize = 6;
const GROUPS: u64 = 10;

/// The state of a published message. Its index in [`Clients::messages`] is its routing key.
#[derive(Debug)]
struct Published {
    session: Session,
    group: Option<u64>,
    is_confirmed: bool,
    /// The node through which it was acknowledged.
    acknowledged_at: Option<usize>,
    /// The consumer that acknowledged it.
    acknowledged_by: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct UnackedDelivery {
    message: usize,
    partition: QueueId,
    offset: Offset,
    consumer: Option<u64>,
}

#[derive(Debug, Default)]
struct Client {
    opened: u32,
    /// Lower request numbers belong to its earlier channels.
    first_number: u64,
    sequence: u64,
    /// The unanswered publishes, by sequence number.
    unconfirmed: BTreeMap<u64, usize>,
    /// Its consumer's number and prefetch.
    consumer: Option<(u64, u32)>,
    is_attached: bool,
    /// The number of the get or count that it waits for.
    request: Option<u64>,
    held: Vec<UnackedDelivery>,
}

pub(super) struct Clients {
    rng: Rng,
    clients: Vec<Client>,
    numbers: u64,
    messages: Vec<Published>,
    /// The consumers that a failover has cancelled. That returns their messages, and can overtake acknowledgements.
    cancelled: BTreeSet<u64>,
    /// The latest message that was delivered of each publisher and group.
    latest: BTreeMap<(Session, u64), usize>,
    crashed: BTreeSet<usize>,
    failure: Option<Violation>,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(!seed),
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            numbers: 0,
            messages: Vec::new(),
            latest: BTreeMap::new(),
            crashed: BTreeSet::new(),
            cancelled: BTreeSet::new(),
            failure: None,
        }
    }

    pub(super) fn verdict(&mut self) -> Result<(), Violation> {
        self.failure.take().map_or(Ok(()), Err)
    }

    fn check(&mut self, holds: bool, failure: impl FnOnce(&Self) -> Violation) {
        if !holds && self.failure.is_none() {
            self.failure = Some(failure(self));
        }
    }

    fn unacknowledged(&self) -> impl Iterator<Item = (usize, &Published)> {
        self.messages.iter().enumerate().filter(|(_, it)| it.is_confirmed && it.acknowledged_at.is_none())
    }

    /// Whether every request is answered and every confirmed message is acknowledged.
    pub(super) fn is_done(&self) -> bool {
        let is_answered = |client: &Client| client.unconfirmed.is_empty() && client.request.is_none();
        self.unacknowledged().next().is_none() && self.clients.iter().all(is_answered)
    }

    pub(super) fn outstanding(&self) -> String {
        format!("{:?}, {:?}", self.unacknowledged().take(3).collect::<Vec<_>>(), self.clients)
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.messages.iter().filter(|message| message.acknowledged_at.is_some()).count() as u64
    }

    pub(super) fn crashed(&mut self, node: usize) {
        self.crashed.insert(node);
        (node..CLIENTS).step_by(NODES).for_each(|client| self.reopen(client));
    }

    fn reopen(&mut self, client: usize) {
        let Client { opened, sequence, .. } = self.clients[client];
        self.clients[client] =
            Client { opened: opened + 1, first_number: self.numbers + 1, sequence, ..Client::default() };
    }

    /// One random operation of a client. While draining, only client 0 consumes, with the smallest prefetch.
    pub(super) fn act(&mut self, index: usize, process: Process, is_draining: bool) -> Requests {
        self.numbers += 1;
        let connection = index as u64;
        let channel = 1;
        let number = self.numbers;
        let key = |number| ConsumerKey { process, connection, channel, number };
        let client = &mut self.clients[index];
        let session = Session::new(process, connection, channel, client.opened);
        let choice = match client.consumer {
            _ if !is_draining => self.rng.below(100),
            None if index == 0 => 80,
            Some(_) if index != 0 => 90,
            _ => 40,
        };
        let request = match (choice, client.consumer) {
            (0..40, _) => self.publish(index, session),
            (40..80, _) => return self.settle(index, is_draining),
            (80..90, None) => {
                let prefetch = if is_draining { 1 } else { self.rng.pick(&[0, 1, 2, 5, 20]).unwrap_or(1) };
                client.consumer = Some((number, prefetch));
                client.is_attached = false;
                let spec = ConsumerSpec { prefetch, ..ConsumerSpec::new(key(number)) };
                Local::Consume { spec: Box::new(spec), cancel_on_failover: !is_draining && self.rng.percent(20) }
            }
            (90..92, Some((consumer, _))) if client.is_attached => {
                client.consumer = None;
                Local::Cancel(key(consumer))
            }
            (92, _) => {
                self.reopen(index);
                Local::ChannelClosed { session }
            }
            (93..97, _) if client.request.is_none() => Local::Get(key(*client.request.insert(number))),
            (97.., _) if client.request.is_none() => {
                Local::Count { connection, channel, request: *client.request.insert(number) }
            }
            _ => return Vec::new(),
        };
        vec![(QUEUE, request)]
    }

    fn publish(&mut self, index: usize, session: Session) -> Local {
        let mut messages = Vec::new();
        for _ in 0..self.rng.between(1, 6) {
            let group = self.rng.percent(85).then(|| self.rng.below(GROUPS));
            let headers = group.map(|group| FieldTable::from([("x-group-id", Value::I64(group as i64))]));
            let properties = PropertiesBuilder { headers, ..PropertiesBuilder::default() }.encode();
            let client = &mut self.clients[index];
            let id = self.messages.len();
            client.sequence += 1;
            client.unconfirmed.insert(client.sequence, id);
            messages
                .push((client.sequence, Message::bare(Bytes::new(), id.to_string().into(), properties, Bytes::new())));
            self.messages.push(Published {
                session,
                group,
                is_confirmed: false,
                acknowledged_at: None,
                acknowledged_by: None,
            });
        }
        Local::Publish { session, messages }
    }

    fn settle(&mut self, index: usize, is_draining: bool) -> Requests {
        let mut requests = Vec::new();
        for held in std::mem::take(&mut self.clients[index].held) {
            match if is_draining { 0 } else { self.rng.below(10) } {
                0..8 => {
                    self.messages[held.message].acknowledged_at = Some(index % NODES);
                    self.messages[held.message].acknowledged_by = held.consumer;
                    requests.push((held.partition, Local::Settle(vec![held.offset], SettleReason::Acked)));
                }
                8 => requests.push((held.partition, Local::Return(vec![held.offset]))),
                _ => self.clients[index].held.push(held),
            }
        }
        requests
    }

    /// Checks a delivery against the order, the exclusivity of its group, and the consumer's prefetch.
    fn receive(&mut self, index: usize, held: UnackedDelivery) {
        let id = held.message;
        let Published { session, group, acknowledged_at, acknowledged_by, .. } = &self.messages[held.message];
        let session = *session;
        let group = *group;
        let may_repeat = acknowledged_by.is_some_and(|consumer| self.cancelled.contains(&consumer))
            || acknowledged_at.is_none_or(|node| self.crashed.contains(&node));
        self.check(may_repeat, |_| violation!(Redelivered, "message {id} was delivered after its acknowledgement"));
        let mut all_held = self.clients.iter().flat_map(|client| &client.held);
        let rival = all_held
            .find(|other| other.message == id || group.is_some() && self.messages[other.message].group == group);
        let rival = rival.copied();
        self.check(rival.is_none(), |_| {
            violation!(GroupOrder, "{held:?} of group {group:?} was delivered while {rival:?} was held")
        });
        if let Some(group) = group {
            let latest = self.latest.insert((session, group), id).unwrap_or(id);
            self.check(latest <= id, |_| {
                violation!(GroupOrder, "message {id} of group {group} was delivered after {latest}")
            });
        }
        let client = &mut self.clients[index];
        client.held.push(held);
        if let Some((consumer, prefetch @ 1..)) = client.consumer {
            let holds = client.held.iter().filter(|held| held.consumer == Some(consumer)).count();
            self.check(holds <= prefetch as usize, |_| {
                violation!(PrefetchExceeded, "a consumer with prefetch {prefetch} holds {holds}")
            });
        }
    }
}

fn id_of(message: &Message) -> usize {
    std::str::from_utf8(&message.routing_key).unwrap().parse().unwrap()
}

impl crate::cluster::Clients for Clients {
    fn hear(&mut self, process: Process, index: usize, event: ToChannel) -> Requests {
        let client = &mut self.clients[index];
        let is_own = |number| client.consumer.is_some_and(|(consumer, _)| consumer == number);
        match event {
            ToChannel::Confirmed(queue, confirms) => {
                let sequences = confirms.iter().map(Confirm::range).flat_map(|(first, last)| first..=last);
                for id in sequences.filter_map(|sequence| client.unconfirmed.remove(&sequence)) {
                    self.messages[id].is_confirmed = true;
                }
                self.check(queue == QUEUE, |_| violation!(WrongReply, "a confirm names {queue:?}"));
            }
            ToChannel::Consuming { consumer, attached: true } => client.is_attached |= is_own(consumer),
            ToChannel::Cancelled { consumer } => {
                client.consumer = client.consumer.filter(|(own, _)| *own != consumer);
                client.held.retain(|held| held.consumer != Some(consumer));
                self.cancelled.insert(consumer);
            }
            ToChannel::Deliver { queue, consumer, offset, message, .. } if is_own(consumer) => {
                let is_attached = client.is_attached;
                self.check(is_attached, |_| violation!(WrongReply, "a delivery preceded the consumer's confirmation"));
                self.receive(
                    index,
                    UnackedDelivery { message: id_of(&message), partition: queue, offset, consumer: Some(consumer) },
                );
                let key = ConsumerKey { process, connection: index as u64, channel: 1, number: consumer };
                return vec![(queue, Local::Written(key, 1))];
            }
            // The close of an earlier channel has requeued the message already.
            ToChannel::Deliver { consumer, .. } if consumer < client.first_number => {}
            ToChannel::Deliver { queue, offset, .. } => return vec![(queue, Local::GiveBack(vec![offset]))],
            ToChannel::Got { get, queue, found, .. } => {
                let was_awaited = client.request.take_if(|own| *own == get).is_some();
                if was_awaited && let Some((offset, _, message, _)) = found {
                    self.receive(
                        index,
                        UnackedDelivery { message: id_of(&message), partition: queue, offset, consumer: None },
                    );
                }
            }
            ToChannel::Counted { request, .. } => client.request = client.request.filter(|own| *own != request),
            ToChannel::Refused(..) => self.check(false, |_| violation!(PublishRefused, "client {index} got {event:?}")),
            other => self.check(false, |_| violation!(WrongReply, "client {index} got {other:?}")),
        }
        Vec::new()
    }
}
