//! The only node of a cluster, and its clients.

use bytes::Bytes;
use warren_message::Message;
use warren_queue_messages::{Closing, ConsumerKey, ConsumerSpec, QueueMessage, ToLeader};
use warren_replication::step::Write;
use warren_shard::step::{CatalogRequest, Effects, Input, Local, QueueInfo, QueueStatus, ReadRequest, ToChannel};
use warren_shard::{Settings, Shard};
use warren_types::{Clock, Epoch, Moment, Offset, Session};

pub(super) use crate::{ME, PEER, QUEUE};

pub(super) const CHANNEL: (u64, u16) = (1, 1);

pub(super) fn key(number: u64) -> ConsumerKey {
    ConsumerKey { process: ME, connection: CHANNEL.0, channel: CHANNEL.1, number }
}

pub(super) fn count(request: u64) -> Local {
    Local::Count { connection: CHANNEL.0, channel: CHANNEL.1, request }
}

pub(super) fn counted(request: u64, ready: u64) -> ToChannel {
    ToChannel::Counted { request, ready, consumers: 0 }
}

/// The node: its shard, and a disk that syncs only on request.
pub(super) struct Node {
    pub(super) shard: Shard,
    pub(super) now: Moment,
    pub(super) log: Vec<Bytes>,
    pub(super) ticket: u64,
    pub(super) reads: Vec<ReadRequest>,
    pub(super) requests: Vec<CatalogRequest>,
    pub(super) published: u64,
}

impl Node {
    pub(super) fn new() -> Self {
        Self::with(crate::settings())
    }

    pub(super) fn with(settings: Settings) -> Self {
        let shard = Shard::new(ME, settings);
        let now = Moment(1_000_000);
        let mut node =
            Self { shard, now, log: Vec::new(), ticket: 0, reads: Vec::new(), requests: Vec::new(), published: 0 };
        let lease = Input::Lease(now.plus_micros(3_600_000_000));
        node.turn([lease, Input::Registered(ME.node, ME.boot), Input::Live([ME].into()), elected(1)]);
        node.sync();
        node
    }

    pub(super) fn clock(&self) -> Clock {
        Clock { now: self.now, wall: self.now.0 / 1_000 }
    }

    pub(super) fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) -> Vec<ToChannel> {
        self.now = self.now.plus_micros(1_000);
        let mut effects = Effects::default();
        let clock = self.clock();
        self.shard.turn(clock, inputs, &mut effects);
        self.ticket = self.ticket.max(effects.ticket);
        for (_, write) in effects.writes {
            if let Some(Write::Append { entries, .. }) = write {
                self.log.extend(entries);
            }
        }
        self.reads.append(&mut effects.reads);
        self.requests.extend(effects.requests.drain(..).map(|(_, request)| request));
        effects.replies.into_iter().map(|(_, _, reply)| reply).collect()
    }

    pub(super) fn request(&mut self, locals: impl IntoIterator<Item = Local>) -> Vec<ToChannel> {
        self.turn(locals.into_iter().map(|local| Input::Local(QUEUE, local)).collect::<Vec<_>>())
    }

    /// Syncs all writes and answers all reads until the shard is idle. Returns the replies to clients.
    pub(super) fn sync(&mut self) -> Vec<ToChannel> {
        let mut replies = Vec::new();
        let mut synced = 0;
        let mut rounds = 0;
        while synced < self.ticket || !self.reads.is_empty() {
            synced = self.ticket;
            rounds += 1;
            assert!(rounds < 1000, "it reads for ever: {:?}", self.reads);
            let mut inputs = vec![Input::Persisted(synced)];
            for ReadRequest { request, first, .. } in self.reads.split_off(0) {
                let entries = self.log[first.0 as usize - 1..].to_vec();
                inputs.push(Input::Read { request, entries });
            }
            replies.append(&mut self.turn(inputs));
        }
        replies
    }

    pub(super) fn publish(&mut self, bodies: &[&'static [u8]]) {
        let message = self.publishing(bodies);
        self.request([message]);
        self.sync();
    }

    pub(super) fn publishing(&mut self, bodies: &[&'static [u8]]) -> Local {
        let session = Session::new(ME, CHANNEL.0, CHANNEL.1, 0);
        let messages = bodies.iter().map(|body| {
            self.published += 1;
            (self.published, Message { body: Bytes::from_static(body), ..Message::default() })
        });
        Local::Publish { session, messages: messages.collect() }
    }

    pub(super) fn consume(&mut self, number: u64) -> Vec<ToChannel> {
        let key = key(number);
        let tag = Bytes::new();
        let spec = ConsumerSpec { tag, ..ConsumerSpec::new(key) };
        self.request([Local::Consume { spec: Box::new(spec), cancel_on_failover: false }])
    }

    /// The leader's part of `queue.delete`.
    pub(super) fn close(&mut self, if_unused: bool, if_empty: bool) -> Option<Closing> {
        let (connection, channel) = CHANNEL;
        let mut replies = self.request([Local::Close { connection, channel, request: 0, if_unused, if_empty }]);
        replies.append(&mut self.sync());
        replies
            .iter()
            .find_map(|event| if let ToChannel::Closed { closing, .. } = event { Some(*closing) } else { None })
    }

    /// Gets a message. The queue must not be empty.
    pub(super) fn get(&mut self, number: u64) -> Offset {
        let mut replies = self.request([Local::Get(key(number))]);
        replies.append(&mut self.sync());
        found(&replies).unwrap_or_else(|| panic!("nothing was found: {replies:?}")).0
    }

    /// Lets time pass, with ticks and syncs.
    pub(super) fn wait(&mut self, micros: u64) {
        let until = self.now.plus_micros(micros);
        while self.now < until {
            self.now = self.now.plus_micros(100_000);
            self.turn([Input::Tick]);
            self.sync();
        }
    }

    /// Connects the other node, which has a consumer.
    pub(super) fn peer_consumes(&mut self) {
        self.turn([Input::Live([ME, PEER].into()), Input::LinkUp(PEER)]);
        self.peer_claims(1);
        assert_eq!(self.status().consumers, 1);
    }

    pub(super) fn peer_claims(&mut self, epoch: u64) {
        let key = ConsumerKey { process: PEER, ..key(1) };
        let spec = ConsumerSpec::new(key);
        let claim = ToLeader::Claim { node: PEER.node, consumers: vec![spec], held: Vec::new(), declined: Vec::new() };
        let messages = vec![(QUEUE, QueueMessage::ToLeader(Epoch(epoch), claim))];
        self.turn([Input::Peer { from: PEER, messages }]);
    }

    pub(super) fn peer_vanishes(&mut self) {
        self.turn([Input::LinkDown(PEER.node), Input::Live([ME].into())]);
        assert_eq!(self.status().consumers, 0);
    }

    pub(super) fn status(&mut self) -> QueueStatus {
        let mut effects = Effects::default();
        let clock = self.clock();
        let queues = self.shard.queues();
        self.shard.turn(clock, [Input::Status { request: 0, queues }], &mut effects);
        effects.statuses[0].1[0].clone()
    }
}

/// The catalog elects this node for this epoch.
pub(super) fn elected(epoch: u64) -> Input {
    entry(epoch, epoch)
}

pub(super) fn entry(epoch: u64, version: u64) -> Input {
    Input::Queue(QueueInfo { auto_delete: true, ..crate::queue_info(ME, epoch, version, &Default::default()) })
}

/// The message that a get has found, if any.
pub(super) fn found(replies: &[ToChannel]) -> Option<(Offset, bool, Bytes)> {
    replies.iter().find_map(|event| match event {
        ToChannel::Got { found: Some((offset, redelivered, message, _)), .. } => {
            Some((*offset, *redelivered, message.body.clone()))
        }
        _ => None,
    })
}
