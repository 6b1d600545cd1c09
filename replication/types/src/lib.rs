//! The protocol's basic types (§1): nodes and their processes, log positions, a queue's assignment in the catalog, and leases.
//!
//! Most crates need nothing else of the replication protocol, so a change of the protocol does not rebuild them.

pub mod capability;
pub mod lease;
pub mod mutation;
mod plural;
pub mod rare;
mod time;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use plural::plural;
pub use time::{CLOCK_TOLERANCE, Clock, MAX_CLOCK_SKEW, Moment, Span, WallTime, is_ahead};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The number that follows this one.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// The previous number, saturating at 0.
            #[must_use]
            pub const fn before(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// A queue's identity. Ids grow and are never reused: a queue declared again under the same
    /// name has a new one (§1).
    QueueId
);
number!(
    /// A node's permanent ID: a stable hash of its configured name.
    NodeId
);
number!(
    /// A node's disk identity, chosen at random when its data directory is created (§1).
    Incarnation
);
number!(
    /// One run of a node's process. It is made durable and registered in the catalog before the
    /// process answers any request about a queue (§1).
    Boot
);
number!(
    /// The term of one process as leader of a queue, assigned by the catalog (§1).
    Epoch
);
number!(
    /// Grows with every change of a queue's catalog entry within an epoch (§1).
    Version
);
number!(
    /// The place of an entry in a queue's log. Indices start at 1 and have no gaps; 0 means "none"
    /// (§1).
    Index
);
number!(
    /// A message's permanent number in its queue, from 0 (§1).
    Offset
);

/// The position of the partition number in a queue ID. The 256 partitions of a queue keep its IDs below 2⁵³, so
/// JavaScript represents them exactly.
const PARTITION_SHIFT: u32 = 44;

impl QueueId {
    /// The ID of the queue that this is a partition of. It is also the ID of partition 0, and a queue that
    /// is not partitioned is its own base. Only base IDs are assigned in ascending order.
    #[must_use]
    pub const fn base(self) -> Self {
        Self(self.0 & ((1 << PARTITION_SHIFT) - 1))
    }

    /// The number of this partition, from 0.
    #[must_use]
    pub const fn partition(self) -> u16 {
        (self.0 >> PARTITION_SHIFT) as u16
    }

    /// The ID of a partition of the same queue.
    #[must_use]
    pub const fn with_partition(self, partition: u16) -> Self {
        Self(self.base().0 | (partition as u64) << PARTITION_SHIFT)
    }
}

/// One disk of one node. In-sync and eligible sets consist of these (§1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Its disk.
    pub incarnation: Incarnation,
}

/// One process of one node. Each epoch is led by one (§4.0).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Process {
    /// The node.
    pub node: NodeId,
    /// Its disk.
    pub incarnation: Incarnation,
    /// The run of the process.
    pub boot: Boot,
}

impl Process {
    /// The disk that this process writes to.
    #[must_use]
    pub const fn member(self) -> Member {
        Member { node: self.node, incarnation: self.incarnation }
    }
}

/// The amount of confirmed data that a trailing replica lacks, or may lack. As a limit, it applies as soon as any of
/// its bounds is reached (§4.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lag {
    /// Messages.
    pub messages: u64,
    /// Bytes of log.
    pub bytes: u64,
    /// Microseconds between the oldest and the newest of these messages. In a measured lag, the age
    /// of the oldest.
    pub micros: u64,
}

impl Lag {
    /// Whether everything that the other limit allows is within this one too.
    #[must_use]
    pub const fn allows(&self, other: &Self) -> bool {
        self.messages >= other.messages && self.bytes >= other.bytes && self.micros >= other.micros
    }

    /// Whether this lag is close to the limit, so that one more entry might exceed it.
    #[inline]
    #[must_use]
    pub fn is_near(&self, limit: &Self) -> bool {
        let near = |now: u64, limit: u64| now > limit - limit / 8;
        near(self.messages, limit.messages) || near(self.bytes, limit.bytes) || near(self.micros, limit.micros)
    }
}

/// Lists the bounds of a limit that are set, or all values of a measured lag.
impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = |n: u64| (n < u64::MAX).then_some(n);
        let parts = [
            bound(self.messages).map(|n| plural(n, "message")),
            bound(self.bytes).map(|n| plural(n, "byte")),
            bound(self.micros).map(|n| Span(n / 1_000).to_string()),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        f.write_str(&parts.join(" or "))
    }
}

/// Where a replica's log ends. All of it is on disk. The catalog uses this to elect a replica that
/// may lack committed entries (§6.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogEnd {
    /// The last entry. The longest log is the one with the highest last entry.
    pub last: Position,
    /// Below this offset, no message of the queue is missing in this log. 0 if nothing is known.
    pub kept: Offset,
    /// The offset that this replica would assign to its next message. No other log has assigned this offset or a higher
    /// one.
    pub next: Offset,
}

/// A process's report that it cannot read all of its replica (§5.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Damage {
    /// The first unreadable entry. 0 means that the replica is unusable as a leader.
    pub entry: Index,
    /// Whether the replica is lost from that entry on: it is unknown which entries it had acknowledged, so it must
    /// leave the in-sync, eligible and trailing sets. If false, other replicas can supply the missing entries.
    pub lost: bool,
    /// Whether it is lost because an earlier process acknowledged entries on receipt, and crashed before syncing them
    /// all (§5.7). The remaining entries are readable.
    pub unsynced: bool,
}

/// The condition under which a queue's data counts as durable (§1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    /// Synced to disk.
    #[default]
    Fsync,
    /// Received, and not lost by this process. The fsync follows later.
    Memory,
    /// Like `Memory`, for a queue that does not outlive the process. No later process needs to detect a loss.
    Transient,
}

/// A queue's replication state in the applied catalog (§1). It is adopted atomically, never field by field (§4.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Assignment {
    /// The epoch.
    pub epoch: Epoch,
    /// Grows with every change within the epoch. Changes are compare-and-set on (epoch, version).
    pub version: Version,
    /// The leader, or `None` while the queue is down (§6.3).
    pub leader: Option<Process>,
    /// The nodes that should hold the queue, best leader first.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas; the leader is always among them.
    pub isr: BTreeSet<Member>,
    /// Members safe to lead while the in-sync set is below the minimum (KIP-966).
    pub eligible: BTreeSet<Member>,
    /// How many in-sync members the catalog must show before anything commits.
    pub min_in_sync: u32,
    /// The condition under which replicas report entries as durable, which defines the meaning of a confirm.
    pub durability: Durability,
    /// The leader of the previous epoch, whose lease may have to expire first (§6.7).
    pub predecessor: Option<Process>,
    /// Whether the predecessor released its lease for the queue, so that the new leader need not wait for it (§6.5).
    pub predecessor_released: bool,
    /// How far commits may run ahead of trailing members. With `None` they may not, and no new
    /// member trails.
    pub max_lag: Option<Lag>,
    /// Members that are not in sync and may lack committed entries, but never more than `max_lag`
    /// (§4.2).
    pub trailing: BTreeSet<Member>,
    /// Whether any replica may lead if no member of the in-sync and eligible sets is left (§6.3).
    pub last_resort: bool,
    /// The last epoch whose leader may have lacked committed entries (§6.3), or 0. The first leader
    /// from that epoch on marks this in the log.
    pub unclean: Epoch,
    /// With manual synchronization, the members whose rebuild an operator has allowed (§5.3). With `None`, rebuilds are
    /// automatic.
    pub manual: Option<BTreeSet<Member>>,
    /// While the queue has no leader: the candidates that may lack committed entries, each with the end of its log.
    pub offers: BTreeMap<Process, LogEnd>,
    /// The processes whose copy is damaged. They are not elected (§5.4).
    pub damaged: BTreeMap<Process, Damage>,
}

impl Assignment {
    /// Whether too few members are in sync for anything to commit (§4.5).
    #[inline]
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.isr.len() < self.min_in_sync as usize
    }

    /// Whether this disk is in the in-sync, eligible or trailing set. Its copy may then not be
    /// replaced (§5.3).
    #[inline]
    #[must_use]
    pub fn counts(&self, member: &Member) -> bool {
        self.may_lead(member) || self.trailing.contains(member)
    }

    /// Whether this disk has every committed entry by the protocol's rules, so that it can be elected (§6.2).
    #[inline]
    #[must_use]
    pub fn may_lead(&self, member: &Member) -> bool {
        self.isr.contains(member) || self.eligible.contains(member)
    }

    /// Whether this disk should have a copy. If not, it drops the one that it has (§6.6).
    #[inline]
    #[must_use]
    pub fn keeps(&self, member: Member) -> bool {
        self.replicas.contains(&member.node) || self.may_lead(&member)
    }

    /// The damage of the queue's replicas, excluding copies that a node only retains after a move (§6.6).
    pub fn damaged_replicas(&self) -> impl Iterator<Item = (&Process, &Damage)> {
        self.damaged.iter().filter(|(process, _)| self.keeps(process.member()))
    }

    /// Whether this process can read all of its copy, as far as the catalog knows (§5.4). Otherwise
    /// it must not be elected.
    #[inline]
    #[must_use]
    pub fn is_sound(&self, process: &Process) -> bool {
        !self.damaged.contains_key(process)
    }

    /// If every member that could lead has crashed with acknowledged but unsynced entries (§5.7), returns the processes
    /// that have restarted with the rest of their log. Members whose replica is unusable, or whose disk is permanently
    /// gone, are omitted.
    #[must_use]
    pub fn unsynced(&self, is_gone: impl Fn(&Member) -> bool) -> Option<Vec<Process>> {
        let mut back = Vec::new();
        for member in self.isr.iter().chain(&self.eligible) {
            let damage = self.damaged.iter().find(|(process, damage)| process.member() == *member && damage.unsynced);
            match damage {
                Some((process, damage)) => back.extend(Some(*process).filter(|_| damage.entry > Index(0))),
                None if self.durability == Durability::Memory && is_gone(member) => {}
                None => return None,
            }
        }
        Some(back)
    }

    /// Whether no replica could take over from the leader, because none of them is within `max-lag`
    /// (§4.2).
    #[inline]
    #[must_use]
    pub fn lacks_backup(&self) -> bool {
        self.max_lag.is_some() && self.trailing.is_empty() && self.replicas.len() > 1
    }
}

/// A position in a log: the entry's epoch and index. `Position::default()` is
/// the empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The epoch that the entry was appended in.
    pub epoch: Epoch,
    /// Its index.
    pub index: Index,
}

/// A publisher's session (§1). Sessions are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Session {
    /// The entry node's process.
    pub process: Process,
    /// The connection to that process. Its number is never reused there.
    pub connection: u64,
    /// The channel number.
    pub channel: u16,
    /// How many times this channel number was opened before on the connection.
    pub opened: u32,
    /// The source of its messages.
    pub kind: SessionKind,
}

/// The source of a session's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SessionKind {
    /// New messages.
    #[default]
    Client,
    /// Messages from another site, each with its position there. Only a node's own links have this kind.
    SiteLink,
    /// Messages from a backup or from the active site, each with its position there. Consumers may have had
    /// them before.
    Restore,
    /// Messages that an operator moves from another queue. The leader refuses one whose arrival would remove a message,
    /// and all that follow it in the same publish.
    Move,
}

/// Consecutive publishes of a session that are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Confirm {
    /// The first sequence number.
    pub first: u64,
    /// The last sequence number.
    pub last: u64,
    /// The offset of the first message; the others follow without gaps. `None` if the messages were
    /// deduplicated, if the leader runs an earlier release, or if they were sent again after their commit and
    /// have no named producer.
    pub offset: Option<Offset>,
}

impl Confirm {
    /// Appends this to a list, and extends the last item if it follows directly.
    #[inline]
    pub fn append_to(self, confirms: &mut Vec<Self>) {
        match confirms.last_mut() {
            Some(last) if last.last.checked_add(1) == Some(self.first) && last.offset_of(self.first) == self.offset => {
                last.last = self.last;
            }
            _ => confirms.push(self),
        }
    }

    /// The offset of the message with this sequence number, which is at least `first`.
    #[inline]
    #[must_use]
    pub fn offset_of(&self, sequence: u64) -> Option<Offset> {
        self.offset.map(|offset| Offset(offset.0.wrapping_add(sequence - self.first)))
    }

    /// The first and the last sequence number.
    #[must_use]
    pub const fn range(&self) -> (u64, u64) {
        (self.first, self.last)
    }
}

/// In the logs and peer messages of all releases, bits 61 to 63 of a connection number hold the session's kind.
const KIND_SHIFT: u32 = 61;

impl Session {
    /// The connection of a node's mover, which no client has.
    const MOVER: u64 = u64::MAX;

    /// The session in which a process publishes dead letters and due messages (§4.7).
    #[must_use]
    pub const fn mover(process: Process) -> Self {
        Self::new(process, Self::MOVER, 0, 0)
    }

    /// Whether this is the session of a [mover](Self::mover).
    #[must_use]
    pub const fn is_mover(&self) -> bool {
        self.connection == Self::MOVER
    }

    /// A client's session.
    #[must_use]
    pub const fn new(process: Process, connection: u64, channel: u16, opened: u32) -> Self {
        Self { process, connection, channel, opened, kind: SessionKind::Client }
    }

    /// The connection number and the kind, as they are stored and sent.
    #[must_use]
    pub const fn encoded_connection(&self) -> u64 {
        let kind = match self.kind {
            SessionKind::Client => 0,
            SessionKind::Move => 0b001,
            SessionKind::SiteLink => 0b010,
            SessionKind::Restore => 0b011,
        };
        self.connection | kind << KIND_SHIFT
    }

    /// The inverse of [`Self::encoded_connection`].
    #[must_use]
    pub const fn decode_connection(encoded: u64) -> (u64, SessionKind) {
        let number = encoded & ((1 << KIND_SHIFT) - 1);
        match encoded >> KIND_SHIFT {
            0b001 => (number, SessionKind::Move),
            0b010 => (number, SessionKind::SiteLink),
            0b011 => (number, SessionKind::Restore),
            _ => (encoded, SessionKind::Client),
        }
    }
}
