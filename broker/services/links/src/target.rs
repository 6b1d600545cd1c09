//! The publishing end of a link in AMQP 0-9-1.

use warren_amqp::{Method, Payload, ShortStr, basic};
use warren_amqp_client::{CHANNEL, Client, Connection, Uri};

use super::connector::Connector;
use super::ends::{Answer, Closing, Delivery, MAX_UNSENT, Target};
use super::error::LinkError;
use super::headers::Marks;
use super::plan::{AckMode, Kind, LinkPlan, To};
use super::{amqp10, endpoints, stored};

/// The handling of a message that reaches no queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnUnroutable {
    /// The broker drops it without notice.
    Ignore,
    /// The broker returns it, and the link counts and drops it.
    Count,
    /// The broker returns it, and the run fails. The source keeps the message, and the link declares its queue again.
    Fail,
}

/// The publishing end, connected.
#[derive(Debug)]
pub(super) struct Amqp091Target {
    client: Client,
    /// Where messages are published; `None` keeps the message's own value.
    exchange: Option<ShortStr>,
    routing_key: Option<ShortStr>,
    on_unroutable: OnUnroutable,
    /// The messages that were returned and dropped since [`Target::take_unroutable`].
    unroutable: u64,
    /// The kind of the link, if it passes messages to this cluster in their stored form.
    stores: Option<Kind>,
    /// Why the broker accepts nothing for now: it is low on memory or disk.
    blocked: Option<ShortStr>,
}

impl Amqp091Target {
    pub(super) async fn open(plan: &LinkPlan, connector: &Connector, uri: &Uri) -> Result<Self, LinkError> {
        let name = plan.key.to_string();
        let to = &plan.target.to;
        let stores =
            Some(plan.key.kind).filter(|kind| matches!(kind, Kind::Site | Kind::SiteQueue | Kind::QueueFederation));
        let connector = if stores.is_some() { connector.bringing_origins() } else { connector.clone() };
        let confirms = plan.ack == AckMode::OnConfirm;
        let client = endpoints::open_target(&connector, uri, &name, to, confirms).await.map_err(LinkError::target)?;
        let (exchange, routing_key) = match to {
            To::Queue(queue) => (Some(ShortStr::EMPTY), Some(ShortStr::truncated(&queue.name))),
            To::Exchange { name, key } => {
                (name.as_deref().map(ShortStr::truncated), key.as_deref().map(ShortStr::truncated))
            }
        };
        let on_unroutable = match to {
            To::Queue(_) if confirms => OnUnroutable::Fail,
            _ if plan.counts_unroutable() => OnUnroutable::Count,
            _ => OnUnroutable::Ignore,
        };
        Ok(Self { client, exchange, routing_key, on_unroutable, unroutable: 0, stores, blocked: None })
    }
}

impl Target for Amqp091Target {
    fn connection(&mut self) -> &mut dyn Connection {
        &mut self.client
    }

    fn prepare(&mut self, delivery: Delivery, marks: &Marks) -> Option<Delivery> {
        if let Some((kind, exchange)) = self.stores.zip(self.exchange.as_ref()) {
            return stored::prepare(delivery, marks, kind, (exchange, self.routing_key.as_ref()));
        }
        let mut delivery = if delivery.is_amqp10 { amqp10::to_091(delivery) } else { delivery };
        delivery.properties = marks.apply(&delivery.properties, delivery.redelivered)?;
        if let Some(exchange) = &self.exchange {
            delivery.exchange.clone_from(exchange);
        }
        if let Some(routing_key) = &self.routing_key {
            delivery.routing_key.clone_from(routing_key);
        }
        Some(delivery)
    }

    fn has_room(&self) -> bool {
        self.client.out.len() < MAX_UNSENT && self.blocked.is_none()
    }

    fn is_flushed(&self) -> bool {
        self.client.out.is_empty()
    }

    fn blocked(&self, _is_stalled: bool) -> Option<String> {
        self.blocked.as_ref().map(ToString::to_string)
    }

    fn publish(&mut self, delivery: &Delivery) -> Result<(), LinkError> {
        let publish = basic::Publish {
            exchange: delivery.exchange.clone(),
            routing_key: delivery.routing_key.clone(),
            mandatory: self.on_unroutable != OnUnroutable::Ignore,
            ..Default::default()
        };
        let frame_max = self.client.frame_max();
        self.client.out.publish(CHANNEL, &publish, &delivery.properties, &delivery.body, frame_max);
        Ok(())
    }

    fn next(&mut self) -> Result<Option<Answer>, LinkError> {
        let answer = |tag, multiple, taken| Answer { sequences: (if multiple { 0 } else { tag })..=tag, taken };
        while let Some(frame) = self.client.next_frame().map_err(LinkError::target)? {
            let Payload::Method(method) = frame.payload else { continue };
            match method {
                Method::BasicAck(ack) => {
                    return Ok(Some(answer(ack.delivery_tag, ack.multiple, true)));
                }
                Method::BasicNack(nack) => {
                    return Ok(Some(answer(nack.delivery_tag, nack.multiple, false)));
                }
                Method::BasicReturn(_) if self.on_unroutable == OnUnroutable::Count => self.unroutable += 1,
                Method::BasicReturn(returned) => return Err(LinkError::Unroutable(returned.routing_key.to_string())),
                Method::ConnectionBlocked(blocked) => self.blocked = Some(blocked.reason),
                Method::ConnectionUnblocked(_) => self.blocked = None,
                _ => {}
            }
        }
        Ok(None)
    }

    fn take_unroutable(&mut self) -> u64 {
        std::mem::take(&mut self.unroutable)
    }

    fn close(self: Box<Self>) -> Closing {
        Box::pin(self.client.close())
    }
}
