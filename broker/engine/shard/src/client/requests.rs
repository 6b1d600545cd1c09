//! Requests of this node's channels to a queue.

use std::collections::VecDeque;

use warren_queue::{Cause, Rules};
use warren_queue_messages::{ConsumerKey, ToLeader};
use warren_types::{Moment, Offset, Session};

use super::queries::QueryKind;
use super::{Consumer, QueueClient};
use crate::step::Local;

/// A request to the client side.
#[derive(Debug)]
pub(crate) enum ClientRequest {
    Local(Local),
    /// Cancels a consumer and requeues the messages that it holds.
    Revoke(ConsumerKey),
    /// Ends a session that has published after its channel was closed.
    EndSession(Session),
}

impl QueueClient {
    pub(crate) fn request(&mut self, now: Moment, request: ClientRequest, rules: &Rules) {
        self.is_single_active = rules.single_active;
        match request {
            ClientRequest::Local(local) => self.local(now, local, rules),
            ClientRequest::Revoke(key) => self.revoke(key),
            ClientRequest::EndSession(session) => self.publishers.close(session),
        }
    }

    /// Handles a request of a channel of this node.
    fn local(&mut self, now: Moment, local: Local, rules: &Rules) {
        match local {
            Local::Publish { session, messages } => {
                if let Some(message) = self.publishers.publish(now, session, messages) {
                    self.send(message);
                }
            }
            Local::ChannelClosed { session } => self.channel_closed(session),
            Local::Consume { spec, cancel_on_failover } => {
                let consumer = Consumer {
                    spec: (*spec).clone(),
                    cancel_on_failover,
                    order: self.next_order,
                    attached: false,
                    cancelled: false,
                    unwritten_before: 0,
                    unwritten: 0,
                    written: 0,
                    unsettled: VecDeque::new(),
                    received: 0,
                    is_drained: false,
                };
                self.next_order += 1;
                let ConsumerKey { connection, channel, number, .. } = spec.key;
                self.consumers.insert(number, consumer);
                self.attaching.insert(number);
                self.expect_report(now, number, spec.share);
                self.channels.of((connection, channel)).consumers.insert(number);
                self.send(ToLeader::Consume { spec });
            }
            Local::Cancel(key) => self.cancel(key),
            Local::Written(key, messages) => self.written(key, messages),
            Local::Acknowledged(key, messages) => self.acknowledged(key, messages),
            Local::Flow { consumer, credit, unused, drain } => self.on_flow(consumer, credit, unused, drain),
            Local::Named { connection, channel, request, named } => {
                self.ask(now, (connection, channel, request), QueryKind::Named(named));
            }
            Local::Fetch { connection, channel, request, fetch } => {
                self.ask(now, (connection, channel, request), QueryKind::Fetch(fetch));
            }
            Local::Withdraw { connection, channel, request } => self.withdraw((connection, channel), request),
            Local::Share(key, share) => self.set_share(now, key, share),
            Local::Settle(offsets, reason) => self.settle(offsets, reason),
            Local::Return(offsets) => self.returned(offsets, Cause::Failed),
            Local::Requeue(offsets) => self.returned(offsets, Cause::Requeued),
            Local::GiveBack(offsets) => self.returned(offsets, Cause::Revoked),
            Local::Recover(offsets) => {
                self.returned(offsets, if rules.follows_4_3() { Cause::Revoked } else { Cause::Abandoned });
            }
            Local::Annotate(offset, annotations) => self.send(ToLeader::Annotate { offset, annotations }),
            Local::Release(offsets) => self.release(offsets),
            Local::Decline { consumer, offsets, is_counted } => self.decline(consumer, offsets, is_counted),
            Local::Get(key) => {
                self.wait_for(key);
                self.send(ToLeader::Get { key });
            }
            Local::Purge { connection, channel, request } => {
                self.ask(now, (connection, channel, request), QueryKind::Purge);
            }
            Local::Count { connection, channel, request } => {
                self.ask(now, (connection, channel, request), QueryKind::Count);
            }
            Local::Barrier { connection, channel, request } => {
                self.ask(now, (connection, channel, request), QueryKind::Barrier)
            }
            Local::Close { connection, channel, request, if_unused, if_empty } => {
                self.ask(now, (connection, channel, request), QueryKind::Close { if_unused, if_empty });
            }
        }
    }

    /// Registers a get that waits for its answer.
    pub(super) fn wait_for(&mut self, get: ConsumerKey) {
        self.gets.insert(get.number, get);
        self.channels.of((get.connection, get.channel)).gets.insert(get.number);
    }

    pub(super) fn got(&mut self, get: ConsumerKey) -> bool {
        let waited = self.gets.remove(&get.number).is_some();
        if waited {
            self.channels.end((get.connection, get.channel), |channel| _ = channel.gets.remove(&get.number));
        }
        waited
    }

    pub(super) fn remove_consumer(&mut self, key: ConsumerKey) {
        self.consumers.remove(&key.number);
        self.channels.end((key.connection, key.channel), |channel| _ = channel.consumers.remove(&key.number));
    }

    fn cancel(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get_mut(&key.number) else { return };
        consumer.cancelled = true;
        self.declined.forget(&key);
        self.attaching.remove(&key.number);
        if consumer.unsettled.is_empty() {
            self.remove_consumer(key);
        }
        self.send_cancel(key);
    }

    fn send_cancel(&mut self, consumer: ConsumerKey) {
        let arrived = self.is_single_active.then(|| {
            let own = self.held.iter().filter(|(_, held)| held.key == consumer);
            let mut offsets: Vec<Offset> = own.map(|(offset, _)| Offset(offset)).collect();
            offsets.sort_unstable();
            offsets
        });
        self.send(ToLeader::Cancel { consumer, arrived });
    }

    fn revoke(&mut self, key: ConsumerKey) {
        if self.consumers.get(&key.number).is_some_and(|consumer| !consumer.cancelled && !consumer.spec.no_ack) {
            let mut held = self.channels.delivered((key.connection, key.channel));
            held.retain(|offset| self.held.get(*offset).is_some_and(|held| held.key == key));
            self.requeue(held.into_iter().map(Offset).collect(), Cause::Revoked);
        }
        self.cancel(key);
    }

    fn channel_closed(&mut self, session: Session) {
        let connection = session.connection;
        let channel = session.channel;
        let mine = |key: &ConsumerKey| key.connection == connection && key.channel == channel;
        let had = self.channels.close((connection, channel));
        for number in &had.consumers {
            self.attaching.remove(number);
            if let Some(consumer) = self.consumers.remove(number).filter(|consumer| !consumer.cancelled) {
                self.declined.forget(&consumer.spec.key);
                self.send_cancel(consumer.spec.key);
            }
        }
        let mut held = had.delivered();
        held.retain(|offset| self.held.get(*offset).is_some_and(|held| mine(&held.key)));
        self.requeue(held.into_iter().map(Offset).collect(), Cause::Abandoned);
        self.outdated.retain(|_, others| {
            others.retain(|key| !mine(key));
            !others.is_empty()
        });
        for number in &had.gets {
            self.gets.remove(number);
        }
        for number in &had.queries {
            self.drop_query(*number);
        }
        self.publishers.close(session);
    }
}
