//! A group of the consumer protocol (KIP-848). Each change of members or topics raises the group's epoch and yields
//! a target assignment. Members converge on it independently: a member first gives up the partitions that it loses,
//! then advances to the new epoch, and receives each new partition once its previous owner has given it up.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_kafka::ErrorCode;

use super::assignor::{Assignor, Subscriber};
use super::{Client, compile_pattern};
use crate::limits::{
    CONSUMER_SESSION_TIMEOUT, HEARTBEAT_INTERVAL, MAX_GROUP_BYTES, MAX_MEMBERS, RECONCILING_HEARTBEAT_INTERVAL,
};

/// The epoch with which a member leaves.
const LEAVE: i32 = -1;
/// The epoch with which a static member leaves and keeps its partitions for its successor.
const LEAVE_TEMPORARILY: i32 = -2;
/// The approximate stored size of one topic of a member, in bytes.
const TOPIC_BYTES: usize = 10;
/// The most distinct patterns of other members that one heartbeat compiles.
const MAX_PATTERNS: usize = 16;

/// Partitions, each as the ID of its topic and its index.
pub type Partitions = BTreeSet<(u64, i32)>;
/// Topics by ID.
pub type Topics = BTreeMap<u64, Topic>;

/// A topic that a member subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: i32,
}

/// The topics that a member asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Names of topics.
    pub names: Vec<String>,
    /// A pattern for further names; empty if there is none.
    pub regex: String,
}

/// A heartbeat. Optional fields are `None` if they are unchanged.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// The member's ID.
    pub member_id: String,
    /// The member's epoch: 0 to join, negative to leave.
    pub epoch: i32,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's rack.
    pub rack_id: Option<String>,
    /// The client.
    pub client: Client,
    /// The time that the member may take to give up partitions, in milliseconds.
    pub rebalance_timeout: Option<u64>,
    /// The complete subscription.
    pub subscription: Subscription,
    /// The topics that match the subscription now and that the member may read.
    pub topics: Topics,
    /// The preferred assignor.
    pub assignor: Option<Assignor>,
    /// The partitions that the member consumes.
    pub owned: Option<Partitions>,
}

/// The answer to a [`Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The member's epoch.
    pub epoch: i32,
    /// The time until the next heartbeat, in milliseconds.
    pub interval: i32,
    /// The member's partitions, unless it knows them.
    pub assignment: Option<Partitions>,
}

/// A member of a [`ConsumerGroup`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerMember {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's rack.
    pub rack_id: Option<String>,
    /// The client.
    pub client: Client,
    /// The topics that it asks for.
    pub subscription: Subscription,
    /// Its epoch; -2 while a static member is away.
    pub epoch: i32,
    /// The partitions that it may consume.
    pub assigned: Partitions,
    /// The partitions that it will have at the group's epoch.
    pub target: Partitions,
    /// The partitions that it has been asked to give up, and may still consume.
    revoking: Partitions,
    previous_epoch: i32,
    topics: BTreeSet<u64>,
    assignor: Option<Assignor>,
    rebalance_timeout: u64,
    #[serde(skip)]
    expires: u64,
    #[serde(skip)]
    revoke_by: u64,
}

impl ConsumerMember {
    /// Its approximate stored size in bytes, without its partitions.
    fn size(&self, id: &str) -> usize {
        let Self { subscription, client, .. } = self;
        let texts = [&client.id, &client.host, &subscription.regex].into_iter().chain(&subscription.names);
        let texts: usize = texts.chain(&self.instance_id).chain(&self.rack_id).map(|text| text.len() + 3).sum();
        48 + id.len() + texts + TOPIC_BYTES * self.topics.len()
    }
}

/// A group of the consumer protocol.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConsumerGroup {
    epoch: i32,
    members: BTreeMap<String, ConsumerMember>,
    /// The topics of all members.
    topics: Topics,
    #[serde(skip)]
    pub(super) is_dirty: bool,
}

impl ConsumerGroup {
    /// The epoch of the target assignment.
    #[must_use]
    pub const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// The members by ID.
    #[must_use]
    pub const fn members(&self) -> &BTreeMap<String, ConsumerMember> {
        &self.members
    }

    /// The topics that members subscribe to.
    #[must_use]
    pub const fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Kafka's name of its state.
    #[must_use]
    pub fn state(&self) -> &'static str {
        let has_converged = |member: &ConsumerMember| {
            member.epoch == LEAVE_TEMPORARILY || member.epoch == self.epoch && member.assigned == member.target
        };
        match self.members.values().all(has_converged) {
            _ if self.members.is_empty() => "Empty",
            true => "Stable",
            false => "Reconciling",
        }
    }

    /// The assignor that most members prefer.
    #[must_use]
    pub fn assignor(&self) -> Assignor {
        let votes = |assignor| self.members.values().filter(|member| member.assignor == Some(assignor)).count();
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }

    /// Checks that a member exists and has this epoch.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID` or `STALE_MEMBER_EPOCH`.
    pub fn check_epoch(&self, id: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if member.epoch == epoch && epoch > 0 { Ok(()) } else { Err(ErrorCode::STALE_MEMBER_EPOCH) }
    }

    pub(super) fn heartbeat(&mut self, heartbeat: Heartbeat, now: u64) -> Result<HeartbeatReply, ErrorCode> {
        let old_id = self.identify(&heartbeat)?;
        let Heartbeat { member_id: id, epoch, topics, owned, .. } = heartbeat;
        if epoch < 0 {
            self.leave(&id, epoch, now);
            return Ok(HeartbeatReply { epoch, interval: 0, assignment: None });
        }
        let old = old_id.as_ref().and_then(|old_id| self.members.get(old_id)).cloned();
        let mut member = old.clone().unwrap_or_default();
        member.instance_id = member.instance_id.or(heartbeat.instance_id.filter(|_| epoch == 0));
        member.rack_id = heartbeat.rack_id.or(member.rack_id);
        member.client = heartbeat.client;
        member.rebalance_timeout = heartbeat.rebalance_timeout.unwrap_or(member.rebalance_timeout);
        member.subscription = heartbeat.subscription;
        member.topics = topics.keys().copied().collect();
        member.assignor = if epoch == 0 { heartbeat.assignor } else { heartbeat.assignor.or(member.assignor) };
        let has_new_topics = topics.iter().any(|(id, topic)| self.topics.get(id) != Some(topic));
        let is_changed = has_new_topics || old.as_ref() != Some(&member) || old_id.as_ref() != Some(&id);
        let room = if is_changed { self.check_admission(&id, &member, old_id.as_deref(), &topics)? } else { 0 };
        let needs_target =
            has_new_topics || old.is_none_or(|old| old.topics != member.topics || old.assignor != member.assignor);
        if epoch == 0 {
            // A member that joins has given up everything, so it can advance to the group's epoch immediately.
            member.assigned.clear();
            member.revoking.clear();
            member.epoch = 0;
        }
        member.expires = now + CONSUMER_SESSION_TIMEOUT;
        if let Some(old_id) = old_id {
            self.members.remove(&old_id);
        }
        if has_new_topics {
            self.share_new_topics(&topics, room);
        }
        self.members.insert(id.clone(), member);
        self.topics.extend(topics);
        if needs_target {
            self.retarget();
        }

        let mut member = self.members.remove(&id).unwrap_or_default();
        let before = (member.epoch, member.assigned.clone(), member.revoking.len());
        self.reconcile(&mut member, owned.as_ref(), now);
        let is_reassigned = member.assigned != before.1;
        self.is_dirty |= is_changed || is_reassigned || (member.epoch, member.revoking.len()) != (before.0, before.2);
        // A client reports all fields after an error, when it may have missed an assignment.
        let may_differ = heartbeat.rebalance_timeout.is_some() || owned.is_some_and(|owned| owned != member.assigned);
        let reply = HeartbeatReply {
            epoch: member.epoch,
            interval: if member.assigned == member.target {
                HEARTBEAT_INTERVAL
            } else {
                RECONCILING_HEARTBEAT_INTERVAL
            },
            assignment: (epoch == 0 || is_reassigned || may_differ).then(|| member.assigned.clone()),
        };
        self.members.insert(id, member);
        Ok(reply)
    }

    /// The ID of the member whose state the heartbeat continues; `None` for a new member.
    fn identify(&self, heartbeat: &Heartbeat) -> Result<Option<String>, ErrorCode> {
        let Heartbeat { member_id: id, epoch, instance_id, owned, .. } = heartbeat;
        let holder = self.members.iter().find(|(_, it)| instance_id.is_some() && it.instance_id == *instance_id);
        if let Some((other, member)) = holder.filter(|(other, _)| *other != id) {
            return match *epoch {
                0 if member.epoch == LEAVE_TEMPORARILY && !self.members.contains_key(id) => Ok(Some(other.clone())),
                0 => Err(ErrorCode::UNRELEASED_INSTANCE_ID),
                _ => Err(ErrorCode::FENCED_INSTANCE_ID),
            };
        }
        let Some(member) = self.members.get(id) else {
            return if *epoch == 0 { Ok(None) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) };
        };
        // The reply that raised the member's epoch may have been lost.
        let missed_reply = *epoch == member.previous_epoch
            && member.epoch != LEAVE_TEMPORARILY
            && owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
        match *epoch <= 0 || *epoch == member.epoch || missed_reply {
            true => Ok(Some(id.clone())),
            false => Err(ErrorCode::FENCED_MEMBER_EPOCH),
        }
    }

    /// Adds the topics that are new to the group to each member that subscribes to them, within `room` bytes. Otherwise
    /// the first member to notice a topic would get all of its partitions, only to give most of them up again.
    ///
    /// A member receives partitions only through its own heartbeat, which first replaces its topics with those that its
    /// user may read. That heartbeat also adds any topic that the limits have left out here.
    fn share_new_topics(&mut self, topics: &Topics, mut room: usize) {
        let new = topics.iter().filter(|(id, _)| !self.topics.contains_key(id));
        let new: BTreeMap<&str, u64> = new.map(|(id, topic)| (topic.name.as_str(), *id)).collect();
        let mut by_pattern: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for ConsumerMember { subscription, topics, .. } in self.members.values_mut().filter(|_| !new.is_empty()) {
            let Subscription { names, regex } = &*subscription;
            if !regex.is_empty() && !by_pattern.contains_key(regex.as_str()) && by_pattern.len() < MAX_PATTERNS {
                let pattern = compile_pattern(regex);
                let matching = new.iter().filter(|(name, _)| pattern.as_ref().is_ok_and(|it| it.is_match(name)));
                by_pattern.insert(regex, matching.map(|(_, id)| *id).collect());
            }
            let named = names.iter().filter_map(|name| new.get(name.as_str()));
            for id in named.chain(by_pattern.get(regex.as_str()).into_iter().flatten()) {
                let Some(left) = room.checked_sub(TOPIC_BYTES) else { return };
                room = left;
                topics.insert(*id);
            }
        }
    }

    /// Returns the bytes by which the group may still grow.
    fn check_admission(
        &self,
        id: &str,
        member: &ConsumerMember,
        replaces: Option<&str>,
        topics: &Topics,
    ) -> Result<usize, ErrorCode> {
        let others = || self.members.iter().filter(|(id, _)| Some(id.as_str()) != replaces);
        let members: usize = others().map(|(id, other)| other.size(id)).sum();
        // Each partition is stored twice: in a target, and with its owner.
        let size = |topic: &Topic| 16 + topic.name.len() + 24 * topic.partitions.unsigned_abs() as usize;
        let all = self.topics.iter().filter(|(id, _)| !topics.contains_key(id)).chain(topics);
        let total = members + member.size(id) + all.map(|(_, topic)| size(topic)).sum::<usize>();
        match others().count() < MAX_MEMBERS && total <= MAX_GROUP_BYTES {
            true => Ok(MAX_GROUP_BYTES - total),
            false => Err(ErrorCode::GROUP_MAX_SIZE_REACHED),
        }
    }

    fn leave(&mut self, id: &str, epoch: i32, now: u64) {
        match self.members.get_mut(id) {
            Some(member) if epoch != LEAVE && member.instance_id.is_some() => {
                member.epoch = LEAVE_TEMPORARILY;
                member.assigned.clear();
                member.revoking.clear();
                member.expires = now + CONSUMER_SESSION_TIMEOUT;
                self.is_dirty = true;
            }
            _ => _ = self.remove(|other, _| other == id),
        }
    }

    /// Moves a member, which is not in `members` meanwhile, one step toward its target.
    fn reconcile(&self, member: &mut ConsumerMember, owned: Option<&Partitions>, now: u64) {
        if owned.is_some_and(|owned| owned.is_disjoint(&member.revoking)) {
            member.revoking.clear();
        }
        if !member.revoking.is_empty() {
            return;
        }
        member.revoking = member.assigned.extract_if(.., |partition| !member.target.contains(partition)).collect();
        if !member.revoking.is_empty() {
            member.revoke_by = now.saturating_add(member.rebalance_timeout);
            return;
        }
        if member.epoch != self.epoch {
            member.previous_epoch = std::mem::replace(&mut member.epoch, self.epoch);
        }
        let is_free = |partition: &&(u64, i32)| {
            self.members
                .values()
                .all(|other| !other.assigned.contains(partition) && !other.revoking.contains(partition))
        };
        let free: Vec<_> = member.target.difference(&member.assigned).filter(is_free).copied().collect();
        member.assigned.extend(free);
    }

    /// Removes the selected members. Returns whether there were any.
    pub(super) fn remove(&mut self, is_selected: impl Fn(&str, &ConsumerMember) -> bool) -> bool {
        let is_changed = self.members.extract_if(.., |id, member| is_selected(id, member)).count() > 0;
        if is_changed {
            self.retarget();
        }
        is_changed
    }

    /// Raises the epoch and computes its target assignment.
    fn retarget(&mut self) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.is_dirty = true;
        self.topics.retain(|id, _| self.members.values().any(|member| member.topics.contains(id)));
        let assignor = self.assignor();
        let mut members: Vec<_> = self.members.values_mut().collect();
        // Static members keep their ranges when they restart with new member IDs.
        members.sort_by(|a, b| a.instance_id.cmp(&b.instance_id));
        let subscribers = members.into_iter().map(|it| Subscriber { topics: &it.topics, target: &mut it.target });
        assignor.assign(&self.topics, &mut subscribers.collect::<Vec<_>>());
    }

    pub(super) fn renew(&mut self, id: &str, now: u64) {
        if let Some(member) = self.members.get_mut(id).filter(|member| member.epoch != LEAVE_TEMPORARILY) {
            member.expires = now + CONSUMER_SESSION_TIMEOUT;
        }
    }

    pub(super) fn resume(&mut self, now: u64) {
        for member in self.members.values_mut() {
            member.expires = now + CONSUMER_SESSION_TIMEOUT;
            member.revoke_by = now.saturating_add(member.rebalance_timeout);
        }
    }

    pub(super) fn tick(&mut self, now: u64) {
        self.remove(|_, member| member.expires <= now || !member.revoking.is_empty() && member.revoke_by <= now);
    }
}
