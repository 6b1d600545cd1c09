//! A link on which the client publishes.

use std::collections::VecDeque;

use bytes::Bytes;
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::section::property;
use warren_amqp10::transaction::TransactionalState;
use warren_amqp10::transport::{Error, Transfer};
use warren_amqp10::{Fields, FrameWriter, Sections, Symbol, condition};
use warren_catalog::Resource;
use warren_client_layer::channel::{Channel, Confirm, Rejection};
use warren_client_layer::context::Retained;
use warren_convert::amqp10::Amqp10Publish;
use warren_fields::ShortStr;

use super::window::{Amount, Window};
use super::{Encoder, Inbound, Received, Turn, decided};
use crate::activemq::Destination;
use crate::address::{Address, short};
use crate::fault::{Fault, Scope};
use crate::session::Transport;
use crate::{jms, transactions};

/// The publishes that the channel has not confirmed.
#[derive(Debug, Default)]
pub(crate) struct Confirms {
    /// The delivery ID of each publish from tag `confirmed + 1` on; `None` if the client expects no outcome any more.
    ids: VecDeque<Option<u32>>,
    confirmed: u64,
}

impl Confirms {
    pub(super) fn on_confirm(&mut self, transport: &mut Transport, out: &mut FrameWriter, confirm: Confirm) {
        let (tag, multiple) = match confirm {
            Confirm::Ack { tag, multiple } => (tag, multiple),
            Confirm::Nack { tag } => return self.on_rejection(transport, out, tag, Rejection::default()),
        };
        let Some(index) = self.index_of(tag) else { return };
        if multiple || index == 0 {
            self.ids.drain(..self.ids.len().min(index + 1)).flatten().for_each(|id| transport.accept(id));
            self.confirmed = tag;
        } else if let Some(id) = self.ids.get_mut(index).and_then(Option::take) {
            transport.accept(id);
        }
    }

    pub(super) fn on_rejection(
        &mut self,
        transport: &mut Transport,
        out: &mut FrameWriter,
        tag: u64,
        cause: Rejection<'_>,
    ) {
        let Some(id) = self.index_of(tag).and_then(|index| self.ids.get_mut(index)?.take()) else { return };
        let info = cause.queue.map_or_else(Fields::default, |queue| Fields::default().with("queue", queue));
        let info = info.with("reason", &Symbol::from(if cause.is_full { "maxlen" } else { "unavailable" }));
        let error =
            Error { info, ..Error::new(condition::RESOURCE_LIMIT_EXCEEDED, "a queue is full, unavailable or deleted") };
        transport.settle(out, id, DeliveryState::rejected(error));
    }

    fn index_of(&self, tag: u64) -> Option<usize> {
        tag.checked_sub(self.confirmed + 1).map(|index| index as usize)
    }

    /// Whether the link has ever published.
    pub(super) fn has_any(&self) -> bool {
        self.confirmed > 0 || !self.ids.is_empty()
    }

    /// Drops the oldest entries that need no outcome.
    #[inline]
    fn trim(&mut self) {
        while self.ids.pop_front_if(|id| id.is_none()).is_some() {
            self.confirmed += 1;
        }
    }
}

/// A `to` with the kind of its JMS destination, and their meaning.
type LastTo = (Vec<u8>, Option<jms::Kind>, Destination);

/// A link on which the client publishes.
#[derive(Debug)]
pub(crate) struct PublishingLink {
    pub(super) inbound: Inbound,
    pub(super) confirms: Confirms,
    /// `None` if each message names its target.
    address: Option<Address>,
    /// Set if the target is a JMS destination.
    kind: Option<jms::Kind>,
    /// The target's address while it [is taken literally](Destination::is_literal).
    literal: Option<String>,
    /// The last `to` of a message, because publishers tend to repeat it.
    last_to: Option<LastTo>,
    /// Messages that wait for an authorization backend or for the declaration of their queue. The credit bounds them.
    deferred: VecDeque<Received>,
    /// The size of their payloads in bytes.
    deferred_bytes: usize,
    retained: Retained,
    window: Window,
}

impl PublishingLink {
    pub(super) fn new(
        inbound: Inbound,
        address: Option<Address>,
        kind: Option<jms::Kind>,
        literal: Option<String>,
    ) -> Self {
        Self {
            inbound,
            confirms: Confirms::default(),
            address,
            kind,
            literal,
            last_to: None,
            deferred: VecDeque::new(),
            deferred_bytes: 0,
            retained: Retained::deferred(),
            window: Window::default(),
        }
    }

    pub(super) fn has_address(&self) -> bool {
        self.address.is_some()
    }

    /// Whether a message has yet to be routed.
    #[inline]
    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Fails the transactions of the messages that will never be routed, because the link is closing.
    pub(super) fn discard_deferred(&mut self, turn: &mut Turn<'_>) {
        self.deferred_bytes = 0;
        self.retained = Retained::deferred();
        for Received { state, .. } in self.deferred.drain(..) {
            turn.shared.transactions.set_deferred(state.as_ref(), false);
            transactions::id_of(state.as_ref()).inspect(|id| turn.shared.transactions.fail(id, "a link was detached"));
        }
    }

    /// Makes a dynamic node the target.
    pub(super) fn set_queue(&mut self, name: &str) {
        self.address = Some(Address::Queue { name: ShortStr::truncated(name), is_declared: false });
    }

    #[inline]
    pub(super) fn on_transfer(
        &mut self,
        channel: &mut Channel,
        turn: &mut Turn<'_>,
        transfer: Transfer,
        payload: Bytes,
    ) -> Result<(), Fault> {
        let Some(received) = self.inbound.on_transfer(turn.ctx, transfer, payload)? else { return Ok(()) };
        self.window.on_message(received.payload.len());
        if channel.is_waiting() {
            turn.shared.transactions.set_deferred(received.state.as_ref(), true);
            self.deferred_bytes += received.payload.len();
            self.deferred.push_back(received);
            return Ok(());
        }
        self.publish(channel, turn, received)
    }

    /// Publishes the deferred messages, and renews the credit.
    #[inline]
    pub(super) fn advance(&mut self, channel: &mut Channel, turn: &mut Turn<'_>) -> Result<(), Fault> {
        while !channel.is_waiting()
            && let Some(received) = self.deferred.pop_front()
        {
            turn.shared.transactions.set_deferred(received.state.as_ref(), false);
            self.deferred_bytes -= received.payload.len();
            self.publish(channel, turn, received)?;
        }
        self.retained.set(turn.ctx, self.deferred_bytes)?;
        self.confirms.trim();
        let credit = self.inbound.credit();
        let share = Amount::share(turn.ctx.settings(), turn.shared.publishers)
            .within(turn.ctx.allowance(), turn.shared.publishers);
        let unconfirmed = Amount {
            messages: channel.unconfirmed() + self.deferred.len(),
            bytes: channel.unconfirmed_bytes() + self.deferred_bytes,
        };
        let next = match turn.shared.has_alarm {
            true => (credit > 0).then_some(0),
            false => self.window.next_credit(credit, unconfirmed, share),
        };
        next.into_iter().for_each(|credit| self.inbound.grant(turn, credit));
        Ok(())
    }

    #[inline]
    fn publish(&mut self, channel: &mut Channel, turn: &mut Turn<'_>, received: Received) -> Result<(), Fault> {
        let id = (!received.is_settled).then_some(received.id);
        let fault = match self.route(channel, turn, &received) {
            Ok(Routed::Sent) => {
                self.confirms.ids.push_back(id);
                return Ok(());
            }
            Ok(Routed::Enlisted(txn_id)) => {
                let state = TransactionalState { txn_id, outcome: Some(DeliveryState::Accepted) };
                id.inspect(|id| {
                    turn.transport.settle(&mut turn.shared.frames, *id, DeliveryState::Transactional(state.into()))
                });
                return Ok(());
            }
            Ok(Routed::Undecided) => {
                turn.shared.transactions.set_deferred(received.state.as_ref(), true);
                self.deferred_bytes += received.payload.len();
                self.deferred.push_front(received);
                return Ok(());
            }
            Ok(Routed::Unroutable) => {
                self.confirms.ids.push_back(None);
                id.into_iter()
                    .for_each(|id| turn.transport.settle(&mut turn.shared.frames, id, DeliveryState::Released));
                return self.check_queue(turn);
            }
            // The outcome `rejected` would tell the client not to send the message again.
            Err(fault) if fault.scope == Scope::Connection => return Err(fault),
            Err(fault) => fault,
        };
        transactions::id_of(received.state.as_ref()).inspect(|id| turn.shared.transactions.fail(id, &fault.error));
        // An error concerns one message, unless the link's target is gone or forbidden. A client that expects no outcome
        // can learn of it only from a detach.
        let has_target_error = |condition| self.address.is_some() && fault.error.condition.0 == condition;
        let is_gone = has_target_error(condition::NOT_FOUND);
        let is_forbidden = has_target_error(condition::UNAUTHORIZED_ACCESS);
        let Some(id) = id else { return Err(fault) };
        let outcome = match is_gone && received.state.is_none() {
            true => DeliveryState::Released,
            false => DeliveryState::rejected(Error::clone(&fault.error)),
        };
        turn.transport.settle(&mut turn.shared.frames, id, outcome);
        if is_gone || is_forbidden { Err(fault) } else { Ok(()) }
    }

    /// Fails if the link's queue was deleted.
    pub(super) fn check_queue(&self, turn: &Turn<'_>) -> Result<(), Fault> {
        let (Some(Address::Queue { name, .. }), vhost) = (&self.address, &turn.ctx.info().vhost) else { return Ok(()) };
        match turn.ctx.broker().catalog().queue_named(vhost, name.as_str()) {
            Ok(_) => Ok(()),
            Err(_) => Err(super::consumer::deleted(Resource::queue(vhost, name.as_str()))),
        }
    }

    #[inline]
    fn route(&mut self, channel: &mut Channel, turn: &mut Turn<'_>, received: &Received) -> Result<Routed, Fault> {
        let mut sorted = Bytes::new();
        let (payload, sections) = Sections::parse_any_order(&received.payload, &mut sorted)?;
        sections.validate()?;
        // Later subscribers use the address's new meaning, so this link must not keep the literal one.
        if let Some(literal) = &self.literal {
            let Destination { address, kind, is_literal, .. } = turn.resolve(literal, self.kind)?;
            if !is_literal {
                self.address = Some(address);
                self.kind = kind;
                self.literal = None;
            }
        }
        let (address, kind) = match &self.address {
            Some(address) => (address, self.kind),
            None => resolve(turn, &mut self.last_to, &sections).map(|to| (&to.address, to.kind))?,
        };
        let route = exchange_and_key(address, &sections)?;
        if let (None, Some(jms::Kind::Queue), Address::Queue { name, is_declared: true }) =
            (&self.address, kind, address)
            && turn.ctx.broker().catalog().queue_named(&turn.ctx.info().vhost, name.as_str()).is_err()
        {
            channel.declare_queue(turn.ctx, jms::declaration(turn.ctx, name.to_string(), true))?;
            return Ok(Routed::Undecided);
        }
        let topic_client = kind.filter(|kind| kind.is_topic()).map(|_| turn.shared.container_id.clone());
        let message = Amqp10Publish::new(route, payload, &sections, topic_client);
        if let Some(id) = transactions::id_of(received.state.as_ref()) {
            let work = &mut turn.shared.transactions.get(id)?.work;
            let result = channel.publish_in(turn.ctx, work, message);
            return match decided(channel, turn.ctx, result).transpose()? {
                Some(true) => Ok(Routed::Enlisted(id.clone())),
                Some(false) => Err(Fault::link(condition::NOT_FOUND, "the message has no route")),
                None => Ok(Routed::Undecided),
            };
        }
        let mut completed = None;
        let (ctx, mut sink) = Encoder::split(turn, &mut completed);
        let result = channel.publish(ctx, &mut sink, message);
        let routed = if sink.is_unroutable { Routed::Unroutable } else { Routed::Sent };
        Ok(decided(channel, ctx, result).transpose()?.map_or(Routed::Undecided, |_| routed))
    }
}

#[inline]
fn exchange_and_key(address: &Address, sections: &Sections<'_>) -> Result<(ShortStr, ShortStr), Fault> {
    Ok(match address {
        Address::Queue { name, .. } => (ShortStr::default(), name.clone()),
        Address::Exchange { name, key: Some(key), .. } => (name.clone(), key.clone()),
        Address::Exchange { name, key: None, .. } => {
            let key = short(sections.properties.field(property::SUBJECT).as_str().unwrap_or_default());
            let too_long = || Fault::link(condition::PRECONDITION_FAILED, "the subject is longer than 255 bytes");
            (name.clone(), key.ok_or_else(too_long)?)
        }
    })
}

enum Routed {
    Sent,
    Unroutable,
    /// The message waits for the transaction with this ID.
    Enlisted(Bytes),
    /// An authorization backend is being asked, or the queue is being declared.
    Undecided,
}

/// Resolves the `to` of a message on an anonymous link.
fn resolve<'a>(
    turn: &Turn<'_>,
    last: &'a mut Option<LastTo>,
    sections: &Sections<'_>,
) -> Result<&'a Destination, Fault> {
    let missing = || Fault::link(condition::PRECONDITION_FAILED, "anonymous terminus requires 'to' address to be set");
    let to = sections.properties.field(property::TO).as_str().ok_or_else(missing)?;
    let kind = jms::Kind::of_message(sections);
    let known = match last.take().filter(|known| known.0 == to.as_bytes() && known.1 == kind && !known.2.is_literal) {
        Some(known) => known,
        None => {
            let invalid = |fault: Fault| {
                let cause = fault.error.description.as_deref().unwrap_or(to);
                Fault::link(condition::PRECONDITION_FAILED, format_args!("bad 'to' address: {cause}"))
            };
            (to.as_bytes().to_vec(), kind, turn.resolve(to, kind).map_err(invalid)?)
        }
    };
    Ok(&last.insert(known).2)
}
