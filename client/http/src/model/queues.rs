//! The JSON types of queues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Backlog, DiskPin, PauseRow};

/// One queue, cluster-wide.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueRow {
    /// Its name.
    pub name: String,
    /// Its virtual host.
    pub vhost: String,
    /// Its id. A queue that is declared again under the same name gets another one.
    pub id: u64,
    /// `classic`, `quorum` or `stream`.
    #[serde(default, rename = "type")]
    pub kind: String,
    /// The mode of its plan, such as `mirror`.
    pub mode: String,
    /// The node that leads it, if one does.
    pub leader: Option<String>,
    /// The other nodes that should have a copy.
    pub mirrors: Vec<String>,
    /// The in-sync set: the nodes that have all of it, including the leader.
    pub in_sync: Vec<String>,
    /// How many nodes must be in sync for a confirm. Nodes of earlier releases do not report it.
    #[serde(default)]
    pub min_in_sync: Option<u32>,
    /// Nodes that its policy does not want it on. They keep their copies until the new replicas are
    /// in sync.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<String>,
    /// Backups that trail the leader within `max-lag`, with the confirmed messages that they lack:
    /// these would be lost if the leader failed now.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub trailing: BTreeMap<String, LagRow>,
    /// Mirrors that are not in sync, as the leader sees them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lagging: BTreeMap<String, LaggingRow>,
    /// The last takeover by a replica that may have lacked messages, until it is acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean: Option<UncleanRow>,
    /// Earlier takeovers of this kind that are not acknowledged, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unclean_before: Vec<UncleanRow>,
    /// The leader's epoch.
    pub epoch: u64,
    /// `running`, or one word that says why it is not.
    pub state: String,
    /// Why it is not running normally, why mirrors are not in sync, and why its backlog needs attention.
    pub why: String,
    /// Set while its deliveries are paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<PauseRow>,
    /// Set if the queue is archived, or has offloaded messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<QueueArchive>,
    /// The causes that keep its log from shrinking.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_pins: Vec<DiskPin>,
    /// How well its consumers keep up.
    #[serde(default)]
    pub backlog: Backlog,
    /// Messages ready to be delivered.
    pub ready: u64,
    /// Messages delivered and not acknowledged.
    pub unacked: u64,
    /// Consumers on all nodes.
    pub consumers: u32,
    /// Bytes of ready and unacknowledged messages.
    pub bytes: u64,
    /// Recent messages per second.
    pub rates: Rates,
    /// Messages that are reserved for other sites. `unacked` includes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<SiteShare>,
    /// Its partitions, if it has several. The counts and rates above are their sums, and the replicas are those of
    /// partition 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<PartitionRow>,
}

/// One partition of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionRow {
    /// Its number, from 0.
    pub partition: u16,
    /// It was added recently, and delivers no groups until lower partitions have delivered their earlier messages.
    pub holds_groups: bool,
    /// Its replicas and counts. Only partition 0 counts the consumers.
    #[serde(flatten)]
    pub row: QueueRow,
}

impl QueueRow {
    /// The parts that are replicated separately: its partitions, or the queue itself.
    pub fn parts(&self) -> impl Iterator<Item = &Self> {
        self.partitions.iter().map(|partition| &partition.row).chain(self.partitions.is_empty().then_some(self))
    }

    /// Whether some of the nodes that its policy asks for do not have it in sync yet.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.parts().any(|part| {
            let has_it = |node: &String| part.in_sync.contains(node) || part.trailing.contains_key(node);
            part.leader.is_none() || !part.leaving.is_empty() || !part.mirrors.iter().all(has_it)
        })
    }
}

/// How far a backup trails the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LagRow {
    /// Confirmed messages that it lacks.
    pub messages: u64,
    /// Bytes of the log that it lacks.
    pub bytes: u64,
    /// Seconds since the oldest of these messages was confirmed.
    pub seconds: f64,
    /// Whether the lag has reached `max-lag`, so that confirms wait for the backup.
    pub at_limit: bool,
}

/// A mirror that is not in sync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingRow {
    /// `unsynchronised` (its copy waits for `warren queues sync`), `syncing`, `comparing` or
    /// `unreachable`.
    pub state: String,
    /// The same in a sentence.
    pub why: String,
    /// The last entry of the queue's log that the mirror is known to have.
    pub entry: u64,
    /// The last entry of the queue's log.
    pub of: u64,
}

/// `POST /api/queues/{vhost}/{name}/actions`, as in RabbitMQ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueAction {
    /// `sync`, `cancel_sync`, `elect` (any replica may become the leader), `acknowledge` (takeovers), `restart`,
    /// `hand_over`, `add_replica` or `delete_replica`.
    pub action: String,
    /// The node of the replica, or the next leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// A takeover after which messages may be missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanRow {
    /// The node that took over.
    pub node: String,
    /// The node that led the queue before.
    pub former: Option<String>,
    /// The epoch that began with the takeover.
    pub epoch: u64,
    /// When it happened, in milliseconds since 1970.
    pub time: u64,
    /// All messages below this offset are there. If it is 0, any message may be missing.
    pub kept_below: u64,
    /// The first offset that was assigned after the takeover.
    pub next_from: u64,
    /// Upper bounds of what is missing: messages, bytes, milliseconds; `null` means no bound.
    pub at_most: Option<[Option<u64>; 3]>,
    /// The same in a sentence.
    pub says: String,
}

/// Rates of messages per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rates {
    /// Taken from publishers.
    pub publish: f64,
    /// Handed to consumers.
    pub deliver: f64,
    /// Removed from the queue: acknowledged, expired, purged, …
    pub settle: f64,
}

/// Counters of a queue since its current leader took over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueStats {
    /// Messages taken from publishers.
    pub published: Count,
    /// Deliveries to consumers that acknowledge.
    pub delivered: Count,
    /// Deliveries to those that do not.
    pub delivered_no_ack: Count,
    /// Messages fetched with `basic.get`.
    pub got: Count,
    /// `basic.get` requests that found no message.
    pub got_nothing: Count,
    /// Deliveries of messages that may have been delivered before.
    pub redelivered: Count,
    /// Messages acknowledged.
    pub acked: Count,
}

/// A counter and its recent rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Count {
    /// The total.
    pub count: u64,
    /// The rate per second.
    pub rate: f64,
}

/// A node's report to the other nodes on the queues that it leads, by queue id:
/// `GET /api/local/queues`.
pub type LocalQueues = BTreeMap<u64, LocalQueue>;

/// The leader's part of a [`QueueRow`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalQueue {
    /// `running`, or one word that says why it is not.
    pub state: String,
    /// Why it is not running normally.
    pub why: String,
    /// Mirrors that are not in sync.
    pub lagging: BTreeMap<String, LaggingRow>,
    /// Backups that trail within `max-lag`.
    pub trailing: BTreeMap<String, LagRow>,
    /// Messages ready to be delivered.
    pub ready: u64,
    /// Messages delivered and not acknowledged.
    pub unacked: u64,
    /// Consumers on all nodes.
    pub consumers: u32,
    /// Bytes of ready and unacknowledged messages.
    pub bytes: u64,
    /// Recent messages per second.
    pub rates: Rates,
    /// How fast `ready` and `unacked` change, per second. Nodes of earlier releases do not report it.
    #[serde(default)]
    pub growth: [f64; 2],
    /// Counters since the leader took over. Nodes of the first release do not report them.
    #[serde(default)]
    pub stats: QueueStats,
    /// The exclusive or the single active consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sole_consumer: Option<SoleConsumerRow>,
    /// The property `timestamp` of the next message, if the leader has that in memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head_timestamp: Option<u64>,
    /// Set if the queue is archived, or has offloaded messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<QueueArchive>,
    /// The causes that keep its log from shrinking.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_pins: Vec<DiskPin>,
    /// How well the consumers keep up. Nodes of earlier releases do not report it.
    #[serde(default)]
    pub backlog: Backlog,
    /// Dead letters, due messages and notifications that wait for a target queue, a route or replicas.
    #[serde(default)]
    pub deferred: u64,
    /// All messages that are not settled, including those in transit to another queue. Earlier releases do not report it.
    #[serde(default)]
    pub live: u64,
    /// Message groups that have messages in the queue.
    #[serde(default)]
    pub groups: u64,
    /// Messages dropped since the queue was declared, by reason. Reasons without any are left out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub discarded: BTreeMap<String, u64>,
    /// Like `discarded`, but for all reasons for which messages have left the queue or were not stored again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: BTreeMap<String, u64>,
    /// Messages that are reserved for other sites.
    pub sites: Vec<SiteShare>,
}

/// Where the log of an archived queue is stored. All sizes are approximate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueArchive {
    /// The bytes that wait for their upload.
    pub unarchived_bytes: u64,
    /// The bytes that only the bucket holds.
    pub offloaded_bytes: u64,
    /// The bytes on the leader's disk, including the unarchived ones.
    pub local_bytes: u64,
    /// The feature because of which the policy key `local-bytes` has no effect on the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_local_by: Option<String>,
}

/// The only consumer of a queue that gets messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoleConsumerRow {
    /// The id of its node.
    pub node: u64,
    /// Its number there.
    pub number: u64,
    /// Its tag.
    pub tag: String,
    /// Whether it has asked for that. Otherwise it is the single active consumer.
    pub is_exclusive: bool,
}

/// The part of a queue that is reserved for another site.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SiteShare {
    /// The site's name.
    pub site: String,
    /// Messages reserved for it.
    pub consigned: u64,
    /// Whether a link of the site is connected to the queue.
    pub linked: bool,
    /// Messages that the site has taken over since the queue's last change of leader.
    #[serde(default)]
    pub moved: u64,
    /// The same per second, recently.
    #[serde(default)]
    pub rate: f64,
}
