//! Sends messages from the session's queue, the groups' queues, direct subscriptions and the retained messages.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use warren_broker::delivery::mqtt::Run;
use warren_client_layer::channel::{
    Confirm, Delivery, Disposition, Place, PositionAnswer, PositionRequest, Rejection, Reply, Sink,
};
use warren_client_layer::streams::Offset;
use warren_convert::mqtt::{Publication, for_delivery};
use warren_fields::ShortStr;
use warren_message::{Format, Message};
use warren_mqtt::{Ack, Packet, PublishHead, QoS, Reason, Version, topic};

use super::Session;
use super::resend::resend_retained;
use super::steps::Step;
use crate::acks::Acks;
use crate::fault::Fault;
use crate::outbound::{Outbound, Outgoing, Source};
use crate::progress::{Next, POSITION, Progress, Ticket};
use crate::replays::{Replays, Unacknowledged, Unfinished};
use crate::subscriptions::{Options, Path, Selection, Subscriptions, qos};
use crate::sys::SysTopics;
use crate::wire::Output;
use crate::{now_millis, portable};

/// The consumer tag of the session's queue.
pub(super) const SESSION_TAG: ShortStr = ShortStr::from_static("mqtt");

/// The part of a session that the output of its channel changes.
pub(super) struct State {
    pub(super) subscriptions: Subscriptions,
    pub(super) outbound: Outbound,
    pub(super) progress: Progress,
    pub(super) acks: Acks,
    /// The `PUBREL` and `PUBCOMP` packets, each with the change that must be stored first.
    pub(super) gated: VecDeque<(Ticket, Packet)>,
    pub(super) replays: Replays,
    /// The deliveries of the previous connection that are still to be completed: `PUBREL` packets and retained messages.
    pub(super) releases: VecDeque<Offset>,
    pub(super) resends: VecDeque<Unacknowledged>,
    /// Direct messages that wait for the answers to the client's own publishes among them.
    pub(super) held_run: Option<Arc<Run>>,
    /// Set while a subscription may match one of the broker's statistics.
    pub(super) sys: Option<Box<SysTopics>>,
    /// The steps that have yet to run.
    pub(super) steps: VecDeque<Step>,
    /// Set until a resumed session's progress is loaded, and during `SUBSCRIBE`: no message may precede its `SUBACK`, or a
    /// retained message that could be older.
    pub(super) is_paused: bool,
    pub(super) is_closing: bool,
    /// Whether the session was resumed without a subscription that is no longer permitted.
    pub(super) has_revoked: bool,
    /// Whether a possibly sent message is resent after its expiry. It is not if that applies to the whole queue.
    pub(super) resends_expired: bool,
    /// Whether the channel has delivered in this turn.
    pub(super) has_deliveries: bool,
    /// Whether the position must be read after a conflict.
    must_read: bool,
    /// A fault that was found while the channel was running.
    pub(super) fault: Option<Fault>,
    /// The messages of this turn that were settled without a delivery, each with the cause.
    pub(super) skipped: Vec<(Place, &'static str)>,
}

impl State {
    pub(super) fn new(subscriptions: Subscriptions, outbound: Outbound, progress: Progress) -> Self {
        Self {
            subscriptions,
            outbound,
            progress,
            acks: Acks::default(),
            gated: VecDeque::new(),
            replays: Replays::default(),
            releases: VecDeque::new(),
            resends: VecDeque::new(),
            held_run: None,
            sys: None,
            steps: VecDeque::new(),
            is_paused: false,
            is_closing: false,
            has_revoked: false,
            resends_expired: false,
            has_deliveries: false,
            must_read: false,
            fault: None,
            skipped: Vec::new(),
        }
    }

    /// Adds or replaces a subscription, and returns the previous one.
    pub(super) fn subscribe(&mut self, filter: &str, options: Options) -> Option<Options> {
        if SysTopics::match_filter(filter) {
            self.sys.get_or_insert_with(|| Box::new(SysTopics::new(Instant::now())));
        }
        self.subscriptions.insert(filter, options)
    }

    /// Inserts steps before those that are waiting.
    pub(super) fn push_steps(&mut self, steps: impl IntoIterator<Item = Step, IntoIter: DoubleEndedIterator>) {
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
    }

    #[inline]
    fn may_catch_up(&self, out: &Output) -> bool {
        out.has_room() && !self.outbound.is_blocked() && !self.is_paused && !self.is_closing
    }

    /// Whether a message from a queue or a direct subscription may be sent.
    #[inline]
    pub(super) fn may_send(&self, out: &Output) -> bool {
        self.may_catch_up(out) && self.replays.is_empty() && self.resends.is_empty() && self.releases.is_empty()
    }

    pub(super) fn send_gated(&mut self, out: &mut Output) {
        while let Some((_, packet)) = self.gated.pop_front_if(|(ticket, _)| *ticket <= self.progress.stored()) {
            out.send(&packet);
        }
    }

    /// Decides how a message of the session's queue is sent, if at all.
    #[inline]
    fn select(&mut self, publication: &Publication<'_>, offset: Offset, is_redelivered: bool) -> Option<Selection> {
        if let Some(earlier) = self.progress.select_earlier(publication, offset, is_redelivered, &self.subscriptions) {
            return Some(earlier);
        }
        self.subscriptions.select(publication, Path::Queue).or_else(|| {
            // A delivery that has begun must be completed although its subscription has ended, unless that was revoked.
            // The history lacks a subscription that an operator has deleted, for example.
            let is_orphan = is_redelivered && !self.has_revoked && !self.subscriptions.matches(publication.topic);
            is_orphan.then(|| Selection { qos: qos(publication.qos), ..Selection::default() })
        })
    }

    #[inline]
    fn outgoing(&mut self, delivery: &Delivery<'_>, place: Place) -> Option<Outgoing> {
        let Delivery { consumer_tag, tag, redelivered, .. } = *delivery;
        let is_shared = *consumer_tag != SESSION_TAG;
        let dup = redelivered && (is_shared || self.outbound.first_unsent().is_none_or(|first| place.offset < first));
        let source =
            if is_shared { Source::Group { tag } } else { Source::Session { tag: Some(tag), offset: place.offset } };
        if !is_shared {
            self.progress.advance(place.floor);
            if self.progress.is_released(place.offset) {
                return None;
            }
        }
        let encoded = for_delivery(&delivery.message).unwrap_or_default();
        let Some(publication) = Publication::parse(&encoded) else {
            // A routing key that is not a valid topic merely matches no subscription.
            let Message { envelope, body, .. } = &delivery.message;
            let is_malformed = envelope.format() == Format::MQTT && Publication::parse(body).is_none();
            self.skipped.extend(is_malformed.then_some((place, "the message is malformed")));
            return None;
        };
        if !topic::is_portable(publication.topic) {
            self.skipped.push((place, "its topic contains a control character or a Unicode noncharacter"));
            return None;
        }
        if dup && !self.resends_expired && publication.expiry.is_some_and(|it| it.remaining(now_millis()).is_none()) {
            return None;
        }
        let selection = match is_shared {
            true => self.subscriptions.of_group(consumer_tag)?.1.select(&publication),
            false => self.select(&publication, place.offset, dup)?,
        };
        // QoS 0 means at most once. In a group, the earlier delivery was probably to another client.
        let is_repeated = dup && selection.qos == QoS::AtMostOnce;
        (!is_repeated).then_some(Outgoing { source, publication: Some(encoded), selection, dup: dup && !is_shared })
    }

    pub(super) fn shrink(&mut self) {
        self.outbound.shrink();
        self.acks.shrink();
        self.gated.shrink_to_fit();
        self.releases.shrink_to_fit();
        self.resends.shrink_to_fit();
        self.steps.shrink_to_fit();
    }
}

/// The [`Sink`] of a session's channel.
pub(super) struct Encoder<'a> {
    pub(super) out: &'a mut Output,
    pub(super) state: &'a mut State,
}

impl Sink for Encoder<'_> {
    fn reply(&mut self, _: Reply<'_>) {}

    /// [`for_delivery`] converts the message when it is sent.
    #[inline]
    fn prepare(&self, _: &mut Message, _: Option<u32>, _: &mut BytesMut) {}

    fn delivers_properties(&self) -> bool {
        false
    }

    #[inline]
    fn deliver(&mut self, delivery: Delivery<'_>) {
        self.state.has_deliveries = true;
        match delivery.place.and_then(|place| self.state.outgoing(&delivery, place)) {
            Some(message) => self.state.outbound.send(self.out, message),
            None => self.state.outbound.finished.push(delivery.tag),
        }
    }

    #[inline]
    fn is_ready(&self) -> bool {
        self.state.may_send(self.out)
    }

    fn confirm(&mut self, confirm: Confirm) {
        self.state.acks.on_confirm(confirm);
    }

    fn reject(&mut self, tag: u64, cause: Rejection<'_>) {
        let reason = match cause {
            Rejection { is_full: true, .. } => Reason::QUOTA_EXCEEDED,
            Rejection { queue: Some(_), .. } => Reason::SERVER_BUSY,
            // The queue was deleted.
            Rejection { queue: None, .. } => Reason::IMPLEMENTATION_SPECIFIC_ERROR,
        };
        self.state.acks.on_rejection(tag, reason);
    }

    /// MQTT has no mandatory publishes.
    fn return_unroutable(&mut self, _: Message) {}

    fn consumer_cancelled(&mut self, tag: ShortStr) {
        if tag == SESSION_TAG {
            self.state.fault = Some(Fault::new(Reason::ADMINISTRATIVE_ACTION, "the session's queue was deleted"));
        } else if let Some((filter, _)) = self.state.subscriptions.of_group(&tag) {
            self.state.steps.push_back(Step::Join(filter.clone()));
        }
    }

    fn position(&mut self, answer: PositionAnswer) {
        let state = &mut *self.state;
        state.is_paused &= !state.progress.is_loading();
        match state.progress.on_answer(answer) {
            Ok(Next::Continue) => {}
            Ok(Next::Read) => state.must_read = true,
            Ok(Next::Resume(unfinished)) => state.resume(unfinished),
            Err(fault) => {
                state.fault = Some(fault);
                state.is_closing = true;
            }
        }
    }
}

impl Session {
    /// Handles a successful `PUBREC`.
    pub(super) fn on_received(&mut self, id: u16) -> Result<(), Fault> {
        let State { outbound, progress, gated, .. } = &mut self.state;
        let (ticket, reason) = match outbound.on_received(id)? {
            Some(Source::Session { offset, .. }) => (progress.release(*offset), Reason::SUCCESS),
            Some(_) => (progress.require(), Reason::SUCCESS),
            // The message may be about to be resent, and an early PUBREL would turn it into a new one.
            None if self.claim.session_present() => return Ok(()),
            None => (Ticket::default(), Reason::PACKET_ID_NOT_FOUND),
        };
        gated.push_back((ticket, Packet::PubRel(Ack::new(id, reason))));
        Ok(())
    }

    /// Sends as many messages as the client's quota and the output allow, and settles the finished deliveries.
    pub(super) fn send_messages(&mut self) -> Result<(), Fault> {
        self.state.send_gated(&mut self.wire.out);
        if !self.state.is_closing {
            self.state.outbound.unblock(&mut self.wire.out, |offset| self.state.progress.is_released(offset));
        }
        while self.state.may_catch_up(&self.wire.out) && self.catch_up() {}
        if self.channel.is_some() {
            self.with_channel(|channel, ctx, sink| {
                channel.resume(ctx, sink);
                // Settling may deliver further messages, which may be finished immediately.
                let mut index = 0;
                while let Some(&tag) = sink.state.outbound.finished.get(index) {
                    index += 1;
                    channel.settle(ctx, sink, tag, false, Disposition::Ack)?;
                }
                sink.state.outbound.finished.clear();
                Ok(())
            })??;
        }
        self.send_statistics();
        while self.state.may_send(&self.wire.out)
            && let Some(run) = self.take_run()
        {
            if !self.state.outbound.echoes.admit(Path::Direct, run.publications()) {
                self.state.held_run = Some(run);
                break;
            }
            self.send_direct(&run);
        }
        Ok(())
    }

    #[inline]
    fn take_run(&mut self) -> Option<Arc<Run>> {
        self.state.held_run.take().or_else(|| self.subscriber.as_ref()?.take())
    }

    /// Sends the `$SYS` topics that are due.
    #[inline]
    fn send_statistics(&mut self) {
        if self.state.sys.is_none() || !self.state.may_send(&self.wire.out) {
            return;
        }
        let now = Instant::now();
        if !self.state.sys.as_ref().is_some_and(|topics| topics.is_due(now)) {
            return;
        }
        // An operator deletes a subscription by removing its binding, which the statistics do not pass through.
        let bindings = self.bindings(false);
        let mut stored = self.connection.context.operate(|it| bindings.filters(it)).unwrap_or_default();
        stored.retain(|filter| SysTopics::match_filter(filter));
        let State { sys, subscriptions, outbound, .. } = &mut self.state;
        let Some(topics) = sys.as_mut() else { return };
        topics.take_due(now, &self.claim.summary(), |topic, payload, is_requested| {
            let publication =
                Publication { topic, retain: true, payload: payload.as_bytes(), ..Publication::default() };
            let select = |path| subscriptions.select(&publication, path);
            let is_stored = stored.iter().any(|filter| topic::matches(filter, topic));
            if let Some(mut selection) = select(Path::Queue).filter(|_| is_stored).or_else(|| select(Path::Direct)) {
                selection.retain |= is_requested;
                outbound.write_unchecked(&mut self.wire.out, &publication, &selection, 0, false);
            }
        });
        sys.take_if(|_| !SysTopics::names().any(|name| subscriptions.matches(name)));
    }

    /// Sends the next packet that must precede all new messages. Returns false if there is none.
    fn catch_up(&mut self) -> bool {
        let State { releases, resends, replays, subscriptions, outbound, .. } = &mut self.state;
        let out = &mut self.wire.out;
        // A client may pass on a message only at its `PUBREL`, and must not end with a retained value that is outdated.
        let is_retained_released = resends.front().is_some_and(|resend| resend.is_released);
        if !is_retained_released && let Some(offset) = releases.pop_front() {
            let selection = Selection { qos: QoS::ExactlyOnce, ..Selection::default() };
            outbound.send(
                out,
                Outgoing { source: Source::Session { tag: None, offset }, publication: None, selection, dup: true },
            );
            return true;
        }
        if let Some(resend) = resends.pop_front() {
            if let Some(message) = resend_retained(resend, |topic| self.claim.get(topic)) {
                outbound.send(out, message);
            }
            return true;
        }
        let Some((filter, retained)) = replays.next(|filter| self.claim.matching(filter)) else { return false };
        if let Some(options) = subscriptions.get(filter) {
            let publication = retained.publication();
            let selection = Options { retain_as_published: true, ..options }.select(&publication);
            let source = Source::retained(publication.topic.into(), retained.encoded.clone(), &selection);
            outbound.send(out, Outgoing { source, publication: Some(retained.encoded.clone()), selection, dup: false });
        }
        true
    }

    /// Stops the direct delivery for a filter, and sends the messages that were routed before.
    pub(super) fn finish_direct(&mut self, filter: &str) {
        self.subscriber.iter_mut().for_each(|subscriber| subscriber.unsubscribe(filter));
        // They must not precede retained messages that were looked up earlier.
        while self.state.replays.is_empty()
            && let Some(run) = self.take_run()
        {
            self.send_direct(&run);
        }
    }

    #[inline]
    fn send_direct(&mut self, run: &Run) {
        let State { subscriptions, outbound, .. } = &mut self.state;
        let out = &mut self.wire.out;
        if run.is_plain() && !subscriptions.has_individual() && run.max_len() <= out.max_packet_size {
            let version = out.version;
            out.sent.publishes += run.count() as u64;
            return out.buffer.put(run.packets(version == Version::V5, |run| encode(run, version)));
        }
        for publication in run.publications() {
            if let Some(selection) = subscriptions.select(&publication, Path::Direct) {
                outbound.write(out, &publication, &selection, 0, false);
            }
        }
    }

    /// Sends the next request about the session's progress, if one is due.
    pub(super) fn store_progress(&mut self) -> Result<(), Fault> {
        self.save_when_drained();
        if !self.state.must_read && !self.state.progress.needs_write() {
            return Ok(());
        }
        let State { progress, outbound, resends, replays, subscriptions, must_read, is_closing, .. } = &mut self.state;
        let request = if std::mem::take(must_read) {
            Some(PositionRequest::Read)
        } else {
            let mut messages = outbound.unacknowledged_retained(*is_closing);
            messages.extend(resends.iter().cloned());
            let is_reliable = |filter| subscriptions.get(filter).is_some_and(|options| options.qos != QoS::AtMostOnce);
            progress.write(&Unfinished::new(messages, replays.iter().filter(|replay| is_reliable(&replay.filter))))
        };
        request.map_or(Ok(()), |request| self.request_position(request))
    }

    pub(super) fn request_position(&mut self, request: PositionRequest) -> Result<(), Fault> {
        self.with_channel(|channel, ctx, _| channel.request_position(ctx, &SESSION_TAG, POSITION, request))??;
        Ok(())
    }
}

/// The QoS 0 packets that all subscribers of one version can share.
fn encode(run: &Run, version: Version) -> Bytes {
    let mut packets = BytesMut::new();
    for publication @ Publication { topic, payload, .. } in run.publications() {
        let Some(properties) = portable::properties(&publication) else { continue };
        let head = PublishHead { topic: topic.as_bytes(), properties: &properties, ..PublishHead::default() };
        head.encode(version, payload.len(), &mut packets);
        packets.extend_from_slice(payload);
    }
    packets.freeze()
}
