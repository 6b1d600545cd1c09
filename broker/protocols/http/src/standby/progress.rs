//! How far a standby is. Each node knows it of the queues that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use axum::Json;
use axum::extract::State as Shared;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_http_client::model::{Role, SiteName, StandbyLag, StandbyView};
use warren_replication::types::QueueId;

use super::site::Site;
use crate::access::User;
use crate::local::ask_all;
use crate::{Api, parameters};

pub(super) const LOCAL: &str = "/api/local/standby";

/// What a node does again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// It updates the queues that it leads.
    Queues,
    /// It copies definitions, or sees to it that the former active site follows.
    Site,
}

/// What came of comparing queues with those of the active site.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Comparison {
    pub(super) lag: StandbyLag,
    /// How many queues were compared.
    pub(super) compared: u64,
    /// The queues that lacked nothing.
    pub(super) level: Vec<QueueId>,
}

/// What this node knows.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The last comparison, and when it began.
    last: Mutex<Option<(Instant, Comparison)>>,
    problems: Mutex<BTreeMap<Task, String>>,
}

impl Progress {
    pub(super) fn compared(&self, begun: Instant, comparison: Comparison) {
        *self.last.lock() = Some((begun, comparison));
    }

    /// Notes how a task went. The log tells when it begins to fail.
    pub(super) fn note(&self, task: Task, problem: Option<&str>) {
        let mut problems = self.problems.lock();
        let Some(problem) = problem else { return drop(problems.remove(&task)) };
        if problems.insert(task, problem.to_owned()).is_none() {
            tracing::warn!("standby: {problem}");
        }
    }
}

/// This node's last comparison, and its problems.
fn here(api: &Api) -> (Comparison, Vec<String>) {
    let last = api.standby.last.lock().clone();
    let never = || (api.cluster.numbers().uptime, Comparison::default());
    let (age, mut comparison) = last.map_or_else(never, |(begun, comparison)| (begun.elapsed(), comparison));
    comparison.lag.age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    (comparison, api.standby.problems.lock().values().cloned().collect())
}

/// The lag of the queues that this node leads, if its site is a standby.
pub(crate) fn lag_here(api: &Api) -> Option<StandbyLag> {
    let role = Site::of(&api.cluster.catalog()).role;
    (role == Role::Standby).then(|| here(api).0.lag)
}

pub(super) async fn local(Shared(api): Shared<Api>) -> Json<(Comparison, Vec<String>)> {
    Json(here(&api))
}

/// What all nodes know.
pub(super) struct Overall {
    pub(super) lag: StandbyLag,
    /// Whether no queue lacked anything.
    pub(super) is_level: bool,
    pub(super) problems: BTreeSet<String>,
}

pub(super) async fn overall(api: &Api, authorization: &str) -> Overall {
    let told = ask_all(api, authorization, LOCAL, async { here(api) }).await;
    let catalog = api.cluster.catalog();
    let mut lag = StandbyLag { unknown: catalog.queues().len() as u64, ..StandbyLag::default() };
    let (mut level, mut problems) = (BTreeSet::new(), BTreeSet::new());
    for (comparison, theirs) in told.into_values().flatten() {
        lag.messages = lag.messages.saturating_add(comparison.lag.messages);
        lag.acknowledgements += comparison.lag.acknowledgements;
        lag.unknown = lag.unknown.saturating_sub(comparison.compared);
        lag.age = lag.age.max(comparison.lag.age);
        level.extend(comparison.level);
        problems.extend(theirs);
    }
    Overall { lag, is_level: catalog.queues().all(|(id, _)| level.contains(&id)), problems }
}

pub(super) async fn show(user: User, Shared(api): Shared<Api>) -> Json<StandbyView> {
    let Site { role, epoch, other, forced, .. } = Site::of(&api.cluster.catalog());
    let overall = if other.is_some() { Some(overall(&api, &user.authorization).await) } else { None };
    let site = SiteName { name: parameters::cluster_name(&api), number: api.cluster.cluster_number() };
    let version = api.cluster.catalog().version();
    Json(StandbyView {
        site,
        version,
        role,
        epoch,
        forced,
        other: other.map(|other| other.site),
        lag: overall.as_ref().filter(|_| role == Role::Standby).map(|overall| overall.lag),
        problems: overall.into_iter().flat_map(|overall| overall.problems).collect(),
    })
}
