//! A marker is the root of a restore. Each controller writes its markers to a directory with a random name, so a cluster
//! that was started from copied disks overwrites nothing, and its history (§5.5) tells it from the original.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_bucket::keys::cluster_directory;
use warren_bucket::{Bucket, BucketError};
use warren_membership::History;
use warren_replication::types::{Process, QueueId, is_ahead};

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
    /// The times that the cluster's clock passes twice, because it was set back.
    #[serde(default)]
    pub(super) repeated: Vec<Range<u64>>,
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

    /// Records it if the clock was set back since an earlier round. `round` is the usual maximum of milliseconds between
    /// two rounds.
    pub(super) fn observe_clock(&mut self, now: u64, round: u64) {
        self.repeated.retain(|times| times.end >= self.since);
        if !is_ahead(self.time, now) {
            return;
        }
        let end = self.time.saturating_add(round);
        match self.repeated.iter_mut().find(|times| times.contains(&now)) {
            Some(known) => known.end = known.end.max(end),
            None => self.repeated.push(now.saturating_sub(round)..end),
        }
        // The queues of a postdated manifest exist already, so restores from now on must include them.
        for manifest in &mut self.manifests {
            manifest.changed_after = manifest.changed_after.min(now.saturating_sub(round));
        }
    }

    /// The highest timestamp that the clock had given out before it was set back and reached `time`; 0 if it was not.
    pub(super) fn repeated_until(&self, time: u64) -> u64 {
        self.repeated.iter().filter(|times| times.contains(&time)).map(|times| times.end).max().unwrap_or(0)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_set_back_is_recorded_once_for_the_restore_window() {
        let mut marker = Marker { time: 100_000, ..Marker::default() };
        marker.observe_clock(96_000, 1_000);
        assert!(marker.repeated.is_empty());
        for now in [30_000, 31_000, 200_000] {
            marker.observe_clock(now, 1_000);
            assert_eq!(marker.repeated.len(), 1);
        }
        assert_eq!(
            [20_000, 29_500, 100_000, 101_000].map(|time| marker.repeated_until(time)),
            [0, 101_000, 101_000, 0]
        );
        marker.since = 150_000;
        marker.observe_clock(200_000, 1_000);
        assert!(marker.repeated.is_empty());
    }
}
