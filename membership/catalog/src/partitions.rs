//! Partitioned queues (§6.11). Each partition is a [`Queue`] of its own with the name and arguments of partition 0,
//! which alone is listed in the vhost and has bindings. The number of partitions only grows.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_policy::{GroupKey, Link, Placement, QueueType};
use warren_types::{Epoch, Incarnation, Member, Process, QueueId, Version};

use super::command::{DeclareQueue, Owner};
use super::outcome::{Change, Outcome};
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};
use super::{Capability, Queue, State, arguments, standby};

/// A change to the partitions of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionCommand {
    /// Raises the number of partitions to the number that the queue's arguments or policy request. A standby site
    /// accepts any number, because it follows the active site.
    Add {
        /// The queue's vhost.
        vhost: String,
        /// The queue's name.
        name: String,
        /// The new number of partitions.
        count: u16,
        /// The live processes, on which the new partitions are placed.
        live: Vec<Process>,
    },
    /// A partition has no messages of groups that belong to another, and accepts none.
    Clear {
        /// The partition.
        queue: QueueId,
        /// The number of partitions that this was checked for.
        count: u16,
    },
    /// A former active site has sent a partition's messages to its successor. The queue is deleted after the last.
    HandedOver {
        /// The partition.
        queue: QueueId,
    },
}

/// The partitions of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partitions {
    count: u16,
    /// The last count under which every message was in the partition of its group.
    settled: u16,
    /// The partitions that have reported [`PartitionCommand::Clear`] since the count was raised.
    clear: BTreeSet<u16>,
    handed_over: BTreeSet<u16>,
}

/// The partitions of an ordinary queue.
static SINGLE: Partitions = Partitions { count: 1, settled: 1, clear: BTreeSet::new(), handed_over: BTreeSet::new() };

impl Partitions {
    /// The number of partitions, at least 1.
    #[must_use]
    pub const fn count(&self) -> u16 {
        self.count
    }

    /// Whether this partition may still have messages of groups that have moved to a higher one.
    #[must_use]
    pub fn is_clearing(&self, partition: u16) -> bool {
        self.settled < self.count && !self.clear.contains(&partition)
    }

    /// Whether this partition must not deliver groups yet, because a lower one may have their earlier messages.
    #[must_use]
    pub fn holds_groups(&self, partition: u16) -> bool {
        partition >= self.settled && self.clear.range(..partition).count() < usize::from(partition)
    }
}

/// Why a queue does not get the partitions that its arguments or its policy ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// It would be lost with one connection or node, or deleted while other partitions are in use.
    #[error("only durable queues that are neither exclusive nor auto-delete can be partitioned")]
    Temporary,
    /// Each partition would choose its own active consumer.
    #[error("a queue with a single active consumer cannot be partitioned; use message groups instead")]
    SingleActiveConsumer,
    /// Reservations for other sites are numbered per queue.
    #[error("a queue that multi-active sites share cannot be partitioned")]
    MultiActive,
    /// A decision could overtake its message.
    #[error("a queue for prepared messages cannot be partitioned")]
    Prepared,
    /// Known values would move to partitions that do not know them.
    #[error("a deduplicating queue keeps the number of partitions that it was declared with")]
    Deduplicating,
    /// Each partition counts as a queue.
    #[error("the partitions would exceed the vhost's max-queues")]
    QueueLimit,
}

impl State {
    /// The partitions of the queue that has this ID or this partition.
    #[must_use]
    pub fn partitioning(&self, queue: QueueId) -> &Partitions {
        self.partitioned.get(&queue.base()).unwrap_or(&SINGLE)
    }

    /// The number of a partition; `None` for a queue that has only one.
    #[must_use]
    pub fn partition_number(&self, queue: QueueId) -> Option<u16> {
        self.partitioned.contains_key(&queue.base()).then_some(queue.partition())
    }

    /// All partitions of a queue, in order. An ordinary queue is its only partition.
    pub fn partitions(&self, queue: QueueId) -> impl Iterator<Item = (QueueId, &Queue)> {
        let ids = (0..self.partitioning(queue).count).map(move |partition| queue.with_partition(partition));
        ids.filter_map(|id| Some((id, self.queue(id)?)))
    }

    /// All queues as clients see them: a partitioned queue appears once, as its partition 0.
    pub fn whole_queues(&self) -> impl Iterator<Item = (QueueId, &Queue)> {
        self.queues().take_while(|(id, _)| id.partition() == 0)
    }

    /// The sums of the epochs and of the versions of a queue's partitions. A conditional deletion names them, so
    /// that it fails if any partition has changed.
    #[must_use]
    pub fn position(&self, queue: QueueId) -> (Epoch, Version) {
        self.partitions(queue).fold(Default::default(), |(epochs, versions): (Epoch, Version), (_, partition)| {
            (Epoch(epochs.0 + partition.assignment.epoch.0), Version(versions.0 + partition.assignment.version.0))
        })
    }

    /// The key of a queue's message groups, if it has groups. Partitions enable them unless they are disabled.
    #[must_use]
    pub fn message_groups(&self, id: QueueId) -> Option<GroupKey> {
        let distribution =
            self.policies.distribution(self.queue(id).filter(|_| self.supports(Capability::GroupsAndPartitions))?);
        let is_enabled = distribution.message_groups.unwrap_or(self.partitioning(id).count > 1);
        is_enabled.then(|| distribution.group_key.unwrap_or_default())
    }

    /// The number of partitions to which a queue can be raised now, if a higher one is requested.
    ///
    /// # Errors
    /// The queue cannot have that many.
    pub fn wanted_partitions(&self, id: QueueId) -> Result<Option<u16>, Obstacle> {
        let Some((wanted, queue)) = self.requested_partitions(id)?.zip(self.queue(id)) else { return Ok(None) };
        self.check_room_for(&queue.vhost, wanted - self.partitioning(id).count).map(|()| Some(wanted))
    }

    /// The higher number of partitions that a queue's arguments or policy request, if any. The vhost's limit is not
    /// checked, because capacity can become free without a change to this queue.
    ///
    /// # Errors
    /// The queue cannot be partitioned further.
    pub fn requested_partitions(&self, id: QueueId) -> Result<Option<u16>, Obstacle> {
        let is_partitionable = |queue: &&Queue| {
            self.supports(Capability::GroupsAndPartitions) && !self.is_exempt(&queue.name, &queue.arguments)
        };
        let Some(queue) = self.queue(id).filter(is_partitionable) else { return Ok(None) };
        let count = self.partitioning(id).count;
        let wanted = self.policies.distribution(queue).partitions.map(|wanted| wanted as u16);
        let Some(wanted) = wanted.filter(|wanted| *wanted > count && !standby::is_passive(self)) else {
            return Ok(None);
        };
        let is_permanent = queue.durable && !queue.auto_delete && queue.plan.placement != Placement::Local;
        self.check_partitionable(&queue.vhost, &queue.name, &queue.arguments, is_permanent)?;
        if is_set(&queue.arguments, "x-message-deduplication") {
            return Err(Obstacle::Deduplicating);
        }
        Ok(Some(wanted))
    }

    /// The setting of the queue's policy that has no effect because the queue is partitioned, if any.
    #[must_use]
    pub fn conflict_with_partitions(&self, id: QueueId) -> Option<Obstacle> {
        let queue = self.queue(id).filter(|_| self.partitioning(id).count > 1)?;
        self.check_partitionable(&queue.vhost, &queue.name, &queue.arguments, true).err()
    }

    /// A link's buffer is never partitioned, because its messages must keep their order.
    fn is_exempt(&self, name: &str, arguments: &Arguments) -> bool {
        self.supports(Capability::Taps) && crate::links::buffered_exchange(name, arguments).is_some()
    }

    fn check_partitionable(
        &self,
        vhost: &str,
        name: &str,
        with: &Arguments,
        is_permanent: bool,
    ) -> Result<(), Obstacle> {
        let policy = self.policies.matching(vhost, name, arguments::queue_type(with)).next();
        let obstacles = [
            (!is_permanent, Obstacle::Temporary),
            (is_set(with, "x-single-active-consumer"), Obstacle::SingleActiveConsumer),
            (policy.is_some_and(|policy| matches!(policy.link, Some(Link::Sites(_)))), Obstacle::MultiActive),
            (policy.is_some_and(|policy| policy.prepared.is_some()), Obstacle::Prepared),
        ];
        obstacles.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, obstacle)| Err(obstacle))
    }

    /// The number of queues of a vhost, counting each partition.
    pub(super) fn queue_count(&self, vhost: &str) -> u64 {
        let is_here = |id: &QueueId| self.queue(*id).is_some_and(|queue| queue.vhost == vhost);
        let additional = self.partitioned.iter().filter(|(id, _)| is_here(id)).map(|(_, of)| u64::from(of.count - 1));
        self.vhost(vhost).map_or(0, |known| known.queues.len() as u64) + additional.sum::<u64>()
    }

    fn check_room_for(&self, vhost: &str, more: u16) -> Result<(), Obstacle> {
        let limit = self.vhost(vhost).ok().and_then(|known| known.limits.max_queues);
        let fits = limit.is_none_or(|limit| self.queue_count(vhost) + u64::from(more) <= limit);
        if fits { Ok(()) } else { Err(Obstacle::QueueLimit) }
    }

    /// The number of partitions of a new queue. A declaration fails if its own argument cannot be honoured, but
    /// not because of a policy.
    pub(super) fn first_partitions(&self, declare: &DeclareQueue) -> Result<u16, Refusal> {
        let DeclareQueue { vhost, name, arguments, .. } = declare;
        if self.is_exempt(name, arguments) {
            return Ok(1);
        }
        let wanted = self.policies.distribution_for(vhost, name, arguments).partitions.unwrap_or(1) as u16;
        if wanted == 1 || !self.supports(Capability::GroupsAndPartitions) || standby::is_passive(self) {
            return Ok(1);
        }
        let is_permanent = declare.durable && !declare.exclusive && !declare.auto_delete;
        let check = |count| {
            self.check_partitionable(vhost, name, arguments, is_permanent)?;
            self.check_room_for(vhost, count).map(|()| count)
        };
        let declared = arguments.get("x-partitions").and_then(Value::as_integer).unwrap_or(1) as u16;
        check(wanted).or_else(|_| if declared > 1 { check(declared) } else { Ok(1) }).map_err(|obstacle| {
            Refusal::Argument(format!("invalid arg 'x-partitions' for {}: {obstacle}", Resource::queue(vhost, name)))
        })
    }

    pub(super) fn change_partitions(
        &mut self,
        command: &PartitionCommand,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        match command {
            PartitionCommand::Add { vhost, name, count, live } => {
                let (id, queue) = self.queue_named(vhost, name)?;
                let follows = standby::is_passive(self) && queue.kind() != QueueType::Stream;
                let is_valid =
                    *count > self.partitioning(id).count && warren_policy::PARTITIONS.contains(&(*count).into());
                if !(follows && is_valid || self.wanted_partitions(id) == Ok(Some(*count))) {
                    return Err(Refusal::Stale(format!("{} does not need {count} partitions", queue.resource())));
                }
                self.add_partitions(id, *count, live, changes)?;
            }
            PartitionCommand::Clear { queue, count } => self.clear_partition(*queue, *count, changes),
            PartitionCommand::HandedOver { queue } => {
                let mut partitions = self.partitioned.get_mut(&queue.base());
                partitions.iter_mut().for_each(|partitions| _ = partitions.handed_over.insert(queue.partition()));
                if partitions.is_none_or(|partitions| partitions.handed_over.len() >= partitions.count.into()) {
                    self.remove_queue(*queue, changes);
                }
            }
        }
        Ok(Outcome::Done)
    }

    /// Gives a new queue its partitions. They are empty, so no group has to wait for another.
    pub(super) fn partition_new_queue(&mut self, id: QueueId, count: u16, live: &[Process], changes: &mut Vec<Change>) {
        // If no node can take them now, the queue's leader asks for them again.
        if count > 1 && self.add_partitions(id, count, live, changes).is_ok() {
            self.partitioned.entry(id).and_modify(|partitions| partitions.settled = partitions.count);
        }
    }

    fn add_partitions(
        &mut self,
        id: QueueId,
        count: u16,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        let Some(queue) = self.queue(id) else { return Ok(()) };
        let candidates = queue.assignment.leader.iter().filter(|leader| live.contains(leader)).chain(live);
        let process = candidates.copied().find(|process| self.is_registered(process));
        let declare = DeclareQueue {
            vhost: queue.vhost.clone(),
            name: queue.name.clone(),
            server_named: true,
            durable: queue.durable,
            exclusive: false,
            auto_delete: false,
            arguments: (*queue.arguments).clone(),
            owner: Owner { process: process.ok_or_else(|| Refusal::NoReplica(queue.resource()))?, connection: 0 },
            live: live.to_vec(),
        };
        let before = self.partitioning(id).count;
        for partition in before..count {
            match self.make_queue(id.with_partition(partition), &declare, None, changes) {
                Ok(_) => self.partitioned.entry(id).or_insert_with(|| SINGLE.clone()).count = partition + 1,
                Err(refusal) if partition == before => return Err(refusal),
                Err(_) => break,
            }
        }
        self.partitioned.entry(id).and_modify(|partitions| partitions.clear.clear());
        changes.extend((0..before).map(|partition| Change::Queue(id.with_partition(partition))));
        Ok(())
    }

    fn clear_partition(&mut self, queue: QueueId, count: u16, changes: &mut Vec<Change>) {
        let is_due =
            |of: &&mut Partitions| of.count == count && queue.partition() < count && of.is_clearing(queue.partition());
        let Some(partitions) = self.partitioned.get_mut(&queue.base()).filter(is_due) else { return };
        let held: Vec<u16> = (0..count).filter(|partition| partitions.holds_groups(*partition)).collect();
        partitions.clear.insert(queue.partition());
        if partitions.clear.len() == usize::from(count) {
            partitions.settled = count;
            partitions.clear = BTreeSet::new();
        }
        let released = held.into_iter().filter(|partition| !partitions.holds_groups(*partition));
        changes.extend(
            released.chain([queue.partition()]).map(|partition| Change::Queue(queue.with_partition(partition))),
        );
    }

    /// Restarts a partition whose last in-sync replica was deleted by force. Deleting the queue would lose the other
    /// partitions too. The next leader is chosen by an unclean election, which reports the loss (§6.3).
    pub(super) fn restart_lost_partition(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        let Some(node) = self.queue(id).and_then(|queue| queue.assignment.replicas.first().copied()) else {
            return self.remove_queue(id, changes);
        };
        self.amend(id, changes, |queue, assignment| {
            // No remaining replica is known to be complete, so the only in-sync member is a disk that does not exist.
            assignment.isr = BTreeSet::from([Member { node, incarnation: Incarnation(0) }]);
            queue.forced = true;
        });
    }
}

fn is_set(arguments: &Arguments, key: &str) -> bool {
    matches!(arguments.get(key), Some(Value::Bool(true)))
}
