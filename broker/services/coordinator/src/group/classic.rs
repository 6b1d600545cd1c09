//! A classic group. A rebalance has two barriers: all members join, which starts a generation, and then all wait
//! for the assignment that the leader among them computes.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_kafka::ErrorCode;
use warren_kafka::messages::{consumer_protocol, describe_groups, join_group, sync_group};

use super::{Caller, Client};
use crate::limits::{CLASSIC_SESSION_TIMEOUTS, INITIAL_REBALANCE_DELAY, MAX_GROUP_BYTES, MAX_MEMBERS};

/// The protocol type of consumers.
pub(super) const CONSUMER: &str = "consumer";
/// The most assignment protocols that one member may offer.
const MAX_PROTOCOLS: usize = 32;

/// Identifies a request that waits at a barrier. Each ticket gets exactly one answer.
pub(crate) type Ticket = u64;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Answer {
    Joined(join_group::Response),
    Synced(sync_group::Response),
}

pub(crate) struct Join {
    pub(crate) request: join_group::Request,
    pub(crate) version: i16,
    pub(crate) client: Client,
    /// A unique ID, which is used if the request has none.
    pub(crate) new_id: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    #[default]
    Empty,
    Joining,
    Syncing,
    Stable,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Member {
    instance_id: Option<String>,
    client: Client,
    session_timeout: u64,
    rebalance_timeout: u64,
    /// Names with their metadata, in the order of preference.
    protocols: Vec<(String, Bytes)>,
    assignment: Bytes,
    /// Its request at the barrier of the current phase. A waiting member sends no heartbeats and does not expire.
    #[serde(skip)]
    waiting: Option<Ticket>,
    #[serde(skip)]
    expires: u64,
}

impl Member {
    fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }

    fn topics(&self, protocol: &str) -> Option<Vec<String>> {
        let subscription = warren_kafka::decode(self.metadata(protocol)?.clone(), 0, false);
        let consumer_protocol::Subscription { mut topics, .. } = subscription.ok()?;
        topics.sort_unstable();
        Some(topics)
    }

    /// Its approximate stored size in bytes, without the assignment.
    fn size(&self, id: &str) -> usize {
        let protocols: usize = self.protocols.iter().map(|(name, metadata)| name.len() + metadata.len() + 8).sum();
        let instance = self.instance_id.as_ref().map_or(0, String::len);
        32 + id.len() + instance + self.client.id.len() + self.client.host.len() + protocols
    }
}

/// A group of the classic protocol.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClassicGroup {
    phase: Phase,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// IDs that were handed out and have not joined yet, with their expiry.
    #[serde(skip)]
    expected: BTreeMap<String, u64>,
    /// The join barrier does not open before this time.
    #[serde(skip)]
    earliest: u64,
    /// The end of the current barrier.
    #[serde(skip)]
    deadline: u64,
    #[serde(skip)]
    pub(super) is_dirty: bool,
    #[serde(skip)]
    pub(super) answers: Vec<(Ticket, Result<Answer, ErrorCode>)>,
}

impl ClassicGroup {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn expects_members(&self) -> bool {
        !self.expected.is_empty()
    }

    pub(super) const fn generation(&self) -> i32 {
        self.generation
    }

    pub(super) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    pub(super) const fn state(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "Empty",
            Phase::Joining => "PreparingRebalance",
            Phase::Syncing => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }

    pub(super) fn subscribes_to(&self, topic: &str) -> Option<bool> {
        let subscribes = |member: &Member| {
            let topics = member.protocols.first().and_then(|(name, _)| member.topics(name));
            topics.is_none_or(|topics| topics.iter().any(|name| name == topic))
        };
        (self.is_empty() || self.protocol_type == CONSUMER).then(|| self.members.values().any(subscribes))
    }

    /// The group in the form of `DescribeGroups`. Only a stable group shows its protocol and assignments.
    #[must_use]
    pub fn describe(&self, name: &str) -> describe_groups::Group {
        let is_stable = self.phase == Phase::Stable;
        let shown = |bytes: Option<&Bytes>| bytes.filter(|_| is_stable).cloned().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| describe_groups::Member {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client.id.clone(),
            client_host: member.client.host.clone(),
            member_metadata: shown(member.metadata(&self.protocol)),
            member_assignment: shown(Some(&member.assignment)),
        });
        describe_groups::Group {
            group_id: name.to_owned(),
            group_state: self.state().to_owned(),
            protocol_type: self.protocol_type.clone(),
            protocol_data: if is_stable { self.protocol.clone() } else { String::new() },
            members: members.collect(),
            ..Default::default()
        }
    }

    /// Handles `JoinGroup`. The ticket is answered unless this returns an error.
    pub(crate) fn join(&mut self, join: Join, ticket: Ticket, now: u64) -> Result<(), ErrorCode> {
        let Join { request, version, client, new_id } = join;
        if !CLASSIC_SESSION_TIMEOUTS.contains(&request.session_timeout_ms) {
            return Err(ErrorCode::INVALID_SESSION_TIMEOUT);
        }
        let session_timeout = u64::from(request.session_timeout_ms.unsigned_abs());
        // Copied, because a slice would keep the connection's whole read buffer in memory.
        let protocols = request.protocols.into_iter().map(|it| (it.name, Bytes::copy_from_slice(&it.metadata)));
        let mut member = Member {
            instance_id: request.group_instance_id,
            client,
            session_timeout,
            rebalance_timeout: u64::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout),
            protocols: protocols.collect(),
            assignment: Bytes::new(),
            waiting: None,
            expires: now + session_timeout,
        };
        let is_new = request.member_id.is_empty();
        let id = if is_new { new_id } else { request.member_id };
        let old_id = match &member.instance_id {
            Some(instance) if is_new => self.static_member(instance).cloned(),
            None if is_new || self.expected.contains_key(&id) => None,
            instance => self.check_member(&id, instance.as_deref()).map(|()| Some(id.clone()))?,
        };
        self.check_admission(&id, &member, old_id.as_deref(), &request.protocol_type)?;
        if is_new && member.instance_id.is_none() && version >= 4 {
            // A client that times out and retries would otherwise leave a member behind each time.
            if self.expected.len() >= MAX_MEMBERS {
                return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }
            self.expected.insert(id.clone(), member.expires);
            let error_code = ErrorCode::MEMBER_ID_REQUIRED;
            let response = join_group::Response { error_code, member_id: id, ..Default::default() };
            self.answers.push((ticket, Ok(Answer::Joined(response))));
            return Ok(());
        }

        self.expected.remove(&id);
        let mut keeps_generation = false;
        let known_leader = self.leader.clone();
        if let Some((old_id, old)) = old_id.and_then(|old_id| self.members.remove_entry(&old_id)) {
            let error = if is_new { ErrorCode::FENCED_INSTANCE_ID } else { ErrorCode::REBALANCE_IN_PROGRESS };
            self.answers.extend(old.waiting.map(|ticket| (ticket, Err(error))));
            keeps_generation = self.protocol_type == request.protocol_type
                && match self.phase {
                    // A restarted static member takes over its assignment, if it still wants the same topics.
                    Phase::Stable if is_new => {
                        member.metadata(&self.protocol).is_some()
                            && (self.protocol_type != CONSUMER
                                || member.topics(&self.protocol) == old.topics(&self.protocol))
                    }
                    // The leader joins again to ask for a rebalance. Other members have missed their answer.
                    Phase::Stable => old.protocols == member.protocols && id != self.leader,
                    Phase::Syncing => old.protocols == member.protocols && !is_new,
                    Phase::Empty | Phase::Joining => false,
                };
            if self.leader == old_id {
                self.leader.clone_from(&id);
            }
            self.is_dirty |= is_new;
            member.instance_id = old.instance_id;
            member.assignment = old.assignment;
        }
        self.protocol_type = request.protocol_type;
        if keeps_generation {
            self.members.insert(id.clone(), member);
            let mut response = self.joined(&id);
            if self.phase == Phase::Stable && id == self.leader {
                // A stable group would ignore a new assignment. Older clients must not learn that they lead.
                response.skip_assignment = version >= 9;
                if version < 9 {
                    response.leader = known_leader;
                    response.members = Vec::new();
                }
            }
            self.answers.push((ticket, Ok(Answer::Joined(response))));
            return Ok(());
        }
        self.members.insert(id.clone(), member);
        self.rebalance(now);
        self.members.entry(id).and_modify(|member| member.waiting = Some(ticket));
        self.try_next_generation(now);
        Ok(())
    }

    /// Checks that a member fits the limits, and shares a protocol with all members but the one that it replaces.
    fn check_admission(&self, id: &str, member: &Member, replaces: Option<&str>, kind: &str) -> Result<(), ErrorCode> {
        let others = || self.members.iter().filter(|(id, _)| Some(id.as_str()) != replaces);
        let is_shared = |(name, _): &(String, Bytes)| others().all(|(_, other)| other.metadata(name).is_some());
        let has_same_type = kind == self.protocol_type || others().next().is_none();
        let is_valid = !kind.is_empty() && member.protocols.len() <= MAX_PROTOCOLS;
        if !is_valid || !has_same_type || !member.protocols.iter().any(is_shared) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let assignments: usize = self.members.values().map(|member| member.assignment.len()).sum();
        let members: usize = others().map(|(id, other)| other.size(id)).sum();
        if others().count() >= MAX_MEMBERS || kind.len() + assignments + members + member.size(id) > MAX_GROUP_BYTES {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }
        Ok(())
    }

    /// Handles `SyncGroup`. The ticket is answered unless this returns an error.
    pub(crate) fn sync(&mut self, request: sync_group::Request, ticket: Ticket, now: u64) -> Result<(), ErrorCode> {
        let id = request.member_id;
        self.check_generation(&id, request.group_instance_id.as_deref(), request.generation_id)?;
        if request.protocol_type.is_some_and(|kind| kind != self.protocol_type)
            || request.protocol_name.is_some_and(|name| name != self.protocol)
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if self.phase == Phase::Joining {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        if self.phase == Phase::Syncing && id == self.leader {
            let members: usize = self.members.iter().map(|(id, member)| member.size(id)).sum();
            if members + request.assignments.iter().map(|it| it.assignment.len()).sum::<usize>() > MAX_GROUP_BYTES {
                return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }
            for sync_group::Assignment { member_id, assignment } in request.assignments {
                self.members.entry(member_id).and_modify(|it| it.assignment = Bytes::copy_from_slice(&assignment));
            }
            self.phase = Phase::Stable;
            self.is_dirty = true;
        }
        let replaced = self.members.get_mut(&id).and_then(|member| member.waiting.replace(ticket));
        self.answers.extend(replaced.map(|ticket| (ticket, Err(ErrorCode::REBALANCE_IN_PROGRESS))));
        if self.phase == Phase::Stable {
            for (id, ticket) in self.release(now) {
                let response = sync_group::Response {
                    protocol_type: Some(self.protocol_type.clone()),
                    protocol_name: Some(self.protocol.clone()),
                    assignment: self.members.get(&id).map(|member| member.assignment.clone()).unwrap_or_default(),
                    ..Default::default()
                };
                self.answers.push((ticket, Ok(Answer::Synced(response))));
            }
        }
        Ok(())
    }

    pub(crate) fn heartbeat(&mut self, caller: &Caller, now: u64) -> Result<(), ErrorCode> {
        self.check_generation(&caller.member_id, caller.instance_id.as_deref(), caller.epoch)?;
        self.renew(&caller.member_id, now);
        if self.phase == Phase::Joining { Err(ErrorCode::REBALANCE_IN_PROGRESS) } else { Ok(()) }
    }

    pub(super) fn renew(&mut self, id: &str, now: u64) {
        if let Some(member) = self.members.get_mut(id) {
            member.expires = now + member.session_timeout;
        }
    }

    pub(super) fn leave(&mut self, id: &str, instance: Option<&str>, now: u64) -> Result<(), ErrorCode> {
        if self.expected.remove(id).is_some() {
            return Ok(());
        }
        let by_instance = instance.filter(|_| id.is_empty()).and_then(|instance| self.static_member(instance));
        let id = by_instance.map_or(id, String::as_str).to_owned();
        self.check_member(&id, instance)?;
        self.remove(|other, _| other == id, now);
        self.try_next_generation(now);
        Ok(())
    }

    pub(super) fn check_commit(&self, caller: &Caller, is_transactional: bool) -> Result<(), ErrorCode> {
        self.check_generation(&caller.member_id, caller.instance_id.as_deref(), caller.epoch)?;
        // Members commit before they join again, but have no assignment between the barriers.
        if self.phase == Phase::Syncing && !is_transactional { Err(ErrorCode::REBALANCE_IN_PROGRESS) } else { Ok(()) }
    }

    pub(super) fn resume(&mut self, now: u64) {
        self.members.values_mut().for_each(|member| member.expires = now + member.session_timeout);
        self.restart_deadline(now);
    }

    pub(super) fn tick(&mut self, now: u64) {
        self.expected.retain(|_, expires| *expires > now);
        self.remove(|_, member| member.waiting.is_none() && member.expires <= now, now);
        if self.phase == Phase::Syncing && self.deadline <= now {
            self.remove(|_, member| member.waiting.is_none(), now);
        }
        self.try_next_generation(now);
    }

    fn static_member(&self, instance: &str) -> Option<&String> {
        self.members.iter().find(|(_, member)| member.instance_id.as_deref() == Some(instance)).map(|(id, _)| id)
    }

    fn check_member(&self, id: &str, instance: Option<&str>) -> Result<(), ErrorCode> {
        match instance.map(|instance| self.static_member(instance)) {
            Some(Some(current)) if current != id => Err(ErrorCode::FENCED_INSTANCE_ID),
            Some(Some(_)) => Ok(()),
            None if self.members.contains_key(id) => Ok(()),
            _ => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    fn check_generation(&self, id: &str, instance: Option<&str>, generation: i32) -> Result<(), ErrorCode> {
        self.check_member(id, instance)?;
        if generation == self.generation { Ok(()) } else { Err(ErrorCode::ILLEGAL_GENERATION) }
    }

    /// Removes the selected members, and starts a rebalance if there were any.
    fn remove(&mut self, is_selected: impl Fn(&str, &Member) -> bool, now: u64) {
        let removed: Vec<_> = self.members.extract_if(.., |id, member| is_selected(id, member)).collect();
        if !removed.is_empty() {
            let waiting = removed.into_iter().filter_map(|(_, member)| member.waiting);
            self.answers.extend(waiting.map(|ticket| (ticket, Err(ErrorCode::UNKNOWN_MEMBER_ID))));
            self.is_dirty = true;
            self.rebalance(now);
        }
    }

    /// Takes the requests that wait at the barrier, and restarts their members' sessions.
    fn release(&mut self, now: u64) -> Vec<(String, Ticket)> {
        let release = |(id, member): (&String, &mut Member)| {
            let ticket = member.waiting.take()?;
            member.expires = now + member.session_timeout;
            Some((id.clone(), ticket))
        };
        self.members.iter_mut().filter_map(release).collect()
    }

    fn restart_deadline(&mut self, now: u64) {
        self.deadline = now + self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or(0);
    }

    /// Enters the join phase, unless the group is in it.
    fn rebalance(&mut self, now: u64) {
        if self.phase == Phase::Joining {
            return;
        }
        for (_, ticket) in self.release(now) {
            self.answers.push((ticket, Err(ErrorCode::REBALANCE_IN_PROGRESS)));
        }
        self.earliest = if self.phase == Phase::Empty { now + INITIAL_REBALANCE_DELAY } else { now };
        self.phase = Phase::Joining;
        self.restart_deadline(now);
    }

    /// Opens the join barrier if all members have arrived or the rebalance has timed out.
    fn try_next_generation(&mut self, now: u64) {
        let is_complete = self.members.values().all(|member| member.waiting.is_some());
        let is_due = self.is_empty() || is_complete && self.earliest <= now || self.deadline <= now;
        if self.phase != Phase::Joining || !is_due {
            return;
        }
        // Static members stay until their sessions expire.
        self.remove(|_, member| member.waiting.is_none() && member.instance_id.is_none(), now);
        self.restart_deadline(now);
        let joined = self.release(now);
        if joined.is_empty() && !self.is_empty() {
            return;
        }
        if !joined.iter().any(|(id, _)| *id == self.leader) {
            self.leader = joined.first().map(|(id, _)| id.clone()).unwrap_or_default();
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.elect_protocol();
        self.phase = if self.is_empty() { Phase::Empty } else { Phase::Syncing };
        self.is_dirty = true;
        self.members.values_mut().for_each(|member| member.assignment = Bytes::new());
        for (id, ticket) in joined {
            self.answers.push((ticket, Ok(Answer::Joined(self.joined(&id)))));
        }
    }

    /// Each member votes for its most preferred protocol among those that all support.
    fn elect_protocol(&self) -> String {
        let offered = self.members.values().take(1).flat_map(|member| &member.protocols).map(|(name, _)| name);
        let shared = offered.filter(|name| self.members.values().all(|member| member.metadata(name).is_some()));
        let mut votes: BTreeMap<&String, usize> = shared.map(|name| (name, 0)).collect();
        for member in self.members.values() {
            if let Some((choice, _)) = member.protocols.iter().find(|(name, _)| votes.contains_key(name)) {
                *votes.entry(choice).or_default() += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, count)| *count).map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn joined(&self, id: &str) -> join_group::Response {
        let members = self.members.iter().map(|(id, member)| join_group::Member {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
        });
        join_group::Response {
            generation_id: self.generation,
            protocol_type: Some(self.protocol_type.clone()),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: id.to_owned(),
            members: if id == self.leader { members.collect() } else { Vec::new() },
            ..Default::default()
        }
    }
}
