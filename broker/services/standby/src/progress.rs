//! The lag of a standby. Each node measures it for the queues that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use warren_http_client::model::{Role, SiteName, StandbyLag, StandbyView};
use warren_membership::clock;
use warren_service::globals;

use crate::Standby;
use crate::error::StandbyError;
use crate::ports::Peers;
use crate::report::{Comparison, Report};
use crate::site::Site;
use crate::stall::Stall;

/// How often a node checks for a stall.
const STALL_CHECK: Duration = Duration::from_secs(1);
/// The alarm of a site that waits for its standby to take over.
const STEPPED_DOWN: &str = "stepped-down: this site serves no clients; if its standby has not taken over, run \
                            `warren standby take-over` there";

/// A periodic task of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    /// Updates the queues that it leads.
    Queues,
    /// Copies definitions, or makes the former active site a standby.
    Site,
}

/// The progress of this node.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The last comparison, and when it began.
    last: Mutex<Option<(Instant, Comparison)>>,
    problems: Mutex<BTreeMap<Task, String>>,
    pub(crate) stall: Mutex<Stall>,
}

impl Progress {
    pub(crate) fn compared(&self, begun: Instant, comparison: Comparison) {
        *self.last.lock() = Some((begun, comparison));
    }

    /// Records the result of a task. Only the first of consecutive failures is logged.
    pub(crate) fn record(&self, task: Task, error: Option<&StandbyError>) {
        let mut problems = self.problems.lock();
        let Some(error) = error else { return drop(problems.remove(&task)) };
        if problems.insert(task, error.to_string()).is_none() {
            tracing::warn!("standby: {error}");
        }
    }
}

/// The combined progress of all nodes.
pub(crate) struct Overall {
    pub(crate) lag: StandbyLag,
    /// Whether no queue lacked anything.
    pub(crate) is_level: bool,
    pub(crate) problems: BTreeSet<String>,
}

pub(crate) async fn overall(service: &Standby, peers: &dyn Peers) -> Overall {
    let reports = peers.reports().await;
    let catalog = service.cluster.catalog();
    let mut lag = StandbyLag { unknown: catalog.queues().len() as u64, ..StandbyLag::default() };
    let mut level = BTreeSet::new();
    let mut problems = BTreeSet::new();
    for Report(comparison, theirs) in reports {
        lag.messages = lag.messages.saturating_add(comparison.lag.messages);
        lag.acknowledgements += comparison.lag.acknowledgements;
        lag.unknown = lag.unknown.saturating_sub(comparison.compared);
        lag.age = lag.age.max(comparison.lag.age);
        level.extend(comparison.level);
        problems.extend(theirs);
    }
    Overall { lag, is_level: catalog.queues().all(|(id, _)| level.contains(&id)), problems }
}

impl Standby {
    /// Sets `alarm` while this node's replication is stalled or the site has stepped down, until the task is dropped.
    pub async fn watch_for_stalls(&self, alarm: watch::Sender<Option<String>>) {
        loop {
            let role = Site::of(&self.cluster.catalog()).role;
            let is_failing = self.progress.problems.lock().contains_key(&Task::Site);
            let why = if role == Role::Standby {
                self.progress.stall.lock().check(Instant::now(), is_failing)
            } else {
                *self.progress.stall.lock() = Stall::default();
                None
            };
            let stalled = why.map(|why| format!("standby-stalled: {why} (see `warren standby status`)"));
            alarm.send_replace(stalled.or_else(|| (role == Role::SteppedDown).then(|| STEPPED_DOWN.to_owned())));
            clock::tick(STALL_CHECK).await;
        }
    }

    /// This node's progress.
    #[must_use]
    pub fn report(&self) -> Report {
        let last = self.progress.last.lock().clone();
        let never = || (self.cluster.stats().uptime, Comparison::default());
        let (age, mut comparison) = last.map_or_else(never, |(begun, comparison)| (begun.elapsed(), comparison));
        comparison.lag.age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Report(comparison, self.progress.problems.lock().values().cloned().collect())
    }

    /// The lag of the queues that this node leads, if this site is a standby.
    #[must_use]
    pub fn local_lag(&self) -> Option<StandbyLag> {
        let role = Site::of(&self.cluster.catalog()).role;
        (role == Role::Standby).then(|| self.report().0.lag)
    }

    /// The role, lag and problems of the whole site.
    pub async fn status(&self, peers: &dyn Peers) -> StandbyView {
        let Site { role, epoch, other, forced, .. } = Site::of(&self.cluster.catalog());
        let overall = if other.is_some() { Some(overall(self, peers).await) } else { None };
        let site = SiteName { name: globals::cluster_name(&*self.cluster), number: self.cluster.cluster_number() };
        let version = self.cluster.catalog().version();
        StandbyView {
            site,
            version,
            role,
            epoch,
            forced,
            other: other.map(|other| other.site),
            lag: overall.as_ref().filter(|_| role == Role::Standby).map(|overall| overall.lag),
            problems: overall.into_iter().flat_map(|overall| overall.problems).collect(),
        }
    }
}
