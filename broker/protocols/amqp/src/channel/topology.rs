//! Exchanges, queues and bindings: what the catalog must agree on, and what queues are asked about
//! themselves. A declaration that changes nothing is answered from this node's copy of the catalog.

use warren_amqp::{FieldTable, ReplyCode, ShortStr, exchange, queue};
use warren_broker::arguments::from_wire;
use warren_broker::direct::Address;
use warren_broker::operations::{Change, Present, exchange_name, queue_name};
use warren_broker::ports::ProposalError;
use warren_catalog::{
    Bind, Command, DeclareExchange, DeclareQueue, DestinationName, ExchangeKind, Outcome, Refusal, Verb,
};
use warren_queue_messages::Closing;
use warren_replication::types::{Epoch, QueueId, Version};
use warren_shard::step::Local;

use super::consume::unique_name;
use super::{Channel, Waiting};
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// What to do when the catalog has answered.
#[derive(Debug)]
pub(crate) enum AfterAgreement {
    /// Send this answer, if the client wants one.
    Reply(Option<TopologyOk>),
    /// The same for deletions and unbindings, which also succeed if there is nothing left to remove.
    Removed(Option<TopologyOk>),
    /// Send `queue.declare-ok`. If the queue existed before, ask it for its counts first.
    QueueDeclared { name: String, declare: Box<queue::Declare> },
    /// Send `queue.declare-ok` for an address of direct reply-to.
    AddressFound { name: String, nowait: bool },
    /// Send `queue.delete-ok`.
    QueueDeleted { deletion: Deletion, messages: u64 },
}

/// A `queue.delete` in progress.
#[derive(Clone, Debug)]
pub(crate) struct Deletion {
    queue: QueueId,
    name: String,
    if_unused: bool,
    if_empty: bool,
    nowait: bool,
}

/// Answers that have no fields.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TopologyOk {
    ExchangeDeclared,
    ExchangeDeleted,
    ExchangeBound,
    ExchangeUnbound,
    QueueBound,
    QueueUnbound,
}

/// What to do with the counts of a queue.
#[derive(Debug)]
pub(crate) enum AfterCount {
    /// Send `queue.declare-ok`. If the queue was deleted meanwhile, declare it again.
    Declared { name: String, declare: Box<queue::Declare> },
    /// Delete the queue, whatever it contains.
    Delete(Deletion),
}

fn shown(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

impl Channel {
    // Exchanges.

    pub(super) fn declare_exchange(&mut self, ctx: &mut Context, declare: &exchange::Declare) -> Result<(), Fault> {
        let name = exchange_name(declare.exchange.as_str())?;
        let (vhost, ok) = (ctx.access.vhost.clone(), TopologyOk::ExchangeDeclared.unless(declare.nowait));
        if declare.passive {
            ctx.broker().catalog().exchange(&vhost, &name)?;
            self.topology_ok(ctx, ok);
            return Ok(());
        }
        if declare.kind.is_empty() {
            return Err(Fault::command_invalid("invalid exchange type ''"));
        }
        let kind = ExchangeKind::parse(declare.kind.as_str())
            .ok_or_else(|| Refusal::UnknownExchangeType(declare.kind.as_str().to_owned()))?;
        let declare = DeclareExchange {
            vhost,
            name,
            kind,
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            internal: declare.internal,
            arguments: from_wire(&declare.arguments),
            owner: ctx.owner(),
            live: ctx.broker().live(),
        };
        let change = ctx.operate(|operations| operations.declare_exchange(declare))?;
        self.change(ctx, change, ok, AfterAgreement::Reply);
        Ok(())
    }

    pub(super) fn delete_exchange(&mut self, ctx: &mut Context, delete: &exchange::Delete) -> Result<(), Fault> {
        let name = exchange_name(delete.exchange.as_str())?;
        let change = ctx.operate(|operations| operations.delete_exchange(&name, delete.if_unused))?;
        self.change(ctx, change, TopologyOk::ExchangeDeleted.unless(delete.nowait), AfterAgreement::Removed);
        Ok(())
    }

    pub(super) fn bind_exchange(&mut self, ctx: &mut Context, bind: &exchange::Bind) -> Result<(), Fault> {
        let exchange::Bind { source, destination, routing_key, arguments, nowait, .. } = bind;
        let destination = DestinationName::Exchange(queue_name(destination.as_str()));
        let bind = binding(ctx, source, destination, routing_key.as_str(), arguments);
        self.bind(ctx, bind, TopologyOk::ExchangeBound.unless(*nowait))
    }

    pub(super) fn unbind_exchange(&mut self, ctx: &mut Context, unbind: &exchange::Unbind) -> Result<(), Fault> {
        let exchange::Unbind { source, destination, routing_key, arguments, nowait, .. } = unbind;
        let destination = DestinationName::Exchange(queue_name(destination.as_str()));
        let bind = binding(ctx, source, destination, routing_key.as_str(), arguments);
        self.unbind(ctx, bind, TopologyOk::ExchangeUnbound.unless(*nowait))
    }

    // Queues.

    pub(super) fn declare_queue(&mut self, ctx: &mut Context, declare: &queue::Declare) -> Result<(), Fault> {
        let asked = queue_name(declare.queue.as_str());
        if Address::is_reserved(&asked) {
            self.declare_address(ctx, asked, declare.nowait);
            return Ok(());
        }
        if declare.passive {
            let queue = self.accessible_queue(ctx, &asked, None)?;
            self.declared_before(ctx, queue, asked, Box::new(declare.clone()));
            return Ok(());
        }
        let server_named = asked.is_empty();
        let name = if server_named { unique_name("amq.gen") } else { asked };
        let command = DeclareQueue {
            vhost: ctx.access.vhost.clone(),
            name,
            server_named,
            durable: declare.durable,
            exclusive: declare.exclusive,
            auto_delete: declare.auto_delete,
            arguments: from_wire(&declare.arguments),
            owner: ctx.owner(),
            live: Vec::new(),
        };
        self.tell(ctx, |tally| tally.queues_declared += 1);
        let declare = Box::new(declare.clone());
        let (name, command) = match ctx.operate(|operations| operations.declare_queue(command))? {
            Present::Queue(queue, name) => {
                self.declared_before(ctx, queue, name, declare);
                return Ok(());
            }
            Present::No(command) => (command.name.clone(), *command),
        };
        ctx.owns_queues |= declare.exclusive;
        let then = AfterAgreement::QueueDeclared { name, declare };
        let command = DeclareQueue { live: ctx.broker().live(), ..command };
        self.agree(ctx, Command::DeclareQueue(command), then);
        Ok(())
    }

    /// Answers with the counts of a queue that existed before. A queue that is being deleted does
    /// not report them, and is declared again once it is gone.
    fn declared_before(&mut self, ctx: &mut Context, queue: QueueId, name: String, declare: Box<queue::Declare>) {
        self.last_queue.clone_from(&name);
        self.count(ctx, queue, AfterCount::Declared { name, declare });
    }

    pub(super) fn delete_queue(&mut self, ctx: &mut Context, delete: &queue::Delete) -> Result<(), Fault> {
        let name = queue_name(self.queue_name(&delete.queue)?);
        let found = self.accessible_queue(ctx, &name, Some(Verb::Configure));
        let queue = match found {
            Ok(queue) => queue,
            // As in RabbitMQ since 3.2, deleting what is not there succeeds.
            Err(fault) if fault.code == ReplyCode::NotFound => {
                ctx.reply(self.number, delete.nowait, &queue::DeleteOk { message_count: 0 });
                return Ok(());
            }
            Err(fault) => return Err(fault),
        };
        let queue::Delete { if_unused, if_empty, nowait, .. } = *delete;
        let mut deletion = Deletion { queue, name, if_unused, if_empty, nowait };
        let leads = {
            let catalog = ctx.broker().catalog();
            let Some(declared) = catalog.queue(queue) else { return Ok(()) };
            if declared.is_stream() {
                // As in RabbitMQ, the conditions do not apply to streams.
                (deletion.if_unused, deletion.if_empty) = (false, false);
            } else if !declared.is_classic() {
                let flags = [("if-unused", if_unused), ("if-empty", if_empty)];
                if let Some((flag, _)) = flags.into_iter().find(|(_, given)| *given) {
                    return Err(Fault::not_implemented(format_args!(
                        "cannot delete {}. queue.delete operations with {flag} flag set are not supported by quorum \
                         queues",
                        declared.resource()
                    )));
                }
            }
            declared.assignment.leader.is_some()
        };
        if deletion.if_unused || deletion.if_empty {
            self.close_queue(ctx, deletion);
        } else if nowait || !leads {
            self.delete(ctx, deletion, None, 0);
        } else {
            self.count(ctx, queue, AfterCount::Delete(deletion));
        }
        Ok(())
    }

    /// Asks the leader whether the conditions hold. If so, it closes the queue, so that they still
    /// hold when the queue is deleted.
    fn close_queue(&mut self, ctx: &mut Context, deletion: Deletion) {
        let (request, connection, channel) = (ctx.next_number(), ctx.connection, self.number);
        let Deletion { queue, if_unused, if_empty, .. } = deletion;
        self.waiting = Some(Waiting::Close { request, deletion });
        ctx.batch.push(queue, Local::Close { connection, channel, request, if_unused, if_empty });
    }

    pub(super) fn on_closed(&mut self, ctx: &mut Context, request: u64, closing: Closing) -> Result<(), Fault> {
        let deletion = match self.waiting.take() {
            Some(Waiting::Close { request: asked, deletion }) if asked == request => deletion,
            other => {
                self.waiting = other;
                return Ok(());
            }
        };
        let resource = ctx.access.queue(&deletion.name);
        match closing {
            Closing::InUse => return Err(Refusal::InUse(resource).into()),
            Closing::NotEmpty => return Err(Fault::precondition_failed(format_args!("{resource} not empty"))),
            Closing::Closed { at, messages } => self.delete(ctx, deletion, Some(at), messages),
        }
        Ok(())
    }

    fn delete(&mut self, ctx: &mut Context, deletion: Deletion, compared: Option<(Epoch, Version)>, messages: u64) {
        let queue = deletion.queue;
        let then = AfterAgreement::QueueDeleted { deletion, messages };
        self.agree(ctx, Command::DeleteQueue { queue, compared }, then);
    }

    pub(super) fn purge_queue(&mut self, ctx: &mut Context, purge: &queue::Purge) -> Result<(), Fault> {
        let name = self.queue_name(&purge.queue)?.to_owned();
        let queue = ctx.operate(|operations| operations.queue_to_take_from(&name, "queue.purge"))?;
        let request = ctx.next_number();
        self.waiting = Some(Waiting::Purge { request, nowait: purge.nowait, queue: name });
        ctx.batch.push(queue, Local::Purge { connection: ctx.connection, channel: self.number, request });
        Ok(())
    }

    pub(super) fn bind_queue(&mut self, ctx: &mut Context, bind: &queue::Bind) -> Result<(), Fault> {
        let queue::Bind { queue, exchange, routing_key, arguments, nowait, .. } = bind;
        let bind = self.queue_binding(ctx, queue, exchange, routing_key, arguments)?;
        self.bind(ctx, bind, TopologyOk::QueueBound.unless(*nowait))
    }

    pub(super) fn unbind_queue(&mut self, ctx: &mut Context, unbind: &queue::Unbind) -> Result<(), Fault> {
        let queue::Unbind { queue, exchange, routing_key, arguments, .. } = unbind;
        let bind = self.queue_binding(ctx, queue, exchange, routing_key, arguments)?;
        self.unbind(ctx, bind, Some(TopologyOk::QueueUnbound))
    }

    /// Without a queue name, the last declared queue is bound. If the routing key is empty as well,
    /// the queue's name is used.
    fn queue_binding(
        &self,
        ctx: &Context,
        queue: &ShortStr,
        exchange: &ShortStr,
        routing_key: &ShortStr,
        arguments: &FieldTable,
    ) -> Result<Bind, Fault> {
        let name = self.queue_name(queue)?.to_owned();
        let routing_key = match (queue.as_str(), routing_key.as_str()) {
            ("", "") => name.clone(),
            (_, key) => key.to_owned(),
        };
        Ok(binding(ctx, exchange, DestinationName::Queue(name), &routing_key, arguments))
    }

    // Shared by exchanges and queues.

    fn bind(&mut self, ctx: &mut Context, bind: Bind, ok: Option<TopologyOk>) -> Result<(), Fault> {
        let change = ctx.operate(|operations| operations.bind(bind))?;
        self.change(ctx, change, ok, AfterAgreement::Reply);
        Ok(())
    }

    fn unbind(&mut self, ctx: &mut Context, bind: Bind, ok: Option<TopologyOk>) -> Result<(), Fault> {
        let change = ctx.operate(|operations| operations.unbind(bind))?;
        self.change(ctx, change, ok, AfterAgreement::Removed);
        Ok(())
    }

    /// Answers at once if there is nothing to change, otherwise when the cluster has agreed.
    fn change(
        &mut self,
        ctx: &mut Context,
        change: Change,
        ok: Option<TopologyOk>,
        then: fn(Option<TopologyOk>) -> AfterAgreement,
    ) {
        match change {
            Some(command) => self.agree(ctx, command, then(ok)),
            None => self.topology_ok(ctx, ok),
        }
    }

    /// Finds a queue by name. The user needs this permission, and no other connection may own the queue.
    pub(super) fn accessible_queue(&self, ctx: &Context, name: &str, verb: Option<Verb>) -> Result<QueueId, Fault> {
        ctx.operate(|operations| operations.queue(name, verb))
    }

    fn agree(&mut self, ctx: &mut Context, command: Command, then: AfterAgreement) {
        let proposal = ctx.propose(self.number, command);
        self.waiting = Some(Waiting::Agreement { proposal, then });
    }

    pub(super) fn after_agreement(
        &mut self,
        ctx: &mut Context,
        then: AfterAgreement,
        result: Result<Outcome, ProposalError>,
    ) -> Result<(), Fault> {
        let outcome = match (result, &then) {
            (Ok(outcome), _) => outcome,
            // The queue's assignment in the catalog has changed since its leader agreed to the deletion, so ask again.
            (Err(ProposalError::Refused(Refusal::Stale(_))), AfterAgreement::QueueDeleted { deletion, .. }) => {
                self.close_queue(ctx, deletion.clone());
                return Ok(());
            }
            (Err(ProposalError::Refused(Refusal::NotFound(_))), AfterAgreement::Removed(_)) => Outcome::Done,
            (Err(ProposalError::Refused(refusal)), _) => return Err(refusal.into()),
            (Err(ProposalError::Unavailable(why)), _) => return Err(Fault::internal_error(why)),
        };
        match then {
            AfterAgreement::Reply(ok) | AfterAgreement::Removed(ok) => self.topology_ok(ctx, ok),
            AfterAgreement::AddressFound { name, nowait } => {
                self.declare_ok(ctx, nowait, &name, 0, 1);
                self.last_queue = name;
            }
            AfterAgreement::QueueDeleted { deletion, messages } => {
                self.tell(ctx, |tally| tally.queues_deleted += 1);
                ctx.reply(self.number, deletion.nowait, &queue::DeleteOk { message_count: shown(messages) });
                for consumer in std::mem::take(&mut self.cancelled) {
                    self.on_cancelled(ctx, consumer)?;
                }
            }
            AfterAgreement::QueueDeclared { name, declare } => match outcome {
                Outcome::Queue { queue, created: false } => self.declared_before(ctx, queue, name, declare),
                _ => {
                    self.tell(ctx, |tally| tally.queues_created += 1);
                    self.last_queue.clone_from(&name);
                    self.declare_ok(ctx, declare.nowait, &name, 0, 0);
                }
            },
        }
        Ok(())
    }

    fn declare_ok(&self, ctx: &mut Context, nowait: bool, name: &str, ready: u64, consumers: u32) {
        let queue = ShortStr::truncated(name);
        ctx.reply(
            self.number,
            nowait,
            &queue::DeclareOk { queue, message_count: shown(ready), consumer_count: consumers },
        );
    }

    fn count(&mut self, ctx: &mut Context, queue: QueueId, then: AfterCount) {
        let request = ctx.next_number();
        self.waiting = Some(Waiting::Count { request, then });
        ctx.batch.push(queue, Local::Count { connection: ctx.connection, channel: self.number, request });
    }

    pub(super) fn on_counted(
        &mut self,
        ctx: &mut Context,
        request: u64,
        ready: u64,
        consumers: u32,
    ) -> Result<(), Fault> {
        let then = match self.waiting.take() {
            Some(Waiting::Count { request: asked, then }) if asked == request => then,
            other => {
                self.waiting = other;
                return Ok(());
            }
        };
        match then {
            AfterCount::Declared { name, declare } => self.declare_ok(ctx, declare.nowait, &name, ready, consumers),
            AfterCount::Delete(deletion) => self.delete(ctx, deletion, None, ready),
        }
        Ok(())
    }

    pub(super) fn on_purged(&mut self, ctx: &mut Context, request: u64, messages: u64) -> Result<(), Fault> {
        match self.waiting.take() {
            Some(Waiting::Purge { request: asked, nowait, .. }) if asked == request => {
                ctx.reply(self.number, nowait, &queue::PurgeOk { message_count: shown(messages) });
            }
            other => self.waiting = other,
        }
        Ok(())
    }

    /// Whether the channel waits for the deletion of this consumer's queue. If so, the client first
    /// gets the answer to that, and then hears that its consumers are gone.
    pub(super) fn is_deleting_queue_of(&self, consumer: u64) -> bool {
        let Some(Waiting::Agreement { then: AfterAgreement::QueueDeleted { deletion, .. }, .. }) = &self.waiting else {
            return false;
        };
        self.consumers.get(&consumer).is_some_and(|consumer| consumer.queue() == deletion.queue)
    }

    /// Handles the answer that the queue no longer exists.
    pub(super) fn on_gone(&mut self, ctx: &mut Context, number: u64) -> Result<(), Fault> {
        let name = match &self.waiting {
            Some(Waiting::Get { get, queue, .. }) if *get == number => queue.clone(),
            Some(Waiting::Purge { request, queue, .. }) if *request == number => queue.clone(),
            Some(Waiting::Attach { consumer, .. }) if *consumer == number => {
                self.forget(ctx, number).map(|consumer| consumer.queue_name).unwrap_or_default()
            }
            Some(Waiting::Count { request, then: AfterCount::Declared { name, declare } }) if *request == number => {
                if !declare.passive {
                    let declare = declare.clone();
                    self.waiting = None;
                    return self.declare_queue(ctx, &declare);
                }
                name.clone()
            }
            Some(
                Waiting::Count { request, then: AfterCount::Delete(deletion) } | Waiting::Close { request, deletion },
            ) if *request == number => {
                let nowait = deletion.nowait;
                self.waiting = None;
                ctx.reply(self.number, nowait, &queue::DeleteOk { message_count: 0 });
                return Ok(());
            }
            _ => return Ok(()),
        };
        self.waiting = None;
        Err(Refusal::NotFound(ctx.access.queue(&name)).into())
    }

    fn topology_ok(&self, ctx: &mut Context, ok: Option<TopologyOk>) {
        let number = self.number;
        match ok {
            None => {}
            Some(TopologyOk::ExchangeDeclared) => ctx.reply(number, false, &exchange::DeclareOk),
            Some(TopologyOk::ExchangeDeleted) => ctx.reply(number, false, &exchange::DeleteOk),
            Some(TopologyOk::ExchangeBound) => ctx.reply(number, false, &exchange::BindOk),
            Some(TopologyOk::ExchangeUnbound) => ctx.reply(number, false, &exchange::UnbindOk),
            Some(TopologyOk::QueueBound) => ctx.reply(number, false, &queue::BindOk),
            Some(TopologyOk::QueueUnbound) => ctx.reply(number, false, &queue::UnbindOk),
        }
    }
}

/// Converts a binding for the catalog.
fn binding(
    ctx: &Context,
    source: &ShortStr,
    destination: DestinationName,
    routing_key: &str,
    arguments: &FieldTable,
) -> Bind {
    Bind {
        vhost: ctx.access.vhost.clone(),
        exchange: queue_name(source.as_str()),
        destination,
        routing_key: routing_key.to_owned(),
        arguments: from_wire(arguments),
        owner: ctx.owner(),
    }
}

impl TopologyOk {
    fn unless(self, nowait: bool) -> Option<Self> {
        (!nowait).then_some(self)
    }
}
