//! Looks up, creates, grows and deletes topics: streams and super streams. See [`warren_catalog::topics`].
//!
//! A lookup needs no permission. A change returns one command for the catalog.

use std::sync::Arc;

use warren_catalog::topics::SuperStreamCommand;
use warren_catalog::{Arguments, Binding, Command, DeclareQueue, Queue, Resource, Value, Verb};
use warren_types::{Assignment, NodeId, Process, QueueId};

use super::{OperationError, Operations};

/// The maximum number of partitions of a topic.
pub const MAX_TOPIC_PARTITIONS: usize = 1000;
/// The maximum length of a name or a binding key in bytes, which AMQP 0-9-1 imposes.
const MAX_NAME: usize = 255;

/// A snapshot of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The name of the stream or super stream.
    pub name: String,
    /// Unique in the cluster and never 0. It survives growth, and changes if the first partition is deleted or created
    /// again.
    pub id: u64,
    /// The existing partitions in order. There is at least one. Use [`Self::partition`] to find one by its number.
    pub partitions: Vec<Partition>,
    /// The numbers of the missing partitions, ascending.
    missing: Vec<usize>,
}

impl Topic {
    /// The number of partitions, including the missing ones.
    #[must_use]
    pub const fn partition_count(&self) -> usize {
        self.partitions.len() + self.missing.len()
    }

    /// The partition with this number; `None` if it is missing or beyond the last.
    #[must_use]
    pub fn partition(&self, number: usize) -> Option<&Partition> {
        self.partitions.get(number - self.missing.binary_search(&number).err()?)
    }
}

/// A snapshot of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The stream's name.
    pub stream: String,
    /// The arguments that it was declared with.
    pub arguments: Arc<Arguments>,
    assignment: Arc<Assignment>,
}

impl Partition {
    fn of(queue: &Queue) -> Self {
        let arguments = Arc::clone(&queue.arguments);
        let assignment = Arc::clone(&queue.assignment);
        Self { stream: queue.name.clone(), arguments, assignment }
    }

    /// The leader's node; `None` while the stream is down.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.assignment.leader.map(|leader| leader.node)
    }

    /// The leader epoch. It starts at 1 and never decreases.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.assignment.epoch.0
    }

    /// The nodes with a replica, including the leader's.
    #[must_use]
    pub fn replicas(&self) -> &[NodeId] {
        &self.assignment.replicas
    }

    /// The nodes whose replicas are not in sync, but have all committed messages and may therefore lead.
    pub fn eligible(&self) -> impl Iterator<Item = NodeId> {
        self.assignment.eligible.iter().map(|member| member.node)
    }

    /// The nodes whose replicas are in sync.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeId> {
        self.assignment.isr.iter().map(|member| member.node)
    }
}

/// A partition of a new super stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPartition {
    /// The stream's name.
    pub stream: String,
    /// The routing key that leads to the stream.
    pub binding_key: String,
}

impl NewPartition {
    /// The partition `TOPIC-KEY`, as RabbitMQ names it.
    #[must_use]
    pub fn with_key(topic: &str, key: impl ToString) -> Self {
        let binding_key = key.to_string();
        Self { stream: format!("{topic}-{binding_key}"), binding_key }
    }
}

/// Why a topic cannot be created, grown or deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// There is no such topic.
    #[error("no stream or super stream '{0}'")]
    NotFound(String),
    /// The name of the topic or of a new partition is taken.
    #[error("{0} already exists")]
    Exists(Resource),
    /// A name or binding key is empty, too long or reserved, or contains a line break.
    #[error("invalid name '{0}': expected 1 to {MAX_NAME} bytes, without line breaks and the prefix 'amq.'")]
    InvalidName(String),
    /// The number of partitions is not acceptable.
    #[error("invalid number of partitions {requested}: expected {min} to {MAX_TOPIC_PARTITIONS}")]
    InvalidPartitions {
        /// The requested total.
        requested: usize,
        /// The lowest acceptable total.
        min: usize,
    },
    /// The user lacks a permission, an argument is invalid, or a limit is reached.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

fn check_name(name: &str) -> Result<(), TopicError> {
    let is_valid = (1..=MAX_NAME).contains(&name.len()) && !name.starts_with("amq.") && !name.contains(['\r', '\n']);
    if is_valid { Ok(()) } else { Err(TopicError::InvalidName(name.to_owned())) }
}

fn check_count(requested: usize, min: usize) -> Result<(), TopicError> {
    let is_valid = (min..=MAX_TOPIC_PARTITIONS).contains(&requested);
    if is_valid { Ok(()) } else { Err(TopicError::InvalidPartitions { requested, min }) }
}

fn add_partitions(name: &str, existing: usize, partitions: Vec<(DeclareQueue, String)>) -> Command {
    let name = name.to_owned();
    let existing = existing as u32;
    Command::SuperStream(SuperStreamCommand::AddPartitions { name, existing, partitions })
}

fn snapshot(name: &str, all: &[Option<(QueueId, &Queue)>]) -> Option<Topic> {
    let id = all.iter().flatten().next()?.0.0;
    let partitions = all.iter().flatten().map(|(_, queue)| Partition::of(queue)).collect();
    let missing = (0..all.len()).filter(|number| all[*number].is_none()).collect();
    Some(Topic { name: name.to_owned(), id, partitions, missing })
}

impl Operations<'_> {
    /// Finds a topic. The partitions of a super stream are not topics.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<Topic> {
        snapshot(name, &self.catalog.topic(&self.access.vhost, name))
    }

    /// Finds a topic by [`Topic::id`].
    #[must_use]
    pub fn topic_by_id(&self, id: u64) -> Option<Topic> {
        let first = self.catalog.queue(QueueId(id))?;
        self.topic(self.catalog.super_stream_of(QueueId(id)).unwrap_or(&first.name)).filter(|topic| topic.id == id)
    }

    /// All topics of the virtual host, ordered by name.
    #[must_use]
    pub fn topics(&self) -> Vec<Topic> {
        self.catalog.topic_names(&self.access.vhost).into_iter().filter_map(|name| self.topic(name)).collect()
    }

    /// Finds a stream, which may be a partition of a super stream.
    #[must_use]
    pub fn stream(&self, name: &str) -> Option<Partition> {
        let (_, queue) = self.catalog.queue_named(&self.access.vhost, name).ok()?;
        queue.is_stream().then(|| Partition::of(queue))
    }

    /// Finds a super stream.
    #[must_use]
    pub fn super_stream(&self, name: &str) -> Option<Topic> {
        self.topic(name).filter(|topic| self.catalog.super_stream_of(QueueId(topic.id)).is_some())
    }

    /// Checks that the user has a permission for every partition of a topic.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`].
    pub fn check_topic(&self, topic: &Topic, verb: Verb) -> Result<(), OperationError> {
        topic.partitions.iter().try_for_each(|it| self.access.check(self.catalog, verb, &self.access.queue(&it.stream)))
    }

    /// A binding that makes a stream a partition changes two topics: the exchange's and the stream's own. Adding or
    /// removing it needs the permission to configure both.
    pub(super) fn check_partition_change(&self, exchange: &str, binding: &Binding) -> Result<(), OperationError> {
        let Some(stream) = self.catalog.partition_bound_by(&self.access.vhost, exchange, binding) else {
            return Ok(());
        };
        self.access.check(self.catalog, Verb::Configure, &self.access.exchange(exchange))?;
        self.access.check(self.catalog, Verb::Configure, &stream.resource())?;
        self.topic(exchange).map_or(Ok(()), |topic| self.check_topic(&topic, Verb::Configure))
    }

    /// Creates a stream if `partitions` is 1, and otherwise a super stream with the partitions `NAME-0`, `NAME-1` and
    /// so on. If a partition of another topic has the name, the new topic is a super stream in either case.
    /// `arguments` are those of `queue.declare`, and `live` is [`crate::ports::CatalogAccess::live`].
    ///
    /// # Errors
    /// See [`TopicError`]. A policy must not contradict the replication that `arguments` ask for.
    pub fn create_topic(
        &self,
        name: &str,
        partitions: usize,
        arguments: &Arguments,
        live: &[Process],
    ) -> Result<Command, TopicError> {
        check_count(partitions, 1)?;
        let queue = self.catalog.queue_named(&self.access.vhost, name).ok();
        let is_partition = queue.is_some_and(|(id, _)| self.catalog.super_stream_of(id).is_some());
        let check = |declare: &DeclareQueue| self.catalog.check_replication(declare).map_err(OperationError::from);
        if partitions == 1 && !is_partition {
            let declare = self.new_stream(name, arguments, live)?;
            if self.super_stream(name).is_some() {
                return Err(TopicError::Exists(self.access.exchange(name)));
            }
            check(&declare)?;
            return Ok(Command::DeclareQueue(declare));
        }
        self.check_new_exchange(name)?;
        if self.topic(name).is_some() {
            return Err(TopicError::Exists(self.access.queue(name)));
        }
        let added: Vec<_> = (0..partitions).map(|index| self.free_partition(name, index)).collect();
        let partitions = self.new_partitions(name, &added, arguments, live)?;
        partitions.iter().try_for_each(|(declare, _)| check(declare))?;
        Ok(add_partitions(name, 0, partitions))
    }

    /// The partition `TOPIC-INDEX`. If a queue or another topic has that name, the index gets leading zeros, so that
    /// the patterns of permissions and policies for the topic still match it, and those for the other topic do not.
    fn free_partition(&self, topic: &str, index: usize) -> NewPartition {
        let mut partition = NewPartition::with_key(topic, index);
        let is_taken = |name: &str| {
            self.catalog.queue_named(&self.access.vhost, name).is_ok() || self.super_stream(name).is_some()
        };
        while partition.stream.len() <= MAX_NAME && is_taken(&partition.stream) {
            partition.stream.insert(topic.len() + 1, '0');
        }
        partition
    }

    /// Creates a stream. If another client wins a race for the name, the outcome of the command has `created: false`.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub fn create_stream(&self, name: &str, arguments: &Arguments, live: &[Process]) -> Result<Command, TopicError> {
        self.new_stream(name, arguments, live).map(Command::DeclareQueue)
    }

    /// Creates a super stream. The catalog refuses the command as stale if another client wins a race for the name.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub fn create_super_stream(
        &self,
        name: &str,
        partitions: &[NewPartition],
        arguments: &Arguments,
        live: &[Process],
    ) -> Result<Command, TopicError> {
        check_count(partitions.len(), 1)?;
        self.check_new_exchange(name)?;
        if self.stream(name).is_some() {
            return Err(TopicError::Exists(self.access.queue(name)));
        }
        Ok(add_partitions(name, 0, self.new_partitions(name, partitions, arguments, live)?))
    }

    /// Adds partitions until the topic has `total`. They get the arguments of the first one. A plain stream becomes
    /// partition 0 of a new super stream.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub fn grow_topic(&self, name: &str, total: usize, live: &[Process]) -> Result<Command, TopicError> {
        let topic = self.topic(name).ok_or_else(|| TopicError::NotFound(name.to_owned()))?;
        self.check_topic(&topic, Verb::Configure)?;
        let existing = topic.partition_count();
        check_count(total, existing + 1)?;
        if self.super_stream(name).is_none() {
            self.check_new_exchange(name)?;
            self.check_topic(&topic, Verb::Write)?;
        }
        self.access.check(self.catalog, Verb::Configure, &self.access.exchange(name))?;
        let added: Vec<_> = (existing..total).map(|index| self.free_partition(name, index)).collect();
        Ok(add_partitions(name, existing, self.new_partitions(name, &added, &topic.partitions[0].arguments, live)?))
    }

    /// Changes the arguments of all partitions of a topic.
    ///
    /// # Errors
    /// The user may not configure the topic, or a policy needs more replicas in sync than the new arguments ask for.
    pub fn alter_topic(&self, topic: &Topic, alter: impl Fn(&mut Arguments)) -> Result<Command, OperationError> {
        self.check_topic(topic, Verb::Configure)?;
        let altered = |partition: &Partition| {
            let mut arguments = Arguments::clone(&partition.arguments);
            alter(&mut arguments);
            let (_, stream) = self.catalog.queue_named(&self.access.vhost, &partition.stream)?;
            self.catalog.check_new_minimum(stream, &arguments)?;
            Ok((partition.stream.clone(), arguments))
        };
        let streams = topic.partitions.iter().map(altered).collect::<Result<_, OperationError>>()?;
        let vhost = self.access.vhost.clone();
        Ok(Command::SuperStream(SuperStreamCommand::SetArguments { vhost, streams }))
    }

    /// Deletes a topic with all of its partitions.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub fn delete_topic(&self, name: &str) -> Result<Command, TopicError> {
        match (self.super_stream(name), self.topic(name)) {
            (Some(_), _) => self.delete_super_stream(name),
            (None, Some(_)) => self.delete_stream(name),
            (None, None) => Err(TopicError::NotFound(name.to_owned())),
        }
    }

    /// Deletes a stream, which may be a partition of a super stream.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub fn delete_stream(&self, name: &str) -> Result<Command, TopicError> {
        self.access.check(self.catalog, Verb::Configure, &self.access.queue(name))?;
        match self.catalog.queue_named(&self.access.vhost, name) {
            Ok((queue, found)) if found.is_stream() => Ok(Command::DeleteQueue { queue, compared: None }),
            _ => Err(TopicError::NotFound(name.to_owned())),
        }
    }

    /// Deletes a super stream with all of its partitions.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub fn delete_super_stream(&self, name: &str) -> Result<Command, TopicError> {
        self.access.check(self.catalog, Verb::Configure, &self.access.exchange(name))?;
        let vhost = self.access.vhost.clone();
        let name = name.to_owned();
        let topic = self.super_stream(&name).ok_or_else(|| TopicError::NotFound(name.clone()))?;
        self.check_topic(&topic, Verb::Configure)?;
        let partitions = self.catalog.super_stream(&vhost, &name).into_iter().map(|(id, _)| id).collect();
        Ok(Command::SuperStream(SuperStreamCommand::Delete { vhost, name, partitions }))
    }

    fn check_new_exchange(&self, name: &str) -> Result<(), TopicError> {
        check_name(name)?;
        let exchange = self.access.exchange(name);
        self.access.check(self.catalog, Verb::Configure, &exchange)?;
        match self.catalog.exchange(&self.access.vhost, name) {
            Ok(_) => Err(TopicError::Exists(exchange)),
            Err(_) => Ok(()),
        }
    }

    /// Needs the same permissions as declaring and binding each stream.
    fn new_partitions(
        &self,
        name: &str,
        added: &[NewPartition],
        arguments: &Arguments,
        live: &[Process],
    ) -> Result<Vec<(DeclareQueue, String)>, TopicError> {
        self.access.check(self.catalog, Verb::Read, &self.access.exchange(name))?;
        let declare = |NewPartition { stream, binding_key }: &NewPartition| {
            if binding_key.len() > MAX_NAME {
                return Err(TopicError::InvalidName(binding_key.clone()));
            }
            self.access.check(self.catalog, Verb::Write, &self.access.queue(stream))?;
            Ok((self.new_stream(stream, arguments, live)?, binding_key.clone()))
        };
        added.iter().map(declare).collect()
    }

    fn new_stream(&self, name: &str, arguments: &Arguments, live: &[Process]) -> Result<DeclareQueue, TopicError> {
        check_name(name)?;
        let resource = self.access.queue(name);
        self.access.check(self.catalog, Verb::Configure, &resource)?;
        if self.catalog.queue_named(&self.access.vhost, name).is_ok() {
            return Err(TopicError::Exists(resource));
        }
        let mut arguments = arguments.clone();
        arguments.insert("x-queue-type".to_owned(), Value::text("stream"));
        let declare = DeclareQueue {
            arguments,
            live: live.to_vec(),
            ..DeclareQueue::durable(&self.access.vhost, name, self.owner)
        };
        self.catalog.check_declare_queue(&declare).map_err(OperationError::from)?;
        super::topology::refuse(self.catalog.policies().declaration_conflict(&declare))?;
        Ok(declare)
    }
}
