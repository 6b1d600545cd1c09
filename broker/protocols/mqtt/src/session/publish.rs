//! Routes the client's messages and answers them.
//!
//! A message is *held* while its retained copy or its QoS 2 state is being committed, and so are all messages behind it.
//! The commits of held messages overlap.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::future::{BoxFuture, MaybeDone};
use tracing::{debug, warn};
use warren_convert::mqtt::{Expiry, MqttPublish, Publication};
use warren_message::Sender;
use warren_mqtt::{Ack, Packet, Publish, QoS, Reason, topic};
use warren_mqtt_state::{Packets, StateError};

use super::Session;
use super::steps::Step;
use crate::acks::Answer;
use crate::aliases::InboundAliases;
use crate::fault::Fault;
use crate::now_millis;
use crate::progress::Receipt;

/// The bytes that each held message costs the publish budget in addition to its own size.
const OVERHEAD: usize = 256;

/// The state of the client's publishes before they are routed.
pub(super) struct Inbound {
    publisher: u64,
    aliases: InboundAliases,
    held: VecDeque<HeldPublish>,
    held_bytes: usize,
    /// The unfinished QoS 2 publishes, which the server's Receive Maximum limits. Some clients ignore it, so QoS 1
    /// publishes beyond it only meet backpressure.
    unanswered: u32,
    /// The packets that were taken in this turn.
    pub(super) received: Packets,
}

/// A publish that waits for its own commits or for those of an earlier one.
struct HeldPublish {
    answer: Answer,
    /// An encoded [`Publication`]; `None` if the publish is only answered.
    publication: Option<Bytes>,
    is_repeat: bool,
    retaining: Option<MaybeDone<BoxFuture<'static, Result<(), StateError>>>>,
}

impl HeldPublish {
    fn weight(&self) -> usize {
        OVERHEAD + self.publication.as_ref().map_or(0, Bytes::len)
    }
}

impl Inbound {
    pub(super) fn new(publisher: u64) -> Self {
        // The first packet was CONNECT.
        let received = Packets { publishes: 0, others: 1 };
        Self {
            publisher,
            aliases: InboundAliases::default(),
            held: VecDeque::new(),
            held_bytes: 0,
            unanswered: 0,
            received,
        }
    }

    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Completes once when the retained copy of the first held message is committed or has failed.
    pub(super) fn poll_retained(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.held.front_mut().and_then(|held| held.retaining.as_mut()) {
            Some(retaining @ MaybeDone::Future(_)) => std::pin::Pin::new(retaining).poll(context),
            _ => Poll::Pending,
        }
    }

    fn hold(&mut self, held: HeldPublish) {
        self.held_bytes += held.weight();
        self.held.push_back(held);
    }

    pub(super) fn shrink(&mut self) {
        self.held.shrink_to_fit();
    }
}

impl Session {
    #[inline]
    pub(super) fn on_publish(&mut self, mut publish: Publish) -> Result<(), Fault> {
        let config = &self.server.config;
        let inbound = &mut self.inbound;
        inbound.aliases.resolve(&mut publish, config.topic_alias_maximum)?;
        let id = publish.id;
        let qos = publish.qos;
        let name = publish.topic_str();
        topic::check_name(name).map_err(|error| Fault::new(Reason::TOPIC_NAME_INVALID, error))?;
        if qos == QoS::ExactlyOnce && self.wire.out.is_v5() {
            inbound.unanswered += 1;
            if inbound.unanswered > config.receive_maximum.into() {
                let text = format_args!("more than {} QoS 2 publishes are unacknowledged", config.receive_maximum);
                return Err(Fault::new(Reason::RECEIVE_MAXIMUM_EXCEEDED, text));
            }
        }
        let publication = Publication {
            topic: name,
            qos: qos as u8,
            retain: publish.retain,
            publisher: inbound.publisher,
            expiry: publish.properties.message_expiry().map(|seconds| Expiry { seconds, since: now_millis() }),
            properties: &publish.properties.forwarded(),
            payload: &publish.payload,
        };
        let answer = Answer::new(id, qos);
        if topic::is_reserved(name) {
            self.discard(answer, name);
        } else if publish.retain {
            self.state.steps.push_back(Step::Retain(answer, publication.encode()));
        } else if qos == QoS::ExactlyOnce {
            self.state.steps.push_back(Step::Prepare(answer, publication.encode()));
        } else if !inbound.held.is_empty() || !self.route(answer, publication, false)? {
            self.inbound.hold(HeldPublish {
                answer,
                publication: Some(publication.encode()),
                is_repeat: false,
                retaining: None,
            });
        }
        Ok(())
    }

    /// Answers a publish to a reserved topic. The connection stays open, because a bridge that forwards its own broker's
    /// statistics would otherwise never forward anything else.
    #[cold]
    fn discard(&mut self, answer: Answer, topic: &str) {
        debug!(client_id = self.client_id, topic, "publish discarded: the topic is reserved");
        let answer = Answer { reason: Reason::NOT_AUTHORIZED, ..answer };
        self.inbound.hold(HeldPublish { answer, publication: None, is_repeat: false, retaining: None });
    }

    /// Authorizes a retained or QoS 2 message, starts its commits, and holds it.
    pub(super) fn prepare(&mut self, mut answer: Answer, encoded: Bytes) -> Result<(), Fault> {
        let Some(publication) = Publication::parse(&encoded) else { return Ok(()) };
        let exchange = &self.server.config.exchange;
        if let Err(error) = self.connection.context.operate(|it| it.check_publication(exchange, publication.topic)) {
            if self.must_repeat(true)? {
                self.state.steps.push_front(Step::Prepare(answer, encoded));
            } else {
                answer.reason = self.reject(answer.qos, error.into())?;
                self.inbound.hold(HeldPublish { answer, publication: None, is_repeat: false, retaining: None });
            }
            return Ok(());
        }
        self.must_repeat(false)?;
        let is_exactly_once = answer.qos == QoS::ExactlyOnce;
        if is_exactly_once && self.is_persistent && !self.has_queue {
            self.state.push_steps([Step::CreateQueue, Step::Prepare(answer, encoded)]);
            return Ok(());
        }
        let receipt =
            if is_exactly_once { self.state.progress.on_publish(answer.id) } else { Receipt::New(answer.after) };
        if let Receipt::New(ticket) = receipt {
            answer.after = ticket;
        }
        let is_routed = receipt != Receipt::Duplicate;
        if is_routed && publication.retain && !self.state.replays.is_empty() {
            self.state.replays.preserve(publication.topic, self.claim.get(publication.topic).as_ref());
        }
        let retaining = (is_routed && publication.retain).then(|| MaybeDone::Future(self.claim.retain(&publication)));
        let publication = is_routed.then_some(encoded);
        let is_repeat = receipt == Receipt::Uncertain;
        self.inbound.hold(HeldPublish { answer, publication, is_repeat, retaining });
        Ok(())
    }

    /// Routes the held messages whose commits are complete.
    pub(super) fn route_held(&mut self) -> Result<(), Fault> {
        while !self.inbound.held.is_empty() && !self.is_channel_waiting() {
            // The next wait polls the future again with the task's waker.
            let _ = self.inbound.poll_retained(&mut Context::from_waker(Waker::noop()));
            let stored = self.state.progress.stored();
            let is_due = |held: &mut HeldPublish| {
                held.answer.after <= stored && !matches!(held.retaining, Some(MaybeDone::Future(_)))
            };
            let Some(mut held) = self.inbound.held.pop_front_if(is_due) else { break };
            let result = self.route_one(&mut held);
            if result == Ok(false) {
                self.inbound.held.push_front(held);
                break;
            }
            self.inbound.held_bytes -= held.weight();
            if let Err(fault) = result {
                // The client resends the later messages after this one, so they must not overtake it.
                self.inbound.held = VecDeque::new();
                self.inbound.held_bytes = 0;
                return Err(fault);
            }
        }
        Ok(())
    }

    fn route_one(&mut self, held: &mut HeldPublish) -> Result<bool, Fault> {
        match held.retaining.take() {
            Some(MaybeDone::Done(Err(error @ StateError::Limit(_)))) if held.answer.qos == QoS::AtMostOnce => {
                let may_log = self.connection.context.may_log();
                if may_log {
                    warn!(%error, "a QoS 0 message is routed, but not retained");
                }
            }
            Some(MaybeDone::Done(Err(error))) => return self.refuse(held.answer, error.into()).map(|()| true),
            // A subscription that was made during the commit has not found the message, so it must be routed there.
            Some(_) => self.connection.context.refresh(),
            None => {}
        }
        match held.publication.as_deref().and_then(Publication::parse) {
            Some(publication) => self.route(held.answer, publication, held.is_repeat),
            None => {
                self.state.acks.on_skipped(held.answer);
                Ok(true)
            }
        }
    }

    /// Returns false if the call must be repeated after the channel has asked an authorization backend.
    #[inline]
    fn route(&mut self, mut answer: Answer, publication: Publication<'_>, is_repeat: bool) -> Result<bool, Fault> {
        let origin = (answer.qos == QoS::ExactlyOnce).then(|| self.state.progress.origin(answer.id)).flatten();
        let Self { server, channel, connection, wire, state, .. } = self;
        let channel = super::opened(channel, &mut connection.context, state)?;
        let publish =
            MqttPublish::new(&server.exchange, publication, Sender { origin, ..Sender::default() }, is_repeat);
        let result =
            channel.publish(&mut connection.context, &mut super::Encoder { out: &mut wire.out, state }, publish);
        if self.must_repeat(result.is_err())? {
            return Ok(false);
        }
        match result {
            Ok(has_subscribers) => {
                if !has_subscribers && !is_repeat {
                    answer.reason = Reason::NO_MATCHING_SUBSCRIBERS;
                }
                if answer.qos != QoS::AtMostOnce {
                    answer.echoes = self.state.subscriptions.echoes(publication.topic);
                    self.state.outbound.echoes.on_routed(answer.echoes);
                }
                self.state.acks.on_routed(answer);
            }
            Err(error) => self.refuse(answer, error.into())?,
        }
        Ok(true)
    }

    /// Answers a publish that is not routed.
    #[cold]
    fn refuse(&mut self, mut answer: Answer, fault: Fault) -> Result<(), Fault> {
        answer.reason = self.reject(answer.qos, fault)?;
        if answer.qos == QoS::ExactlyOnce {
            answer.after = self.state.progress.forget(answer.id).unwrap_or_default();
        }
        self.state.acks.on_skipped(answer);
        Ok(())
    }

    /// The reason code for a rejected publish, unless the connection must be closed. MQTT 3 has no such codes.
    fn reject(&mut self, qos: QoS, fault: Fault) -> Result<Reason, Fault> {
        let stays_open = match fault.reason {
            Reason::NOT_AUTHORIZED => !self.server.config.disconnect_on_unauthorized,
            reason => reason == Reason::QUOTA_EXCEEDED,
        };
        if !stays_open || qos != QoS::AtMostOnce && !self.wire.out.is_v5() {
            return Err(fault);
        }
        if self.connection.context.may_log() {
            warn!(client_id = self.client_id, %fault, "publish rejected");
        }
        Ok(fault.reason)
    }

    /// Handles `PUBREL`.
    pub(super) fn on_release(&mut self, id: u16) {
        let ticket = self.state.progress.forget(id);
        // After a reconnect, a client repeats a PUBREL whose PUBCOMP was lost. Some report an error code as a failed publish.
        let is_known = ticket.is_some() || self.claim.session_present();
        let reason = if is_known { Reason::SUCCESS } else { Reason::PACKET_ID_NOT_FOUND };
        self.inbound.unanswered = self.inbound.unanswered.saturating_sub(ticket.is_some().into());
        self.state.gated.push_back((ticket.unwrap_or_default(), Packet::PubComp(Ack::new(id, reason))));
    }

    /// Sends the `PUBACK` and `PUBREC` packets that are due.
    pub(super) fn send_answers(&mut self) -> Result<(), Fault> {
        while self.connection.context.next_confirming_channel().is_some() {
            self.with_channel(|channel, ctx, sink| {
                channel.send_confirms(ctx, sink);
                Ok(())
            })??;
        }
        while let Some((Answer { id, qos, mut reason, echoes, .. }, is_accepted)) =
            self.state.acks.pop_due(self.state.progress.stored())
        {
            self.state.outbound.echoes.on_answered(echoes);
            let is_exactly_once = qos == QoS::ExactlyOnce;
            if !is_accepted {
                // Other queues may have the message. Only a resend in the same session can complete it exactly once.
                // Clients discard a publish after any reason code, so an unavailable queue needs a resend too.
                let needs_resend = is_exactly_once || reason == Reason::SERVER_BUSY;
                if !self.wire.out.is_v5() || needs_resend && self.is_persistent {
                    return Err(Fault::unavailable("a queue is full or unavailable, and has rejected a message"));
                }
                // Before RabbitMQ 4.3, a full queue had no reason code of its own.
                if reason != Reason::QUOTA_EXCEEDED || !self.connection.context.broker().catalog().follows_4_3() {
                    reason = Reason::IMPLEMENTATION_SPECIFIC_ERROR;
                }
            }
            match is_exactly_once {
                true if !is_accepted => drop(self.state.progress.forget(id)),
                true if !reason.is_error() => self.state.progress.on_routed(id),
                _ => {}
            }
            let is_final = is_exactly_once && reason.is_error();
            self.inbound.unanswered = self.inbound.unanswered.saturating_sub(is_final.into());
            let ack = Ack::new(id, reason);
            self.wire.out.send(&if is_exactly_once { Packet::PubRec(ack) } else { Packet::PubAck(ack) });
        }
        Ok(())
    }
}
