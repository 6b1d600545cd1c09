//! Sends copies of a traced connection's messages to `amq.rabbitmq.trace`. The copies are published
//! in a session of their own and count against the connection's budget. So tracing slows clients
//! down, but loses nothing.

use std::sync::Arc;

use rustc_hash::FxHashSet;
use warren_broker::clients::Introduction;
use warren_broker::firehose::Traced;
use warren_replication::message::Message;
use warren_replication::types::{QueueId, Session};
use warren_shard::step::{Local, ToChannel};

use super::context::Context;
use crate::channel::confirms::ConfirmBook;

/// The channel number under which the copies are published. Clients cannot publish on it.
pub(super) const CHANNEL: u16 = 0;

/// The copies of one connection.
pub struct Firehose {
    traced: Traced,
    session: Session,
    confirms: ConfirmBook,
    /// Queues that have to be told when tracing ends.
    queues: FxHashSet<QueueId>,
}

impl Context {
    /// Starts or stops tracing when the virtual host's setting has changed.
    pub(super) fn follow_tracing(&mut self, who: &Introduction) {
        match (self.routes.is_traced(&self.access.vhost), self.firehose.is_some()) {
            (true, false) => self.begin_tracing(who),
            (false, true) => self.end_tracing(),
            _ => {}
        }
    }

    fn begin_tracing(&mut self, who: &Introduction) {
        let node = self.broker().catalog().node(self.process.node).map(|node| node.name.clone()).unwrap_or_default();
        let traced = Traced { node, vhost: who.vhost.clone(), connection: who.name.clone(), user: who.user.clone() };
        self.opened += 1;
        let (process, connection, opened) = (self.process, self.connection, self.opened - 1);
        let session = Session { process, connection, channel: CHANNEL, opened };
        let confirms = ConfirmBook::new(self.first_sequence);
        self.firehose = Some(Box::new(Firehose { traced, session, confirms, queues: FxHashSet::default() }));
    }

    pub(super) fn end_tracing(&mut self) {
        let Some(firehose) = self.firehose.take() else { return };
        let Firehose { session, confirms, queues, .. } = *firehose;
        self.unanswered.messages -= confirms.waiting();
        self.unanswered.bytes -= confirms.weight();
        self.first_sequence = self.first_sequence.max(confirms.next_sequence());
        for queue in queues {
            self.batch.push(queue, Local::ChannelClosed { session });
        }
    }

    /// Copies a message that a channel publishes to these queues.
    pub(crate) fn trace_publish(&mut self, channel: u16, message: &Message, queues: &[QueueId]) {
        let Some(firehose) = &self.firehose else { return };
        let names: Vec<String> = {
            let catalog = self.server.broker.catalog();
            queues.iter().filter_map(|queue| Some(catalog.queue(*queue)?.name.clone())).collect()
        };
        if let Some(copy) = firehose.traced.published(channel, message, &names) {
            self.send_copy(copy);
        }
    }

    /// Copies a message that is delivered from a queue to a channel's client.
    pub(crate) fn trace_delivery(&mut self, channel: u16, message: &Message, queue: &str, redelivered: bool) {
        let copy = self.firehose.as_ref().and_then(|hose| hose.traced.delivered(channel, message, queue, redelivered));
        if let Some(copy) = copy {
            self.send_copy(copy);
        }
    }

    fn send_copy(&mut self, copy: Message) {
        let Some(firehose) = &mut self.firehose else { return };
        let queues: Arc<[QueueId]> = self.routes.of_copy(&self.access.vhost, &copy).into();
        if queues.is_empty() {
            return;
        }
        let before = (firehose.confirms.waiting(), firehose.confirms.weight());
        let sequence = firehose.confirms.publish(&queues, copy.weight());
        self.unanswered.messages += firehose.confirms.waiting() - before.0;
        self.unanswered.bytes += firehose.confirms.weight() - before.1;
        for queue in &*queues {
            firehose.queues.insert(*queue);
            self.batch.publish(*queue, firehose.session, sequence, copy.clone());
        }
    }

    /// Handles a queue's answer to copies. Copies that a queue refuses are not sent again.
    pub(super) fn on_copies_answered(&mut self, event: &ToChannel) {
        let Some(firehose) = &mut self.firehose else { return };
        let (ToChannel::Confirmed(queue, ranges) | ToChannel::Refused(queue, ranges)) = event else { return };
        let before = (firehose.confirms.waiting(), firehose.confirms.weight());
        firehose.confirms.answered(*queue, ranges, true);
        firehose.confirms.answers(|_| {});
        self.unanswered.messages -= before.0 - firehose.confirms.waiting();
        self.unanswered.bytes -= before.1 - firehose.confirms.weight();
    }
}
