//! A marker is the root of a restore. Each controller writes its markers to a directory with a random name, so a cluster
//! that was started from copied disks overwrites nothing, and its history (§5.5) tells it from the original.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_bucket::keys::cluster_directory;
use warren_bucket::{Bucket, BucketError};
use warren_membership::History;
use warren_replication::types::{Process, QueueId};

use super::document;
use super::manifest::ManifestRef;

/// Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) cluster: u64,
    /// The cluster's name.
    pub(super) name: String,
    /// The random ID of the controller's term.
    pub(super) controller: u64,
    /// A majority confirmed the controller after this time.
    pub(super) time: u64,
    /// No earlier controller of the same cluster has a marker with a later time.
    pub(super) took_over: u64,
    pub(super) history: History,
    /// The earliest restorable time.
    pub(super) since: u64,
    /// The restorable point.
    pub(super) point: Option<u64>,
    /// Ascending by time.
    pub(super) manifests: Vec<ManifestRef>,
    /// The manifests account for all queues with lower IDs.
    pub(super) next_queue: QueueId,
    /// The processes that have published heads, by their random IDs.
    pub(super) authors: BTreeMap<u64, Author>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Author {
    pub(super) process: Process,
    pub(super) pages: usize,
    /// When the controller found that the catalog had replaced the process.
    pub(super) retired_at: Option<u64>,
}

impl Marker {
    pub(super) fn directory(&self) -> String {
        format!("{}/{:016x}", directory(self.cluster), self.controller)
    }

    pub(super) fn key(&self) -> String {
        format!("{}/{:015}", self.directory(), self.time)
    }

    /// Whether the other marker is from an earlier controller of the same cluster. Histories alone do not show that: a
    /// copy continues the history of an original whose catalog is idle, but that original keeps writing.
    pub(super) fn succeeds(&self, other: &Self) -> bool {
        self.controller != other.controller && self.history.continues(&other.history) && other.time <= self.took_over
    }
}

fn directory(cluster: u64) -> String {
    format!("{}/markers", cluster_directory(cluster))
}

/// The keys of a cluster's markers by their directories, oldest first.
pub(super) async fn list(bucket: &Bucket, cluster: u64) -> Result<BTreeMap<String, Vec<String>>, BucketError> {
    let mut directories = BTreeMap::<_, Vec<_>>::new();
    for listed in bucket.list(&directory(cluster)).await? {
        let directory = listed.key.rsplit_once('/').unwrap_or_default().0.to_owned();
        directories.entry(directory).or_default().push(listed.key);
    }
    Ok(directories)
}

/// The newest intact marker among the keys of one directory.
pub(super) async fn newest(bucket: &Bucket, keys: &[String]) -> Result<Marker, BucketError> {
    let mut result = Err(BucketError::Missing("a marker".to_owned()));
    for key in keys.iter().rev() {
        result = document::get(bucket, key).await;
        if !matches!(result, Err(BucketError::Missing(_) | BucketError::Damaged(_))) {
            break;
        }
    }
    result
}
