//! Maps the source or target of an attach to the link's role and to the steps that prepare it.

use warren_amqp10::messaging::{DeliveryState, Source, Target, TargetOrCoordinator};
use warren_amqp10::transport::{self, Attach, sender_settle_mode};
use warren_amqp10::{Symbols, Value, condition};
use warren_broker::delivery::direct;
use warren_catalog::DeprecatedFeature;
use warren_client_layer::channel::{Declare, unique_name};
use warren_fields::{FieldTable, ShortStr, Value as Field};

use super::consumer::{Consumer, Kind};
use super::coordinator::{self, Coordinator};
use super::publisher::PublishingLink;
use super::steps::{Restart, Step};
use super::{Inbound, Link, Phase, Role, Turn, filters, subscriptions};
use crate::address::{Address, TOPIC_EXCHANGE};
use crate::fault::Fault;
use crate::jms;
use crate::management::{self, Management};

/// The capability of a dynamic source that asks for direct reply-to instead of a queue.
const VOLATILE_QUEUE: &str = "rabbitmq:volatile-queue";
/// The link property with a consumer's priority.
const PRIORITY: &str = "rabbitmq:priority";
const OUTCOMES: [&str; 4] = ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];

/// The answer to an attach before it is planned, which repeats the client's source and target.
pub(super) fn answer(attach: &Attach) -> Attach {
    let is_sender = attach.role == transport::Role::Receiver;
    Attach {
        name: attach.name.clone(),
        handle: attach.handle,
        role: if is_sender { transport::Role::Sender } else { transport::Role::Receiver },
        snd_settle_mode: attach.snd_settle_mode,
        // The node always settles publishes first.
        rcv_settle_mode: if is_sender { attach.rcv_settle_mode } else { Some(0) },
        source: attach.source.clone(),
        target: attach.target.clone(),
        initial_delivery_count: is_sender.then_some(0),
        ..Attach::default()
    }
}

/// A queue that is deleted with its connection at the latest.
fn temporary_queue(auto_delete: bool) -> Step {
    Step::Declare(Declare { exclusive: true, auto_delete, ..Declare::default() })
}

impl Link {
    /// Plans the client's attach.
    pub(crate) fn attach(&mut self, turn: &mut Turn<'_>, attach: Attach) -> Result<(), Fault> {
        let mut answer = answer(&attach);
        let missing = |terminus| Fault::link(condition::INVALID_FIELD, format_args!("the attach has no {terminus}"));
        self.role = match (attach.role, &mut answer.source, &mut answer.target) {
            _ if management::is_addressed(&attach) => {
                answer.properties = management::check_attach(&attach)?;
                self.plan_management(&attach)
            }
            (transport::Role::Receiver, Some(source), _) => self.plan_consumer(turn, &attach, source)?,
            (transport::Role::Receiver, source @ None, _) => {
                *source = Some(self.plan_unsubscribe(turn, &attach)?);
                Role::None
            }
            (transport::Role::Sender, _, Some(TargetOrCoordinator::Target(target))) => {
                self.plan_publisher(turn, &attach, target)?
            }
            (transport::Role::Sender, _, Some(TargetOrCoordinator::Coordinator(target))) => {
                target.capabilities = Symbols::from_iter(coordinator::CAPABILITIES);
                Role::Coordinator(Box::new(Coordinator::new(&attach, self.number)))
            }
            (transport::Role::Sender, _, None) => return Err(missing("target")),
        };
        if let Role::Consumer(consumer) = &mut self.role {
            consumer.intercept(&turn.ctx.settings().interceptors);
        }
        match &self.role {
            Role::Publisher(publisher) => answer.max_message_size = Some(publisher.inbound.max_size),
            Role::Management(management) => answer.max_message_size = Some(management.inbound.max_size),
            Role::Coordinator(coordinator) => answer.max_message_size = Some(coordinator.inbound.max_size),
            Role::Consumer(consumer) if consumer.is_settled => {
                answer.snd_settle_mode = Some(sender_settle_mode::SETTLED)
            }
            Role::Consumer(_) => answer.snd_settle_mode = Some(sender_settle_mode::UNSETTLED),
            Role::None => {}
        }
        self.phase = Phase::Attaching { answer: Box::new(answer), flow: None, restart: Restart::of(&self.steps) };
        Ok(())
    }

    fn plan_management(&self, attach: &Attach) -> Role {
        match attach.role {
            transport::Role::Sender => Role::Management(Box::new(Management::new(attach))),
            transport::Role::Receiver => Role::Consumer(Consumer::new(attach, Kind::Responses)),
        }
    }

    fn plan_publisher(&mut self, turn: &mut Turn<'_>, attach: &Attach, target: &mut Target) -> Result<Role, Fault> {
        let kind = jms::Kind::of_terminus(&target.capabilities);
        if target.dynamic {
            // A temporary topic is only a routing key.
            target.address = kind.filter(|kind| kind.is_topic()).map(|_| unique_name("temporary-topic"));
        }
        let destination = target.address.as_deref().map(|address| turn.resolve(address, kind)).transpose()?;
        let kind = destination.as_ref().map_or(kind, |it| it.kind);
        let literal = target.address.clone().filter(|_| destination.as_ref().is_some_and(|it| it.is_literal));
        let address = destination.map(|it| it.address);
        match &address {
            None if target.dynamic => {
                self.steps.push_back(temporary_queue(false));
                self.cleanup.push(Step::DeleteQueue);
            }
            // Each message names its own target.
            None => {}
            Some(Address::Exchange { name, .. }) => {
                self.channel.ignore_deleted_queues();
                self.steps.push_back(Step::CheckExchange(name.clone()));
            }
            Some(Address::Queue { name, is_declared }) => {
                self.queue = name.to_string();
                let check = if *is_declared { Step::EnsureQueue { is_jms: kind.is_some() } } else { Step::CheckQueue };
                self.steps.extend([Step::CheckExchange(ShortStr::default()), check]);
            }
        }
        self.channel.enable_confirms()?;
        turn.shared.publishers += 1;
        Ok(Role::Publisher(Box::new(PublishingLink::new(
            Inbound::new(attach, turn.ctx.settings().max_message_size),
            address,
            kind,
            literal,
        ))))
    }

    /// Changes `source` to what the node provides.
    fn plan_consumer(&mut self, turn: &Turn<'_>, attach: &Attach, source: &mut Source) -> Result<Role, Fault> {
        source.default_outcome = Some(DeliveryState::Released);
        source.outcomes = Symbols::from_iter(OUTCOMES);
        if source.dynamic && source.capabilities.contains(VOLATILE_QUEUE) {
            source.filter.0.clear();
            self.steps.push_back(Step::ConsumeReplies);
            return Ok(Role::Consumer(Consumer::new(attach, Kind::Replies)));
        }
        let marked = jms::Kind::of_terminus(&source.capabilities);
        let mut consumer = Consumer::new(attach, Kind::Queue);
        let no_local = subscriptions::take_no_local(&mut source.filter);
        if !source.filter.0.is_empty() && turn.ctx.broker().catalog().denies(DeprecatedFeature::AmqpFilterSetBug) {
            source.filter.0.retain(|(_, filter)| matches!(filter.value(), Value::Described(_)));
        }
        let mut arguments = filters::apply(&mut source.filter)?;
        let mut exclusive = false;
        let address = source.address.as_deref().unwrap_or_default();
        let destination = (!source.dynamic).then(|| turn.resolve(address, marked)).transpose()?;
        let (kind, missing_binding) =
            destination.as_ref().map_or((marked, None), |it| (it.kind, it.missing_binding.clone()));
        match destination.map(|it| it.address) {
            None => self.steps.push_back(temporary_queue(true)),
            Some(Address::Queue { name, is_declared }) => {
                self.queue = name.to_string();
                self.steps.extend(is_declared.then_some(Step::EnsureQueue { is_jms: kind.is_some() }));
                self.steps.extend(missing_binding.map(|key| Step::Bind { exchange: TOPIC_EXCHANGE, key }));
                // Every consumer of a stream receives copies.
                let is_stream =
                    turn.ctx.operate(|it| Ok(it.catalog.queue_named(&it.access.vhost, &self.queue)?.1.is_stream()));
                consumer.reads_stream = is_stream == Ok(true);
                consumer.is_browser =
                    source.distribution_mode.as_ref().is_some_and(|mode| mode.0 == "copy") && !consumer.reads_stream;
            }
            Some(Address::Exchange { name, key: Some(key), .. }) if kind.is_some_and(jms::Kind::is_topic) => {
                exclusive = self.plan_subscription(
                    turn,
                    (attach, source),
                    (name, key),
                    &mut arguments,
                    !no_local.0.is_empty(),
                )?;
                source.filter.0.extend(no_local.0);
            }
            Some(Address::Exchange { name, key: Some(key), is_source: true }) => {
                self.steps.extend([temporary_queue(true), Step::Bind { exchange: name, key }]);
            }
            Some(Address::Exchange { .. }) => {
                return Err(Fault::link(condition::INVALID_FIELD, format_args!("invalid source address '{address}'")));
            }
        }
        consumer.is_jms = marked.is_some();
        consumer.is_settled = consumer.is_settled || consumer.is_browser;
        if consumer.is_browser {
            arguments.push(("x-browse", Field::Bool(true)));
        } else if consumer.is_jms {
            // JMS clients settle the messages that the application has seen. The others were only prefetched.
            self.cleanup.extend([Step::Pause, Step::Release]);
        }
        if let Some(priority) = attach.properties.get(PRIORITY) {
            let invalid = || Fault::link(condition::INVALID_FIELD, format_args!("'{PRIORITY}' must be an integer"));
            arguments.push(("x-priority", Field::I64(Value::as_i64(priority).ok_or_else(invalid)?)));
        }
        let arguments: FieldTable =
            arguments.into_iter().map(|(name, value)| (ShortStr::from_static(name), value)).collect();
        self.steps.push_back(Step::Consume { arguments, exclusive });
        self.check_first(turn);
        Ok(Role::Consumer(consumer))
    }

    /// Precedes the steps of a consumer that change the catalog by a check of all their permissions.
    fn check_first(&mut self, turn: &Turn<'_>) {
        let is_missing = turn.ctx.broker().catalog().queue_named(&turn.ctx.info().vhost, &self.queue).is_err();
        let declares = |step: &Step| match step {
            Step::EnsureQueue { .. } => is_missing && !direct::Address::is_reserved(&self.queue),
            step => matches!(step, Step::Declare(_) | Step::Bind { .. }),
        };
        if self.steps.iter().any(declares) {
            let source = self.steps.iter().find_map(|step| match step {
                Step::Bind { exchange, key } => Some((exchange.clone(), key.clone())),
                _ => None,
            });
            let queue = if self.queue.is_empty() { unique_name("amq.gen") } else { self.queue.clone() };
            self.steps.push_front(Step::CheckNewConsumer { queue, source });
        }
    }
}
