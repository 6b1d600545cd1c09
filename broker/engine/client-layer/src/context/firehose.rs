//! Publishes copies of a traced connection's messages to `amq.rabbitmq.trace`. The copies have their own session and
//! count against the connection's publish budget, so tracing slows a client down but drops nothing.

use std::sync::Arc;

use warren_broker::monitoring::firehose::Traced;
use warren_broker::shard::used_queues::UsedQueues;
use warren_convert::view;
use warren_message::Message;
use warren_shard::step::{Local, ToChannel};
use warren_types::{QueueId, Session};

use super::{Context, QueueEvents};
use crate::confirms::ConfirmTracker;
use crate::events;

/// The channel number of the copies, which protocols must not use.
const CHANNEL: u16 = 0;

/// The copies of one connection.
pub(super) struct Firehose {
    traced: Traced,
    session: Session,
    confirms: ConfirmTracker,
    /// The queues to notify when tracing stops.
    queues: UsedQueues,
}

impl Context {
    /// Starts or stops tracing according to the virtual host's setting.
    pub(super) fn update_tracing(&mut self) {
        match (self.routes.is_traced(&self.access.vhost), self.is_traced()) {
            (true, false) => self.start_tracing(),
            (false, true) => self.stop_tracing(),
            _ => {}
        }
    }

    #[inline]
    pub(crate) fn is_traced(&self) -> bool {
        self.firehose.is_some()
    }

    fn start_tracing(&mut self) {
        let traced = Traced {
            node: events::node_name(self.broker()),
            vhost: self.info.vhost.clone(),
            connection: self.info.name.clone(),
            user: self.info.user.clone(),
        };
        let session = self.start_session(CHANNEL);
        let confirms = ConfirmTracker::new(self.first_sequence);
        self.firehose = Some(Box::new(Firehose { traced, session, confirms, queues: UsedQueues::default() }));
    }

    pub(crate) fn stop_tracing(&mut self) {
        let Some(firehose) = self.firehose.take() else { return };
        let Firehose { session, confirms, queues, .. } = *firehose;
        self.unconfirmed.release(&confirms);
        self.first_sequence = self.first_sequence.max(confirms.next_sequence());
        for (queue, ()) in queues.into_queues() {
            self.batch.push(queue, Local::ChannelClosed { session });
        }
    }

    /// Copies a message that a channel publishes to these queues.
    pub(crate) fn trace_publish(&mut self, channel: u16, message: &Message, queues: &[QueueId]) {
        let Some(firehose) = &self.firehose else { return };
        let names: Vec<String> = {
            let catalog = self.broker().catalog();
            queues.iter().filter_map(|queue| Some(catalog.queue(*queue)?.name.clone())).collect()
        };
        if let Some(copy) = firehose.traced.published(channel, &view::expanded(message), &names) {
            self.publish_copy(&copy);
        }
    }

    /// Copies a message that a channel delivers from a queue.
    pub(crate) fn trace_delivery(&mut self, channel: u16, message: &Message, queue: &str, redelivered: bool) {
        let Some(firehose) = &self.firehose else { return };
        if let Some(copy) = firehose.traced.delivered(channel, &view::expanded(message), queue, redelivered) {
            self.publish_copy(&copy);
        }
    }

    fn publish_copy(&mut self, copy: &Message) {
        let Some(firehose) = &mut self.firehose else { return };
        let route = self.routes.of_copy(&self.access.vhost, copy);
        self.outbox.push(route.audience, copy);
        let queues: Arc<[QueueId]> = route.queues.into();
        if queues.is_empty() {
            return;
        }
        let sequence =
            self.unconfirmed.update(&mut firehose.confirms, |confirms| confirms.publish(&queues, copy.weight()));
        for queue in &*queues {
            firehose.queues.add(*queue, |queue| self.clients.broker.catalog().queue(queue).is_some());
            self.batch.publish(*queue, firehose.session, sequence, copy.clone());
        }
    }

    /// Handles the confirms of copies, and returns the remaining events. A rejected copy is not retried.
    pub(crate) fn channel_events(&mut self, mut events: QueueEvents) -> QueueEvents {
        let Some(firehose) = &mut self.firehose else { return events };
        events.retain(|(channel, event)| {
            let mut answer = |queue, ranges: &[(u64, u64)]| {
                self.unconfirmed.update(&mut firehose.confirms, |confirms| confirms.on_answer(queue, ranges, true));
            };
            match (*channel, event) {
                (CHANNEL, ToChannel::Confirmed(queue, confirms)) => {
                    confirms.iter().for_each(|it| answer(*queue, &[it.range()]))
                }
                (CHANNEL, ToChannel::Refused(queue, ranges, _)) => answer(*queue, ranges),
                _ => {}
            }
            *channel != CHANNEL
        });
        firehose.confirms.take_due(|_| {});
        events
    }
}
