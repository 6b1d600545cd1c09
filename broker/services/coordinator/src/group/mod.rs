//! Groups as pure state machines. Time is an argument, in milliseconds of a monotonic clock.
//!
//! - `classic.rs`: the join and sync barriers of groups whose leader assigns the partitions
//! - `consumer.rs`: groups whose partitions the coordinator assigns (KIP-848); `assignor.rs`: how it assigns them
//! - `pattern.rs`: the patterns of subscriptions
//! - `summary.rs`: a group as operators see it
//!
//! The serialized fields are the durable state. A machine sets `is_dirty` when they must be stored before any reply
//! is sent. Deadlines are not stored: a new coordinator grants every member a whole timeout.

mod assignor;
mod classic;
mod consumer;
mod pattern;
mod summary;

use serde::{Deserialize, Serialize};
use warren_kafka::ErrorCode;

pub use assignor::Assignor;
pub use classic::ClassicGroup;
pub(crate) use classic::{Answer, Join, Ticket};
pub use consumer::{ConsumerGroup, ConsumerMember, Heartbeat, HeartbeatReply, Partitions, Subscription, Topic, Topics};
pub use pattern::compile_pattern;
pub use summary::{GroupSummary, MemberSummary};

/// The client behind a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Its `client.id`.
    pub id: String,
    /// Its IP address.
    pub host: String,
}

/// The sender of a request, as it identifies itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Its member ID; empty if it is not a member.
    pub member_id: String,
    /// Its `group.instance.id`, if it is a static member.
    pub instance_id: Option<String>,
    /// Its generation or member epoch; negative if it is not a member.
    pub epoch: i32,
}

/// A group of either protocol. An empty group takes the protocol of the next member that joins.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Group {
    /// A group of the classic protocol.
    Classic(ClassicGroup),
    /// A group of the consumer protocol.
    Consumer(ConsumerGroup),
}

impl Default for Group {
    fn default() -> Self {
        Self::Classic(ClassicGroup::default())
    }
}

impl Group {
    /// Whether it has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_empty(),
            Self::Consumer(group) => group.members().is_empty(),
        }
    }

    /// Whether any member consumes from the topic. Returns `None` if the members are not consumers.
    #[must_use]
    pub fn subscribes_to(&self, topic: &str) -> Option<bool> {
        match self {
            Self::Classic(group) => group.subscribes_to(topic),
            Self::Consumer(group) => Some(group.topics().values().any(|known| known.name == topic)),
        }
    }

    /// The classic group that a new member joins.
    pub(crate) fn join_classic(&mut self) -> Result<&mut ClassicGroup, ErrorCode> {
        if matches!(self, Self::Consumer(_)) && self.is_empty() {
            *self = Self::default();
        }
        self.classic().map_err(|_| ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
    }

    /// The classic group of an existing member.
    pub(crate) fn classic(&mut self) -> Result<&mut ClassicGroup, ErrorCode> {
        match self {
            Self::Classic(group) => Ok(group),
            Self::Consumer(_) => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    pub(crate) fn consumer_heartbeat(&mut self, heartbeat: Heartbeat, now: u64) -> Result<HeartbeatReply, ErrorCode> {
        match self {
            Self::Consumer(group) => group.heartbeat(heartbeat, now),
            Self::Classic(_) if heartbeat.epoch != 0 => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Self::Classic(group) if !group.is_empty() => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            Self::Classic(_) => {
                let mut group = ConsumerGroup::default();
                let reply = group.heartbeat(heartbeat, now)?;
                *self = Self::Consumer(group);
                Ok(reply)
            }
        }
    }

    /// Removes a member. Operators name a static member by its instance ID alone.
    pub(crate) fn leave(&mut self, id: &str, instance: Option<&str>, now: u64) -> Result<(), ErrorCode> {
        let is_named = |other: &str, member: &ConsumerMember| match instance {
            Some(_) => member.instance_id.as_deref() == instance && (id.is_empty() || id == other),
            None => id == other,
        };
        match self {
            Self::Classic(group) => group.leave(id, instance, now),
            Self::Consumer(group) => group.remove(is_named).then_some(()).ok_or(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    /// Checks that the caller may commit offsets. A caller that is no member may do so in an empty group, or within
    /// a transaction, where its transactional ID fences it instead.
    pub(crate) fn check_commit(&self, caller: &Caller, is_transactional: bool) -> Result<(), ErrorCode> {
        let is_anonymous = caller.member_id.is_empty() && caller.instance_id.is_none();
        if caller.epoch < 0 && (self.is_empty() || is_transactional && is_anonymous) {
            return Ok(());
        }
        match self {
            Self::Classic(group) => group.check_commit(caller, is_transactional),
            Self::Consumer(group) => match group.check_epoch(&caller.member_id, caller.epoch) {
                // Producers do not know the errors of the consumer protocol.
                Err(ErrorCode::STALE_MEMBER_EPOCH) if is_transactional => Err(ErrorCode::ILLEGAL_GENERATION),
                other => other,
            },
        }
    }

    /// Restarts the session timeout of a member, if it exists. The deadlines of a rebalance stay.
    pub(crate) fn renew(&mut self, id: &str, now: u64) {
        match self {
            Self::Classic(group) => group.renew(id, now),
            Self::Consumer(group) => group.renew(id, now),
        }
    }

    /// Restarts all timeouts of a group that was loaded.
    pub(crate) fn resume(&mut self, now: u64) {
        match self {
            Self::Classic(group) => group.resume(now),
            Self::Consumer(group) => group.resume(now),
        }
    }

    /// Acts on the timeouts that have passed.
    pub(crate) fn tick(&mut self, now: u64) {
        match self {
            Self::Classic(group) => group.tick(now),
            Self::Consumer(group) => group.tick(now),
        }
    }

    /// Whether it has neither members nor clients that are about to join.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_empty() && !matches!(self, Self::Classic(group) if group.expects_members())
    }

    /// Whether the durable state has changed since the last call.
    pub(crate) fn take_dirty(&mut self) -> bool {
        std::mem::take(match self {
            Self::Classic(group) => &mut group.is_dirty,
            Self::Consumer(group) => &mut group.is_dirty,
        })
    }

    /// The answers to joins and syncs that have become due.
    pub(crate) fn take_answers(&mut self) -> Vec<(Ticket, Result<Answer, ErrorCode>)> {
        self.classic().map(|group| std::mem::take(&mut group.answers)).unwrap_or_default()
    }
}
