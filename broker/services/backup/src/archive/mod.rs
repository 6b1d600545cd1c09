//! Continuous backup. The archiver uploads the logs of queues; this module adds all else that a restore needs, and reads
//! a past state back.
//!
//! | Key under `CLUSTER/` | Author | Contents |
//! | --- | --- | --- |
//! | `heads/PROCESS/PAGE` | Each node | The committed runs of the queues that it leads |
//! | `manifests/TIME-DIGEST` | The controller | Definitions and queue IDs |
//! | `markers/CONTROLLER/TIME` | The controller | The restorable point, and the manifests and heads that it rests on |
//!
//! A restore follows references from a marker down to the entries, and never infers from a listing where an archive
//! ends. It therefore notices every lost object, and ignores those of deposed leaders and of copies of the cluster.
//! Many queues depend on each of these documents, so heads and manifests are stored twice, and a marker has a spare.

mod branches;
mod contents;
mod controller;
mod cut;
mod declarations;
mod document;
mod heads;
mod manifest;
mod marker;
mod plan;
mod points;
mod proof;
mod replay;
mod saved_window;
mod timeline;

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use warren_bucket::BucketError;
use warren_membership::clock;
use warren_types::WallTime;

pub use contents::{PartRequest, QueueRequest};
pub use points::RestorePoints;

/// The difference up to which the clocks of nodes count as agreeing (§6.12).
const CLOCK_MARGIN: Duration = Duration::from_secs(5);
/// The resolution of the wall clock.
const MILLISECOND: Duration = Duration::from_millis(1);

/// Why a past state cannot be read from the bucket.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The node has no bucket.
    #[error("this node has no bucket: set `url` in the section [archive] of its configuration")]
    NoBucket,
    /// The bucket does not have the requested cluster or time, for this reason.
    #[error("{0}")]
    NotRestorable(String),
    /// The bucket is unavailable, or an object is missing or damaged.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

impl ArchiveError {
    fn is_temporary(&self) -> bool {
        matches!(self, Self::Bucket(BucketError::Unavailable(_)))
    }
}

/// The cluster's time (§6.12).
fn cluster_time() -> WallTime {
    WallTime::from_millis(clock::wall())
}

/// Whether the clock that stamped `time` contradicts the one that now reads `wall`.
fn is_ahead(time: WallTime, wall: WallTime) -> bool {
    warren_types::is_ahead(time.as_millis(), wall.as_millis())
}

/// The difference between two times, whichever is later.
fn distance(one: WallTime, other: WallTime) -> Duration {
    one.max(other).since(one.min(other))
}

/// Rounds a duration down to the resolution of the wall clock.
fn whole_millis(duration: Duration) -> Duration {
    Duration::from_millis(crate::save::millis(duration))
}

/// Formats a time as `--at` accepts it.
fn rfc3339(time: WallTime) -> String {
    let millis = time.as_millis();
    let time = i64::try_from(millis).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| millis.to_string(), |time| time.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// Passes the error about a missing or damaged object to `report`. An unavailable bucket remains an error, because a
/// later attempt may get the object.
fn unless_lost<T>(result: Result<T, BucketError>, report: impl FnOnce(String)) -> Result<Option<T>, BucketError> {
    match result {
        Err(error @ (BucketError::Missing(_) | BucketError::Damaged(_))) => {
            report(error.to_string());
            Ok(None)
        }
        other => other.map(Some),
    }
}
