//! Creates, deletes and describes streams and super streams.

use std::collections::BTreeMap;

use tracing::info;
use warren_broker::operations::{NewPartition, OperationError, Operations, TopicError};
use warren_catalog::{Arguments, Command, Outcome, Value};
use warren_stream::{Broker, Code, Properties, StreamMetadata};
use warren_types::{NodeId, Process};

use super::{Reply, Session};
use crate::fault;

/// The arguments of `Create` that are numbers, and those that are strings. Each is the queue argument with the prefix `x-`.
/// As in RabbitMQ, other arguments are ignored.
const NUMBERS: [&str; 4] =
    ["max-length-bytes", "stream-max-segment-size-bytes", "initial-cluster-size", "stream-filter-size-bytes"];
const STRINGS: [&str; 2] = ["max-age", "queue-leader-locator"];

/// The queue arguments of a new stream. The catalog validates them, so an invalid number is passed on as a string.
fn queue_arguments(properties: &Properties) -> Arguments {
    let known = properties.iter().filter(|(key, _)| NUMBERS.contains(&key.as_str()) || STRINGS.contains(&key.as_str()));
    let argument = |(key, value): &(String, String)| {
        let number = value.parse().ok().filter(|_| NUMBERS.contains(&key.as_str()));
        (format!("x-{key}"), number.map_or_else(|| Value::text(value), Value::I64))
    };
    known.map(argument).chain([("x-queue-type".to_owned(), Value::text("stream"))]).collect()
}

fn conflict(text: String) -> TopicError {
    OperationError::PreconditionFailed(text).into()
}

impl Session {
    /// Runs a lookup, which needs no permission.
    pub(super) fn look_up<T>(&self, lookup: impl FnOnce(Operations<'_>) -> Option<T>) -> Option<T> {
        self.connection.context.operate(|operations| Ok(lookup(operations))).ok()?
    }

    /// Proposes the command that `operation` returns. The protocol has no text for errors, so the reason is logged.
    pub(super) fn change(
        &mut self,
        reply: Reply,
        operation: impl Fn(Operations<'_>, &[Process]) -> Result<Command, TopicError> + Send + Sync + 'static,
    ) {
        let changed = self.connection.context.change_catalog(operation);
        self.wait(changed, move |session, changed| {
            let (code, reason) = match changed {
                Ok(Ok(Outcome::Queue { created: false, .. })) => (Code::StreamAlreadyExists, None),
                Ok(Ok(_)) => (Code::Ok, None),
                Ok(Err(error)) => (fault::of_proposal(&error), Some(error.to_string())),
                Err(error) => (fault::of_topic(&error), Some(error.to_string())),
            };
            if let Some(reason) = reason.filter(|_| code != Code::StreamAlreadyExists)
                && session.connection.context.may_log()
            {
                info!(request = ?reply.key, reason, "rejected a request");
            }
            session.respond(reply, code);
        });
    }

    pub(super) fn create(&mut self, reply: Reply, name: String, properties: &Properties) {
        let arguments = queue_arguments(properties);
        self.change(reply, move |operations, live| {
            let is_equivalent = || {
                let same = |((key, value), (other_key, other)): ((&String, &Value), (&String, &Value))| {
                    key == other_key && value.same_as(other)
                };
                operations.stream(&name).is_some_and(|stream| {
                    stream.arguments.len() == arguments.len() && stream.arguments.iter().zip(&arguments).all(same)
                })
            };
            match operations.create_stream(&name, &arguments, live) {
                Err(TopicError::Exists(queue)) if !is_equivalent() => {
                    Err(conflict(format!("{queue} exists with other arguments")))
                }
                other => other,
            }
        });
    }

    pub(super) fn create_super_stream(
        &mut self,
        reply: Reply,
        name: String,
        streams: Vec<String>,
        binding_keys: Vec<String>,
        properties: &Properties,
    ) {
        if streams.len() != binding_keys.len() {
            return self.respond(reply, Code::PreconditionFailed);
        }
        let partition = |(stream, binding_key)| NewPartition { stream, binding_key };
        let partitions: Vec<_> = streams.into_iter().zip(binding_keys).map(partition).collect();
        let arguments = queue_arguments(properties);
        self.change(reply, move |operations, live| {
            operations.create_super_stream(&name, &partitions, &arguments, live)
        });
    }

    /// Names each stream's leader and its other in-sync replicas. If the leader has no listener, this node stands in.
    pub(super) fn metadata(&mut self, reply: Reply, names: &[String]) {
        let broker = self.connection.context.broker();
        let advertised = &self.server.settings.advertised;
        let client = self.connection.context.info();
        let here = broker.process().node;
        let endpoints = advertised.endpoints_for(client, broker);
        let host = advertised.host_for(client);
        let others = endpoints.iter().filter(|endpoint| endpoint.node != here);
        let others = others.map(|endpoint| (endpoint.node, Broker { host: &endpoint.host, port: endpoint.port }));
        let own = Broker { host: &host, port: advertised.port };
        let (nodes, brokers): (Vec<NodeId>, Vec<_>) = [(here, own)].into_iter().chain(others).unzip();
        let references: BTreeMap<NodeId, u16> = nodes.into_iter().zip(0..).collect();
        let describe = |name| {
            let stream = self.look_up(|operations| operations.stream(name));
            let leader = stream.as_ref().and_then(|stream| stream.leader());
            let leader = leader.map(|node| references.get(&node).copied().unwrap_or(0));
            let in_sync =
                stream.iter().flat_map(|stream| stream.in_sync()).filter_map(|node| references.get(&node).copied());
            let replicas = in_sync.filter(|replica| leader.is_some_and(|leader| leader != *replica)).collect();
            let code = match (&stream, leader) {
                (None, _) => self.verified(Code::StreamDoesNotExist),
                (Some(_), None) => Code::StreamNotAvailable,
                (Some(_), Some(_)) => Code::Ok,
            };
            StreamMetadata { name, code, leader, replicas }
        };
        let streams: Vec<_> = names.iter().map(String::as_str).map(describe).collect();
        self.wire.out.metadata(reply.correlation, &brokers, &streams);
    }

    pub(super) fn partitions(&mut self, reply: Reply, name: &str) {
        match self.look_up(|operations| operations.super_stream(name)) {
            Some(topic) => {
                self.wire.out.names(reply.key, reply.correlation, topic.partitions.iter().map(|it| &*it.stream))
            }
            None => self.respond(reply, Code::StreamDoesNotExist),
        }
    }

    /// Names the streams that an exchange routes a key to.
    pub(super) fn route(&mut self, reply: Reply, exchange: &str, routing_key: &str) {
        let broker = self.connection.context.broker();
        let vhost = &self.connection.context.info().vhost;
        let Some(queues) = broker.routing().route(vhost, exchange, &[routing_key], None) else {
            return self.respond(reply, Code::StreamDoesNotExist);
        };
        let catalog = broker.catalog();
        let streams = queues.into_iter().filter_map(|id| catalog.queue(id));
        let visible = streams.filter(|queue| queue.is_stream() && !queue.is_history());
        self.wire.out.names(reply.key, reply.correlation, visible.map(|queue| &*queue.name));
    }
}
