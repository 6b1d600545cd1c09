//! A manifest has the contents of a backup other than messages.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_bucket::keys::cluster_directory;
use warren_catalog::State;
use warren_types::{QueueId, WallTime};

use super::declarations::Missed;
use super::timeline::Reading;
use crate::save::{Scope, definitions, selected};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The cluster's name.
    pub(super) cluster: String,
    pub(super) definitions: Value,
    pub(super) queues: Vec<ListedQueue>,
    pub(super) missed: Option<Missed>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ListedQueue {
    pub(super) id: QueueId,
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) is_archived: bool,
    /// The queue existed at this time. Set if the controller has seen its declaration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) declared_by: Option<WallTime>,
}

/// The name of a queue or another definition, with its virtual host.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScopedName {
    pub(super) vhost: String,
    pub(super) name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    Queue,
    Stream,
    Delayed,
}

impl Manifest {
    pub(super) fn of(catalog: &State, cluster: String, rabbitmq_version: &str, missed: Option<Missed>) -> Self {
        let everything = Scope::default();
        let queues = selected(catalog, &everything).map(|(id, queue)| ListedQueue {
            id,
            vhost: queue.vhost.clone(),
            name: queue.name.clone(),
            kind: match (queue.is_stream(), queue.is_delay_queue()) {
                (true, _) => Kind::Stream,
                (_, true) => Kind::Delayed,
                _ => Kind::Queue,
            },
            is_archived: catalog.archiving(id).is_some(),
            declared_by: None,
        });
        Self {
            definitions: definitions(catalog, &cluster, rabbitmq_version),
            cluster,
            queues: queues.collect(),
            missed,
        }
    }
}

/// A marker's reference to a manifest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ManifestRef {
    /// When it was taken, or later after a clock error, so that keys ascend.
    pub(super) time: WallTime,
    pub(super) digest: String,
    /// The previous manifest was still accurate at this time.
    pub(super) changed_after: WallTime,
    /// The restorable point when it was taken. The archives of the queues that it drops are complete up to there.
    pub(super) point: WallTime,
    /// See [`Self::period`]. Release 0.5.0 does not write it.
    pub(super) period: Option<Range<Reading>>,
}

impl ManifestRef {
    /// The period in which the definitions changed to those of this manifest.
    pub(super) fn period(&self) -> Range<Reading> {
        self.period.clone().unwrap_or(Reading { era: 0, time: self.changed_after }..Reading { era: 0, time: self.time })
    }

    pub(super) fn key(&self, cluster: u64) -> String {
        format!("{}/{:015}-{}", directory(cluster), self.time.as_millis(), self.digest)
    }
}

pub(super) fn directory(cluster: u64) -> String {
    format!("{}/manifests", cluster_directory(cluster))
}
