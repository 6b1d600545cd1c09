//! Translates `SEND` frames.

use rustc_hash::FxHashMap;
use warren_broker::operations::OperationError;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Consume, Declare, Publish, unique_name};
use warren_convert::stomp::ToProperties;
use warren_fields::ShortStr;
use warren_stomp::{Destination, Frame, TEMP_QUEUE};

use super::steps::Step;
use super::transactions::Action;
use super::{Session, destinations};
use crate::fault::Fault;
use crate::headers;
use crate::subscriptions::{AckMode, consumer_tag};

/// The maximum number of cached destinations. The cache is cleared when it is full.
const MAX_TARGETS: usize = 1024;

/// The destinations that a connection has sent to.
#[derive(Debug, Default)]
pub(super) struct Targets {
    by_destination: FxHashMap<Box<[u8]>, Target>,
    properties: ToProperties,
    turn: u64,
}

#[derive(Debug)]
struct Target {
    exchange: ShortStr,
    routing_key: ShortStr,
    /// For a `/queue/` destination: the last turn in which its queue was known to exist.
    checked_in: Option<u64>,
}

impl Targets {
    pub(super) fn begin_turn(&mut self) {
        self.turn += 1;
    }

    /// Frees the cached properties.
    pub(super) fn shrink(&mut self) {
        self.properties = ToProperties::default();
    }
}

impl Session {
    #[inline]
    pub(super) fn on_send(&mut self, frame: &Frame) -> Result<(), Fault> {
        let destination = headers::destination(frame)?;
        if frame.header("message-id").is_some() {
            let fault = Fault::new("Invalid header", "'message-id' is not allowed on 'SEND'.\n");
            return Err(fault.with_cause("the broker sets this header; use amqp-message-id"));
        }
        let mut reply_queue = None;
        if let Some(name) = frame.header("reply-to").filter(|name| name.starts_with(TEMP_QUEUE.as_bytes())) {
            let tag = consumer_tag(Some(name), None)?;
            let Some(subscription) = self.state.subscriptions.get(&tag) else {
                return self.create_reply_queue(tag, name);
            };
            reply_queue = Some(subscription.queue.as_bytes());
        }
        let properties = self.targets.properties.convert(frame, reply_queue)?;
        let max_size = self.connection.context.settings().max_properties_size;
        OperationError::check_size("headers", properties.len() as u64, max_size as u64).map_err(ChannelError::from)?;
        let in_transaction = frame.header("transaction").is_some();
        if in_transaction {
            self.transactions.check(frame)?;
        }
        let (exchange, routing_key) = self.resolve(frame, &destination)?;
        let publish = Publish { exchange, routing_key, properties, body: frame.body.clone(), ..Publish::default() };
        if in_transaction {
            return self.add_to_transaction(frame, Action::Publish(publish));
        }
        // An alarm holds the step back.
        self.connection.mark_publisher();
        self.state.steps.push_back(Step::Publish(publish));
        Ok(())
    }

    /// The exchange and the routing key of a destination. Adds the step that declares a `/queue/` destination on its first
    /// use, or after its queue was deleted.
    #[inline]
    fn resolve(&mut self, frame: &Frame, destination: &[u8]) -> Result<(ShortStr, ShortStr), Fault> {
        let Targets { by_destination, turn, .. } = &mut self.targets;
        let ctx = &mut self.connection.context;
        if let Some(target) = by_destination.get_mut(destination) {
            let exists = || destinations::is_usable(ctx, target.routing_key.as_str());
            if target.checked_in.is_none_or(|checked| checked == *turn || exists()) {
                target.checked_in = target.checked_in.and(Some(*turn));
                return Ok((target.exchange.clone(), target.routing_key.clone()));
            }
        }
        headers::log_ignored(ctx, frame);
        let parsed = destinations::parse(ctx, destination)?;
        let (exchange, routing_key, checked_in) = match &parsed {
            Destination::Queue(name) => {
                if let Some(declare) = self.declarations.required(ctx, frame, name)? {
                    self.state.steps.extend([Step::CheckNewTarget(name.clone()), Step::Declare(Box::new(declare))]);
                }
                ("", name, Some(*turn))
            }
            Destination::ExistingQueue(name) => ("", name, None),
            Destination::Topic(key) => (&*self.state.server.config.topic_exchange, key, None),
            Destination::Exchange(exchange, key) => (&**exchange, key, None),
        };
        let exchange = ShortStr::truncated(exchange);
        let routing_key = ShortStr::truncated(routing_key);
        if by_destination.len() == MAX_TARGETS {
            by_destination.clear();
        }
        let target = Target { exchange: exchange.clone(), routing_key: routing_key.clone(), checked_in };
        by_destination.insert(destination.into(), target);
        Ok((exchange, routing_key))
    }

    /// Adds the steps that subscribe to a new temporary queue, and then translate the frame again.
    fn create_reply_queue(&mut self, tag: ShortStr, name: &[u8]) -> Result<(), Fault> {
        self.state.subscriptions.add(&tag, Some(name), AckMode::Auto)?;
        let declare = Declare { exclusive: true, auto_delete: true, ..Declare::default() };
        let consume = Consume { tag, no_ack: true, ..Consume::default() };
        let steps = [Step::Declare(Box::new(declare)), Step::Consume(Box::new(consume), 0), Step::Translate];
        self.state.steps.push_back(Step::CheckNewConsumer(unique_name("amq.gen"), None));
        self.state.steps.extend(steps);
        Ok(())
    }
}
