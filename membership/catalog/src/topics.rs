//! Topics: streams and super streams.
//!
//! A stream is a topic of one partition. A super stream is a topic of several, in RabbitMQ's layout: a direct exchange
//! whose bindings to streams have the argument [`PARTITION_ORDER`]. A partition's number is its rank among these
//! bindings and the exchange's [`MISSING_PARTITIONS`]. The catalog stores nothing else about a topic, so definitions
//! carry all of it.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_types::{NodeId, QueueId};

use super::command::{Bind, DeclareExchange, DeclareQueue, DestinationName};
use super::kinds::ExchangeKind;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::{Refusal, Resource};
use super::streams;
use super::topology::{Binding, Destination, Exchange};
use super::value::{Arguments, Value};
use super::{Capability, State};

/// The binding argument that orders the partitions of a super stream.
pub const PARTITION_ORDER: &str = "x-stream-partition-order";

/// The exchange argument that lists the [`PARTITION_ORDER`] of each partition that has lost its stream or its binding.
/// Keys and clients depend on the numbers of the others, and on the total. The catalog maintains the argument.
pub const MISSING_PARTITIONS: &str = "x-missing-partitions";

/// The most missing partitions of one super stream. It bounds the state that binding and unbinding can leave behind.
const MAX_MISSING: usize = 1000;

/// The exchange argument with which RabbitMQ marks a super stream. It is informational.
const SUPER_STREAM: &str = "x-super-stream";

/// Changes a super stream in one step, so that no client sees only some of its partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuperStreamCommand {
    /// Creates streams and appends them to a topic's partitions. A plain stream becomes partition 0 of a new super
    /// stream, with the binding key `0`.
    AddPartitions {
        /// The topic's name.
        name: String,
        /// The number of partitions that the topic must have now; 0 creates the topic.
        existing: u32,
        /// The new streams with their binding keys. There is at least one.
        partitions: Vec<(DeclareQueue, String)>,
    },
    /// Deletes the exchange and its partitions.
    Delete {
        /// The virtual host.
        vhost: String,
        /// The super stream's name.
        name: String,
        /// The partitions, which the proposer has checked its permissions for.
        partitions: Vec<QueueId>,
    },
    /// Replaces the arguments of streams, for example to change their retention.
    SetArguments {
        /// The virtual host.
        vhost: String,
        /// The names of the streams, each with its new arguments.
        streams: Vec<(String, Arguments)>,
    },
    /// Creates a stream on the nodes that a client has assigned. This command and those below exist since version 9.
    DeclareAssigned {
        /// The stream.
        declare: DeclareQueue,
        /// Its nodes, preferred leader first.
        replicas: Vec<NodeId>,
    },
    /// Like [`Self::AddPartitions`], on the nodes that a client has assigned.
    AddAssigned {
        /// The topic's name.
        name: String,
        /// The number of partitions that the topic must have now.
        existing: u32,
        /// The new streams with their binding keys.
        partitions: Vec<(DeclareQueue, String)>,
        /// The nodes of each new stream, preferred leader first.
        replicas: Vec<Vec<NodeId>>,
    },
    /// Moves a stream or quorum queue to other nodes, or to more or fewer. It replaces a reassignment in progress.
    Reassign {
        /// The stream.
        stream: QueueId,
        /// Its nodes, preferred leader first.
        replicas: Vec<NodeId>,
    },
    /// Returns a stream to the nodes that it had before its reassignment. Refused as stale if none is in progress.
    CancelReassignment(QueueId),
    /// Replaces or removes the [`MISSING_PARTITIONS`] of an exchange, as a standby site does to follow the active one.
    SetMissing {
        /// The virtual host.
        vhost: String,
        /// The exchange's name.
        name: String,
        /// The argument's value.
        missing: Option<Value>,
    },
    /// Sets or clears the [assigned number of replicas](Queue::assigned_size) of a quorum queue, for an import or a
    /// standby site. Their nodes differ from the source's, so the catalog chooses them.
    Resize {
        /// The virtual host.
        vhost: String,
        /// The queue's name.
        name: String,
        /// The number of replicas; `None` for that of a new queue with the same arguments.
        replicas: Option<NonZeroU32>,
    },
}

/// The position of a binding's stream in its super stream. The management page of RabbitMQ sets it as a string.
pub(super) fn order(binding: &Binding) -> Option<i64> {
    let value = binding.arguments.get(PARTITION_ORDER)?;
    value.as_integer().or_else(|| value.as_str()?.parse().ok())
}

/// The orders of a super stream's missing partitions.
fn missing(exchange: &Exchange) -> BTreeSet<i64> {
    let Some(Value::Array(orders)) = exchange.arguments.get(MISSING_PARTITIONS) else { return BTreeSet::new() };
    orders.iter().take(MAX_MISSING).filter_map(Value::as_integer).collect()
}

impl State {
    /// The existing partitions of a super stream in order; empty if there is no super stream of this name.
    #[must_use]
    pub fn super_stream(&self, vhost: &str, name: &str) -> Vec<(QueueId, &Queue)> {
        self.sorted_bindings(vhost, name).into_iter().map(|(_, id, queue)| (id, queue)).collect()
    }

    /// The first binding of each stream, by ascending order.
    fn sorted_bindings(&self, vhost: &str, name: &str) -> Vec<(i64, QueueId, &Queue)> {
        let mut partitions: Vec<_> = self.ordered_bindings(vhost, name).collect();
        partitions.sort_by_key(|(order, id, _)| (*order, *id));
        let mut seen = BTreeSet::new();
        partitions.retain(|(_, id, _)| seen.insert(*id));
        partitions
    }

    fn missing_orders(&self, vhost: &str, name: &str) -> BTreeSet<i64> {
        self.exchange(vhost, name)
            .ok()
            .filter(|_| self.supports(Capability::MissingPartitions))
            .map(missing)
            .unwrap_or_default()
    }

    /// Updates the missing partitions of a direct exchange, after a binding to a stream was added or removed.
    pub(super) fn note_partition(&mut self, vhost: &str, name: &str, binding: &Binding, is_bound: bool) {
        let Some(order) = order(binding).filter(|_| self.supports(Capability::MissingPartitions)) else { return };
        let mut orders = self.missing_orders(vhost, name);
        // A binding can be replaced by adding the new one first.
        let is_replaced =
            |(other, id, _): (i64, QueueId, &Queue)| other == order || binding.destination == Destination::Queue(id);
        let has_changed = if is_bound {
            orders.remove(&order)
        } else {
            orders.len() < MAX_MISSING && !self.ordered_bindings(vhost, name).any(is_replaced) && orders.insert(order)
        };
        if has_changed {
            let value = (!orders.is_empty()).then(|| Value::Array(orders.into_iter().map(Value::I64).collect()));
            self.set_missing(vhost, name, value);
        }
    }

    fn set_missing(&mut self, vhost: &str, name: &str, missing: Option<Value>) {
        let exchange = self.vhosts.get_mut(vhost).and_then(|vhost| vhost.exchanges.get_mut(name));
        let Some(exchange) = exchange.filter(|exchange| exchange.kind == ExchangeKind::Direct) else { return };
        match missing {
            Some(missing) => exchange.arguments.insert(MISSING_PARTITIONS.to_owned(), missing),
            None => exchange.arguments.remove(MISSING_PARTITIONS),
        };
    }

    pub(super) fn ordered_bindings(&self, vhost: &str, name: &str) -> impl Iterator<Item = (i64, QueueId, &Queue)> {
        let exchange = self.exchange(vhost, name).ok().filter(|exchange| exchange.kind == ExchangeKind::Direct);
        exchange.into_iter().flat_map(|exchange| &exchange.bindings).filter_map(|binding| self.ordered(binding))
    }

    fn ordered(&self, binding: &Binding) -> Option<(i64, QueueId, &Queue)> {
        let Destination::Queue(id) = binding.destination else { return None };
        Some((order(binding)?, id, self.queue(id).filter(|queue| queue.is_stream())?))
    }

    /// The stream that this binding makes a partition of the exchange's super stream, if it does.
    #[must_use]
    pub fn partition_bound_by(&self, vhost: &str, exchange: &str, binding: &Binding) -> Option<&Queue> {
        self.exchange(vhost, exchange).ok().filter(|exchange| exchange.kind == ExchangeKind::Direct)?;
        self.ordered(binding).map(|(_, _, queue)| queue)
    }

    /// The name of the super stream that this stream is a partition of. If there are several, the first by name.
    #[must_use]
    pub fn super_stream_of(&self, id: QueueId) -> Option<&str> {
        let queue = self.queue(id).filter(|queue| queue.is_stream())?;
        let first =
            Binding { destination: Destination::Queue(id), routing_key: String::new(), arguments: Arguments::new() };
        let has_partition = |name: &&String| {
            self.exchange(&queue.vhost, name).is_ok_and(|exchange| {
                let mut own = exchange.bindings.range(&first..).take_while(|it| it.destination == first.destination);
                exchange.kind == ExchangeKind::Direct && own.any(|binding| order(binding).is_some())
            })
        };
        queue.bound_to.iter().find(has_partition).map(String::as_str)
    }

    /// The partitions of a topic by number, with `None` for a missing one; empty if no partition exists. A super stream
    /// hides a stream of the same name, and its partitions are not topics themselves.
    #[must_use]
    pub fn topic(&self, vhost: &str, name: &str) -> Vec<Option<(QueueId, &Queue)>> {
        let bound = self.sorted_bindings(vhost, name);
        if bound.is_empty() {
            let stream = self.queue_named(vhost, name).ok();
            let is_topic = |(id, queue): &(QueueId, &Queue)| queue.is_stream() && self.super_stream_of(*id).is_none();
            return stream.filter(is_topic).into_iter().map(Some).collect();
        }
        let mut missing = self.missing_orders(vhost, name).into_iter().peekable();
        let mut partitions = Vec::new();
        for (order, id, queue) in bound {
            while let Some(earlier) = missing.next_if(|missing| *missing <= order) {
                partitions.extend((earlier < order).then_some(None));
            }
            partitions.push(Some((id, queue)));
        }
        partitions.extend(missing.map(|_| None));
        partitions
    }

    /// The existing partitions of a [topic](Self::topic), each with its number.
    pub fn numbered_partitions<'a>(
        &'a self,
        vhost: &str,
        name: &str,
    ) -> impl Iterator<Item = (usize, QueueId, &'a Queue)> + use<'a> {
        let partitions = self.topic(vhost, name).into_iter().enumerate();
        partitions.filter_map(|(number, partition)| partition.map(|(id, queue)| (number, id, queue)))
    }

    /// If a name belongs both to a super stream and to a partition of another one: the name of that other super stream,
    /// and the name of the first partition of its own.
    #[must_use]
    pub fn shared_name(&self, vhost: &str, name: &str) -> Option<(&str, &str)> {
        let contents = self.vhosts.get(vhost).filter(|contents| contents.exchanges.contains_key(name))?;
        let other = self.super_stream_of(*contents.queues.get(name)?).filter(|other| *other != name)?;
        let (_, _, first) = self.ordered_bindings(vhost, name).min_by_key(|(order, id, _)| (*order, *id))?;
        Some((other, &first.name))
    }

    /// The names of a virtual host's topics.
    #[must_use]
    pub fn topic_names(&self, vhost: &str) -> BTreeSet<&str> {
        let queues = self.vhost(vhost).into_iter().flat_map(|vhost| &vhost.queues);
        let streams = queues.filter(|(_, id)| self.queue(**id).is_some_and(Queue::is_stream));
        streams.map(|(name, id)| self.super_stream_of(*id).unwrap_or(name)).collect()
    }

    pub(super) fn change_super_stream(
        &mut self,
        command: &SuperStreamCommand,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        match command {
            SuperStreamCommand::AddPartitions { name, existing, partitions } => {
                self.add_streams(name, *existing as usize, partitions, &[], changes)?;
            }
            SuperStreamCommand::DeclareAssigned { declare, replicas } => {
                return self.declare_assigned(declare, replicas, changes);
            }
            SuperStreamCommand::AddAssigned { name, existing, partitions, replicas } => {
                self.add_streams(name, *existing as usize, partitions, replicas, changes)?;
            }
            SuperStreamCommand::Reassign { stream, replicas } => self.reassign(*stream, replicas, changes)?,
            SuperStreamCommand::CancelReassignment(stream) => self.cancel_reassignment(*stream, changes)?,
            SuperStreamCommand::SetMissing { vhost, name, missing } => self.set_missing(vhost, name, missing.clone()),
            SuperStreamCommand::Resize { vhost, name, replicas } => self.resize(vhost, name, *replicas, changes)?,
            SuperStreamCommand::Delete { vhost, name, partitions } => {
                let current: Vec<_> = self.super_stream(vhost, name).into_iter().map(|(id, _)| id).collect();
                // Before version 9, a proposal is applied again if its first answer is late.
                if current.is_empty() {
                    return Ok(Outcome::Done);
                }
                if current != *partitions {
                    return Err(Refusal::Stale(format!("the partitions of super stream '{name}' have changed")));
                }
                self.delete_exchange(vhost, name, false, changes)?;
                current.into_iter().for_each(|id| self.remove_queue(id, changes));
            }
            SuperStreamCommand::SetArguments { vhost, streams } => self.set_arguments(vhost, streams, changes)?,
        }
        Ok(Outcome::Done)
    }

    /// Changes all of these streams or none.
    fn set_arguments(
        &mut self,
        vhost: &str,
        changed: &[(String, Arguments)],
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        let check = |(name, arguments): &(String, Arguments)| {
            let (id, queue) = self.queue_named(vhost, name)?;
            if !queue.is_stream() || !streams::is_stream(arguments) {
                return Err(Refusal::Argument(format!("{} is not a stream", queue.resource())));
            }
            streams::check_arguments(&queue.resource(), arguments)?;
            Ok((id, Arc::new(arguments.clone()), self.plan_with(queue, arguments)))
        };
        for (id, arguments, plan) in changed.iter().map(check).collect::<Result<Vec<_>, _>>()? {
            self.amend(id, changes, |queue, _| queue.arguments = arguments);
            self.set_plan(id, plan, changes);
        }
        Ok(())
    }

    fn add_streams(
        &mut self,
        name: &str,
        existing: usize,
        partitions: &[(DeclareQueue, String)],
        replicas: &[Vec<NodeId>],
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        let Some((DeclareQueue { vhost, owner, .. }, _)) = partitions.first() else {
            return Err(Refusal::Argument("a super stream needs at least one partition".to_owned()));
        };
        if self.topic(vhost, name).len() != existing {
            return Err(Refusal::Stale(format!("the partitions of topic '{name}' have changed")));
        }
        let last = self.ordered_bindings(vhost, name).map(|(order, ..)| order).max();
        let exchange = DeclareExchange {
            vhost: vhost.clone(),
            name: name.to_owned(),
            kind: ExchangeKind::Direct,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: [(SUPER_STREAM.to_owned(), Value::Bool(true))].into(),
            owner: *owner,
            live: Vec::new(),
        };
        if last.is_none() && self.check_declare_exchange(&exchange)? {
            return Err(Refusal::InUse(Resource::exchange(vhost, name)));
        }
        self.create_streams(partitions.iter().map(|(declare, _)| declare), replicas, changes)?;
        // The checks above cover all refusals of the remaining steps.
        if last.is_none() {
            self.declare_exchange(&exchange, changes)?;
        }
        let adopted = (last.is_none() && existing == 1).then_some((name, "0"));
        let added = partitions.iter().map(|(declare, key)| (declare.name.as_str(), key.as_str()));
        let mut order = last.max(self.missing_orders(vhost, name).last().copied()).unwrap_or(-1);
        for (stream, key) in adopted.into_iter().chain(added) {
            order = order.saturating_add(1);
            let bind = Bind {
                vhost: vhost.clone(),
                exchange: name.to_owned(),
                destination: DestinationName::Queue(stream.to_owned()),
                routing_key: key.to_owned(),
                arguments: [(PARTITION_ORDER.to_owned(), Value::I64(order))].into(),
                owner: *owner,
            };
            self.bind(&bind, changes)?;
        }
        Ok(())
    }

    /// Creates all of these streams or none. `replicas` has the nodes of each, or is empty.
    fn create_streams<'a>(
        &mut self,
        streams: impl Iterator<Item = &'a DeclareQueue>,
        replicas: &[Vec<NodeId>],
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        let last_queue = self.last_queue;
        let reported = changes.len();
        let mut created = Vec::new();
        for (nth, declare) in streams.enumerate() {
            let outcome = match replicas.get(nth) {
                Some(replicas) => self.declare_assigned(declare, replicas, changes),
                None => self.declare_queue(declare, changes),
            };
            let refusal = match outcome {
                Ok(Outcome::Queue { queue, created: true }) => {
                    created.push(queue);
                    continue;
                }
                Ok(_) => Refusal::InUse(Resource::queue(&declare.vhost, &declare.name)),
                Err(refusal) => refusal,
            };
            created.into_iter().for_each(|id| self.remove_queue(id, changes));
            self.last_queue = last_queue;
            changes.truncate(reported);
            return Err(refusal);
        }
        Ok(())
    }
}
