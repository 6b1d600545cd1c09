//! Prepares the messages of other clusters for this one in their stored form (`warren_convert::stored`), so that each keeps
//! its format, routing keys and annotations.

use warren_amqp::ShortStr;
use warren_convert::{CODEC, amqp091, stored, view};
use warren_membership::clock;
use warren_message::{Envelope, Format, History, Message, Sender};

use super::ends::Delivery;
use super::headers::Marks;
use super::plan::Kind;

/// Applies the marks to a delivery for a link of this kind, which publishes to `exchange`, and to `queue` if it moves
/// messages. `None` drops the message.
pub(super) fn prepare(
    delivery: Delivery,
    marks: &Marks,
    kind: Kind,
    (exchange, queue): (&ShortStr, Option<&ShortStr>),
) -> Option<Delivery> {
    let unwrapped = delivery.is_stored.then(|| stored::unwrap(&delivery.properties, &delivery.body)).flatten();
    let (mut message, mut envelope) = match unwrapped {
        Some(message) => of_stored(message, marks, delivery.redelivered)?,
        None => {
            let route = (kind == Kind::QueueFederation).then_some((&delivery.exchange, &delivery.routing_key));
            let mut properties = marks.apply_with_route(&delivery.properties, delivery.redelivered, route)?;
            let mut envelope = Envelope::default();
            // A federated queue asks for no positions, so a client has written that header.
            if kind != Kind::QueueFederation {
                envelope.annotations.sender.origin = view::origin::take_position(&mut properties);
            }
            let key = queue.unwrap_or(&delivery.routing_key).clone().into_bytes();
            (Message::bare(exchange.clone().into_bytes(), key, properties, delivery.body.clone()), envelope)
        }
    };
    // The queue may remember the key of a message that it has had before, and must not drop the only copy. Federation can
    // repeat messages, so there only one that returns is exempt.
    let is_moved = match kind {
        Kind::SiteQueue => true,
        Kind::QueueFederation => marks.has_been_here(&delivery.properties),
        _ => false,
    };
    let history = is_moved.then(|| Box::new(History { time: clock::wall(), ..History::default() }));
    envelope.annotations.sender = Sender { origin: envelope.annotations.sender.origin, producer: None, history };
    let routing_key = match queue {
        Some(queue) => queue.clone(),
        None => {
            message.exchange = exchange.clone().into_bytes();
            ShortStr::truncated(&String::from_utf8_lossy(&message.routing_key))
        }
    };
    let (properties, body) = stored::wrap(Message { envelope: envelope.encode(), ..message });
    Some(Delivery { exchange: exchange.clone(), routing_key, properties, body, is_stored: true, ..delivery })
}

fn of_stored(mut message: Message, marks: &Marks, redelivered: bool) -> Option<(Message, Envelope)> {
    let mut envelope = CODEC.envelope_of(&message);
    let has_view = matches!(envelope.format, Format::AMQP_10 | Format::MQTT);
    if !has_view && envelope.format != Format::AMQP_091 {
        amqp091::convert(&mut message);
        envelope.format = Format::AMQP_091;
    }
    if marks.passed.is_some() {
        // The body of such a message stays as it was published. AMQP 0-9-1 clients and exchanges read its view.
        let view = if has_view { amqp091::converted(message.clone()).properties } else { message.properties };
        message.properties = marks.apply(&view, redelivered)?;
    }
    Some((message, envelope))
}
