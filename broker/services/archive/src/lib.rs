//! The archiver (§7): uploads the logs of the queues that this node leads, and deletes expired objects.
//!
//! - `tracker.rs` decides when a queue needs work, and `scheduler.rs` runs one `job.rs` per queue at a time
//! - `upload.rs` and `sweep.rs`: the two kinds of job
//! - `deleted.rs`: the objects of deleted queues
//! - `shared_bucket.rs`: the check that all nodes use the same bucket
//! - `inherited.rs`: the check that the bucket has the objects of earlier leaders
//! - `host.rs`: the archiver's view of its node

mod deleted;
mod host;
mod inherited;
mod job;
mod scheduler;
mod settings;
mod shared_bucket;
mod status;
mod sweep;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod tracker;
mod upload;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};
use warren_broker::shard::Shards;
use warren_bucket::Bucket;
use warren_membership::{Membership, clock};
use warren_types::{QueueId, WallTime};

use host::{Host, LocalNode};
use job::Context;
pub use settings::Settings;
pub use status::{Changes, Completeness, Horizon, NodeStatus, PartialWindow};

/// The time between two checks of conditions that need no requests.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A handle of the node's archiver. A node without a bucket has one too, which only reports its status.
#[derive(Clone, Debug)]
pub struct Archiver {
    bucket: Option<Bucket>,
    settings: Settings,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    status: NodeStatus,
    errors: BTreeMap<Activity, String>,
    changed: Changes,
    /// The changed queues that `status` does not reflect yet.
    observed: BTreeMap<QueueId, Option<Completeness>>,
    horizon: Horizon,
    is_bucket_confirmed: bool,
    deletion_allowed_until: Option<Instant>,
}

/// The sources of errors, most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    Setup,
    Upload,
    Expiry,
    DeletedQueues,
}

impl Archiver {
    /// Creates an archiver, which is inactive until [`Self::run`]. Objects are limited to a quarter of the bucket's
    /// memory, so that one can be encoded while another is written.
    #[must_use]
    pub fn new(bucket: Option<Bucket>, mut settings: Settings) -> Self {
        if let Some(bucket) = &bucket {
            settings.object_size = settings.object_size.min(bucket.memory().limit() as u64 / 4);
        }
        Self { bucket, settings, state: Arc::default() }
    }

    /// The node's bucket.
    #[must_use]
    pub fn bucket(&self) -> Option<&Bucket> {
        self.bucket.as_ref()
    }

    /// The node's settings.
    #[must_use]
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// The current status. This is cheap.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let state = self.state.lock();
        NodeStatus {
            url: self.bucket().map(|bucket| bucket.url().to_owned()),
            error: state.errors.values().next().cloned(),
            counters: self.bucket().map(Bucket::counters).unwrap_or_default(),
            ..state.status
        }
    }

    /// Whether the other nodes have confirmed, at any time since this process started, that they use its bucket.
    #[must_use]
    pub fn is_bucket_confirmed(&self) -> bool {
        self.state.lock().is_bucket_confirmed
    }

    /// The queues whose archive or leader may have changed since the last call. A queue is included as soon as
    /// [`NodeStatus::current_at`] reflects its change.
    #[must_use]
    pub fn take_changed(&self) -> Changes {
        let changed = &mut self.state.lock().changed;
        Changes { queues: std::mem::take(&mut changed.queues), known_until: changed.known_until }
    }

    /// Permits deletions for this long, replacing the previous permission. The caller has established that no copy of
    /// this cluster uses the bucket.
    pub fn allow_deletion(&self, duration: Duration, horizon: Horizon) {
        let mut state = self.state.lock();
        state.horizon = horizon;
        state.deletion_allowed_until = Instant::now().checked_add(duration);
    }

    /// Archives until the future is dropped. The node must have joined its cluster.
    pub fn run(self, shards: Shards, membership: Membership) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            if let Some(cluster) = membership.cluster() {
                self.run_on(LocalNode { shards, membership }, cluster.0).await;
            }
        })
    }

    async fn run_on(self, host: impl Host, cluster: u64) {
        let Some(bucket) = self.bucket.clone() else { return self.report_missing_bucket(host).await };
        let context = Arc::new(Context::new(self, host, bucket, cluster));
        tokio::join!(shared_bucket::watch(&context), scheduler::run(&context), deleted::run(&context));
    }

    async fn report_missing_bucket(&self, host: impl Host) {
        loop {
            let now = host.now();
            let queue = host.any_archived_queue();
            self.state.lock().status.current_at = if queue.is_some() { WallTime::EPOCH } else { now };
            let error = |queue| format!("a policy archives {}, but archive.url is not set", host.describe(queue));
            self.report(Activity::Setup, queue.map(error));
            clock::tick(CHECK_INTERVAL).await;
        }
    }

    /// Sets or clears an error, and logs the start and the end of a series of failures.
    fn report(&self, activity: Activity, error: Option<String>) {
        let errors = &mut self.state.lock().errors;
        match (errors.remove(&activity), &error) {
            (None, Some(error)) => warn!(?activity, error, "archiving failed, and will be retried"),
            (Some(_), None) => info!(?activity, "archiving has recovered"),
            _ => {}
        }
        if let Some(error) = error {
            errors.insert(activity, error);
        }
    }
}
