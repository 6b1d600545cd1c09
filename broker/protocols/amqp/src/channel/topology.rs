//! Maps the methods of the classes `exchange` and `queue` to operations of the client layer.

use warren_amqp::{FieldTable, Method, ShortStr, exchange, queue};
use warren_broker::catalog::arguments::from_wire;
use warren_broker::operations::{Change, OperationError, Operations, exchange_name, queue_name};
use warren_catalog::{Bind, DeclareExchange, DestinationName, ExchangeKind, Refusal, Verb};
use warren_client_layer::channel::{Declare, Delete};

use super::Call;
use crate::fault::Fault;

impl Call<'_> {
    pub(super) fn declare_exchange(&mut self, declare: &exchange::Declare) -> Result<(), Fault> {
        let vhost = self.ctx.info().vhost.clone();
        let name = exchange_name(declare.exchange.as_str())?;
        if declare.passive {
            return self.change(declare.nowait, exchange::DeclareOk, |operations| {
                operations.check_passive(&operations.access.exchange(&name))?;
                operations.catalog.exchange(&vhost, &name)?;
                Ok(None)
            });
        }
        if declare.kind.is_empty() {
            return Err(Fault::command_invalid("invalid exchange type ''"));
        }
        let kind = ExchangeKind::parse(declare.kind.as_str())
            .ok_or_else(|| Refusal::UnknownExchangeType(declare.kind.as_str().to_owned()))?;
        let command = DeclareExchange {
            vhost,
            name,
            kind,
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            internal: declare.internal,
            arguments: from_wire(&declare.arguments),
            owner: self.ctx.owner(),
            live: self.ctx.broker().live(),
        };
        self.change(declare.nowait, exchange::DeclareOk, |operations| operations.declare_exchange(command))
    }

    pub(super) fn delete_exchange(&mut self, delete: &exchange::Delete) -> Result<(), Fault> {
        let name = exchange_name(delete.exchange.as_str())?;
        self.change(delete.nowait, exchange::DeleteOk, |operations| operations.delete_exchange(&name, delete.if_unused))
    }

    pub(super) fn bind_exchange(&mut self, bind: &exchange::Bind) -> Result<(), Fault> {
        let destination = DestinationName::Exchange(queue_name(bind.destination.as_str()));
        let binding = self.binding(&bind.source, destination, bind.routing_key.as_str(), &bind.arguments);
        self.change(bind.nowait, exchange::BindOk, |operations| operations.bind(binding))
    }

    pub(super) fn unbind_exchange(&mut self, unbind: &exchange::Unbind) -> Result<(), Fault> {
        let destination = DestinationName::Exchange(queue_name(unbind.destination.as_str()));
        let binding = self.binding(&unbind.source, destination, unbind.routing_key.as_str(), &unbind.arguments);
        self.change(unbind.nowait, exchange::UnbindOk, |operations| operations.unbind(binding))
    }

    pub(super) fn declare_queue(&mut self, declare: &queue::Declare) -> Result<(), Fault> {
        let queue::Declare { passive, durable, exclusive, auto_delete, nowait, .. } = *declare;
        let name = queue_name(declare.queue.as_str());
        let arguments = from_wire(&declare.arguments);
        self.sink.replies.nowait = nowait;
        Ok(self.inner.declare_queue(self.ctx, Declare { name, passive, durable, exclusive, auto_delete, arguments })?)
    }

    pub(super) fn delete_queue(&mut self, delete: &queue::Delete) -> Result<(), Fault> {
        let queue::Delete { if_unused, if_empty, nowait, .. } = *delete;
        let name = queue_name(self.sink.replies.queue_name(&delete.queue)?);
        let mut request = Delete { name, if_unused, if_empty, count_messages: !nowait };
        if if_unused || if_empty {
            self.ctx.operate(|operations| restrict_conditions(operations, &mut request))?;
        }
        self.sink.replies.nowait = nowait;
        Ok(self.inner.delete_queue(self.ctx, &mut self.sink, request)?)
    }

    pub(super) fn bind_queue(&mut self, bind: &queue::Bind) -> Result<(), Fault> {
        let binding = self.queue_binding(&bind.queue, &bind.exchange, &bind.routing_key, &bind.arguments)?;
        self.change(bind.nowait, queue::BindOk, |operations| operations.bind(binding))
    }

    pub(super) fn unbind_queue(&mut self, unbind: &queue::Unbind) -> Result<(), Fault> {
        let binding = self.queue_binding(&unbind.queue, &unbind.exchange, &unbind.routing_key, &unbind.arguments)?;
        self.change(false, queue::UnbindOk, |operations| operations.unbind(binding))
    }

    /// If both the queue name and the routing key are empty, the key is the name of the last declared queue.
    fn queue_binding(
        &self,
        queue: &ShortStr,
        exchange: &ShortStr,
        routing_key: &ShortStr,
        arguments: &FieldTable,
    ) -> Result<Bind, Fault> {
        let name = self.sink.replies.queue_name(queue)?;
        let routing_key = if queue.is_empty() && routing_key.is_empty() { name } else { routing_key.as_str() };
        Ok(self.binding(exchange, DestinationName::Queue(name.to_owned()), routing_key, arguments))
    }

    fn binding(
        &self,
        source: &ShortStr,
        destination: DestinationName,
        routing_key: &str,
        arguments: &FieldTable,
    ) -> Bind {
        Bind {
            vhost: self.ctx.info().vhost.clone(),
            exchange: queue_name(source.as_str()),
            destination,
            routing_key: routing_key.to_owned(),
            arguments: from_wire(arguments),
            owner: self.ctx.owner(),
        }
    }

    fn change(
        &mut self,
        nowait: bool,
        ok: impl Into<Method>,
        operation: impl FnOnce(Operations<'_>) -> Result<Change, OperationError>,
    ) -> Result<(), Fault> {
        Ok(self.inner.change_topology(self.ctx, self.sink.when_done(nowait, ok), operation)?)
    }
}

/// As in RabbitMQ, streams ignore the conditions of `queue.delete`, and quorum queues reject them.
fn restrict_conditions(operations: Operations<'_>, delete: &mut Delete) -> Result<(), OperationError> {
    // The deletion itself handles a queue that is missing or inaccessible.
    let found = operations.queue(&delete.name, Some(Verb::Configure)).ok();
    let Some(queue) = found.and_then(|queue| operations.catalog.queue(queue)) else { return Ok(()) };
    if queue.is_stream() {
        delete.if_unused = false;
        delete.if_empty = false;
    } else if !queue.is_classic() {
        let flag = if delete.if_unused { "if-unused" } else { "if-empty" };
        return Err(OperationError::NotSupported(format!(
            "cannot delete {}. queue.delete operations with {flag} flag set are not supported by quorum queues",
            queue.resource()
        )));
    }
    Ok(())
}
