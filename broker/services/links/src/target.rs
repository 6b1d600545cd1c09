//! The publishing end of a link.

use warren_amqp::{Method, Payload, ShortStr, basic};
use warren_amqp_client::{CHANNEL, Client, ClientError};

use super::connector::Connector;
use super::endpoints;
use super::error::LinkError;
use super::plan::{AckMode, LinkPlan, To};
use super::source::Delivery;

/// Nothing more is published while this many bytes wait for the target's socket.
const BACKLOG: usize = 512 * 1024;

/// The target's confirm or refusal of one or more messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) sequence: u64,
    pub(super) multiple: bool,
    pub(super) taken: bool,
}

/// The publishing end, connected.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) client: Client,
    /// Where messages are published; `None` keeps the message's own value.
    exchange: Option<ShortStr>,
    routing_key: Option<ShortStr>,
    mandatory: bool,
    /// Why the broker accepts nothing for now: it is low on memory or disk.
    pub(super) blocked: Option<ShortStr>,
}

impl Target {
    pub(super) async fn open(plan: &LinkPlan, connector: &Connector, attempt: usize) -> Result<Self, LinkError> {
        let uris = &plan.target.uris;
        let uri = uris.get(attempt % uris.len().max(1)).ok_or(LinkError::NoUri("target"))?;
        let (name, to) = (plan.key.to_string(), &plan.target.to);
        let brings = plan.source.site.is_some();
        let connector = if brings { connector.bringing_origins() } else { connector.clone() };
        let confirms = plan.ack == AckMode::OnConfirm;
        let client = endpoints::open_target(&connector, uri, &name, to, confirms).await.map_err(LinkError::target)?;
        let (exchange, routing_key, mandatory) = match to {
            // Mandatory: if the queue is deleted, the message comes back instead of being lost,
            // and the link declares the queue again.
            To::Queue(queue) => (Some(ShortStr::EMPTY), Some(ShortStr::truncated(&queue.name)), confirms),
            To::Exchange { name, key } => {
                (name.as_deref().map(ShortStr::truncated), key.as_deref().map(ShortStr::truncated), false)
            }
        };
        Ok(Self { client, exchange, routing_key, mandatory, blocked: None })
    }

    /// Sets the exchange and routing key to publish a message with.
    pub(super) fn address(&self, delivery: &mut Delivery) {
        if let Some(exchange) = &self.exchange {
            delivery.exchange.clone_from(exchange);
        }
        if let Some(routing_key) = &self.routing_key {
            delivery.routing_key.clone_from(routing_key);
        }
    }

    /// Whether it accepts more messages for now.
    pub(super) fn has_room(&self) -> bool {
        self.client.out.len() < BACKLOG && self.blocked.is_none()
    }

    pub(super) fn publish(&mut self, delivery: &Delivery) {
        let publish = basic::Publish {
            exchange: delivery.exchange.clone(),
            routing_key: delivery.routing_key.clone(),
            mandatory: self.mandatory,
            ..Default::default()
        };
        let frame_max = self.client.frame_max();
        self.client.out.publish(CHANNEL, &publish, &delivery.properties, &delivery.body, frame_max);
    }

    /// The next answer among the frames that were read.
    pub(super) fn next(&mut self) -> Result<Option<Answer>, LinkError> {
        while let Some(frame) = self.client.next_frame().map_err(LinkError::target)? {
            let Payload::Method(method) = frame.payload else { continue };
            match method {
                Method::BasicAck(ack) => {
                    return Ok(Some(Answer { sequence: ack.delivery_tag, multiple: ack.multiple, taken: true }));
                }
                Method::BasicNack(nack) => {
                    return Ok(Some(Answer { sequence: nack.delivery_tag, multiple: nack.multiple, taken: false }));
                }
                Method::BasicReturn(returned) => return Err(LinkError::Unroutable(returned.routing_key.to_string())),
                Method::ConnectionBlocked(blocked) => self.blocked = Some(blocked.reason),
                Method::ConnectionUnblocked(_) => self.blocked = None,
                _ => {}
            }
        }
        Ok(None)
    }

    pub(super) async fn close(self) -> Result<(), ClientError> {
        self.client.close().await
    }
}
