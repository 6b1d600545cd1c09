//! What happened lately in the cluster: nodes that came and went, queues that got another leader,
//! alarms, policies, and who changed what over HTTP. Each node notes what it sees, in bounded
//! memory; an answer merges the notes of all nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::State as Shared;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_catalog::State;
use warren_http_client::model::NodeRow;
use warren_policy::Policy;
use warren_replication::types::{NodeId, QueueId};

use super::access::User;
use super::local::ask_all;
use super::queues::node_name;
use super::{Api, Cluster};

/// The path at which a node reports what it has noted.
pub(super) const LOCAL: &str = "/api/local/timeline";

/// How often a node looks at the cluster.
const PERIOD: Duration = Duration::from_secs(1);

/// How many notes a node keeps.
const MOST: usize = 1_000;

/// All nodes see the same things, a little earlier or later: the same words count once within so
/// many milliseconds.
const SAME: u64 = 10_000;

/// How many queues a note names.
const NAMED: usize = 3;

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    /// Milliseconds since 1970, by the clock of the node that saw it.
    at: u64,
    /// `node`, `leader`, `alarm`, `policy` or `change`.
    kind: String,
    /// The user who did it, if somebody did.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// What happened, in a sentence; for a change, its method in words and its path.
    says: String,
}

/// The notes of this node.
#[derive(Debug, Default)]
pub(super) struct Timeline(Mutex<VecDeque<Note>>);

impl Timeline {
    fn note(&self, kind: &str, by: Option<&str>, says: String) {
        let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let at = u64::try_from(at).unwrap_or(u64::MAX);
        let mut notes = self.0.lock();
        if notes.len() == MOST {
            notes.pop_front();
        }
        notes.push_back(Note { at, kind: kind.to_owned(), by: by.map(str::to_owned), says });
    }

    /// Notes what a user has changed over HTTP.
    pub(super) fn changed(&self, by: &str, verb: &str, what: &str) {
        self.note("change", Some(by), format!("{verb} {what}"));
    }
}

/// What a node saw last.
struct Seen {
    nodes: BTreeMap<String, NodeRow>,
    /// Shared with the last look while nothing moves: there may be very many.
    leaders: Arc<BTreeMap<QueueId, NodeId>>,
    policies: (u64, Vec<Policy>),
}

impl Seen {
    fn now(cluster: &dyn Cluster, before: Option<&Self>) -> Self {
        let nodes: BTreeMap<_, _> = cluster.nodes().into_iter().map(|node| (node.name.clone(), node)).collect();
        let catalog = cluster.catalog();
        let leads = |nodes: &BTreeMap<String, NodeRow>| nodes.values().map(|node| node.leads).collect::<Vec<_>>();
        let leaders = match before.filter(|before| leads(&before.nodes) == leads(&nodes)) {
            Some(before) => before.leaders.clone(),
            None => Arc::new(leaders(&catalog)),
        };
        let revision = catalog.policies().revision();
        let policies = match before.filter(|before| before.policies.0 == revision) {
            Some(before) => before.policies.clone(),
            None => (revision, catalog.policies().iter().cloned().collect()),
        };
        Self { nodes, leaders, policies }
    }

    /// What has changed since `before`, with its kind.
    fn since(&self, before: &Self, catalog: &State) -> Vec<(&'static str, String)> {
        let mut notes = Vec::new();
        for (name, node) in &self.nodes {
            match before.nodes.get(name) {
                None => notes.push(("node", format!("{name} joined the cluster"))),
                Some(was) => of_node(was, node, &mut notes),
            }
        }
        let gone = before.nodes.keys().filter(|name| !self.nodes.contains_key(*name));
        notes.extend(gone.map(|name| ("node", format!("{name} was removed from the cluster"))));
        notes.extend(self.elections(before, catalog).into_iter().map(|says| ("leader", says)));
        notes.extend(self.policies(before).into_iter().map(|says| ("policy", says)));
        notes
    }

    /// Queues that others lead now, a sentence for each pair of nodes.
    fn elections(&self, before: &Self, catalog: &State) -> Vec<String> {
        if Arc::ptr_eq(&self.leaders, &before.leaders) {
            return Vec::new();
        }
        let mut moved: BTreeMap<(NodeId, NodeId), Vec<QueueId>> = BTreeMap::new();
        for (queue, leader) in &*self.leaders {
            if let Some(was) = before.leaders.get(queue).filter(|was| *was != leader) {
                moved.entry((*was, *leader)).or_default().push(*queue);
            }
        }
        let said = moved.into_iter().map(|((from, to), queues)| {
            let known = queues.iter().take(NAMED).filter_map(|queue| catalog.queue(*queue));
            let mut names = known.map(|queue| queue.name.as_str()).collect::<Vec<_>>().join(", ");
            if queues.len() > NAMED {
                names.push_str(&format!(" and {} more", queues.len() - NAMED));
            }
            format!("{} took over from {} as leader of: {names}", node_name(catalog, to), node_name(catalog, from))
        });
        said.collect()
    }

    fn policies(&self, before: &Self) -> Vec<String> {
        let key = |policy: &Policy| (policy.vhost.clone(), policy.name.clone(), policy.operator);
        let (was, is) = (&before.policies.1, &self.policies.1);
        let (before, now): (BTreeSet<_>, BTreeSet<_>) = (was.iter().map(key).collect(), is.iter().map(key).collect());
        let said =
            |what: &str, (vhost, name, _): &(String, String, bool)| format!("policy '{name}' in '{vhost}' {what}");
        let added = now.difference(&before).map(|key| said("was created", key));
        let removed = before.difference(&now).map(|key| said("was deleted", key));
        let changed = is.iter().filter(|policy| !was.contains(policy) && before.contains(&key(policy)));
        added.chain(removed).chain(changed.map(|policy| said("was changed", &key(policy)))).collect()
    }
}

fn leaders(catalog: &State) -> BTreeMap<QueueId, NodeId> {
    catalog.queues().filter_map(|(id, queue)| Some((id, queue.assignment.leader?.node))).collect()
}

fn of_node(was: &NodeRow, is: &NodeRow, notes: &mut Vec<(&'static str, String)>) {
    let name = &is.name;
    if was.alive != is.alive || was.boot != is.boot {
        notes.push(("node", format!("{name} {}", if is.alive { "is up" } else { "is down" })));
    }
    if was.raft != is.raft && is.raft == "leader" {
        notes.push(("node", format!("{name} is the catalog leader")));
    }
    if was.drained != is.drained {
        notes.push(("node", format!("{name} {}", if is.drained { "is drained" } else { "is no longer drained" })));
    }
    let raised = is.alarms.iter().filter(|alarm| !was.alarms.contains(alarm));
    notes.extend(raised.map(|alarm| ("alarm", format!("{name}: alarm raised: {alarm}"))));
    let over = was.alarms.iter().filter(|alarm| !is.alarms.contains(alarm));
    notes.extend(over.map(|alarm| ("alarm", format!("{name}: alarm cleared: {alarm}"))));
}

/// Notes what happens until the task is dropped.
pub(super) async fn run(cluster: &dyn Cluster, timeline: &Timeline) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut before: Option<Seen> = None;
    loop {
        ticks.tick().await;
        // While a node starts, or is out of touch, what it sees is not what happens.
        if cluster.outage().is_some() {
            continue;
        }
        let now = Seen::now(cluster, before.as_ref());
        if let Some(before) = &before {
            let notes = now.since(before, &cluster.catalog());
            notes.into_iter().for_each(|(kind, says)| timeline.note(kind, None, says));
        }
        before = Some(now);
    }
}

pub(super) async fn local(Shared(api): Shared<Api>) -> Json<Vec<Note>> {
    Json(api.timeline.0.lock().iter().cloned().collect())
}

/// `GET /api/timeline`: the notes of all nodes, the latest first.
pub(super) async fn show(user: User, Shared(api): Shared<Api>) -> Json<Vec<Note>> {
    let here = async { api.timeline.0.lock().iter().cloned().collect::<Vec<_>>() };
    let told = ask_all(&api, &user.authorization, LOCAL, here).await;
    Json(merged(told.into_values().filter_map(Result::ok).flatten().collect()))
}

fn merged(mut notes: Vec<Note>) -> Vec<Note> {
    notes.sort_by_key(|note| note.at);
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    notes.retain(|note| {
        // What a user did was noted by one node only.
        let before = last.insert(note.says.clone(), note.at).filter(|_| note.by.is_none());
        before.is_none_or(|before| note.at - before > SAME)
    });
    notes.reverse();
    notes.truncate(MOST);
    notes
}

#[cfg(test)]
mod tests {
    use warren_broker::ports::CatalogAccess;

    use super::*;

    #[test]
    fn what_all_nodes_saw_is_told_once_and_what_users_did_each_time() {
        let note = |at, by: Option<&str>, says: &str| Note {
            at,
            kind: "node".to_owned(),
            by: by.map(str::to_owned),
            says: says.to_owned(),
        };
        let notes = vec![
            note(2_000, None, "a is down"),
            note(1_000, None, "a is down"),
            note(1_500, Some("me"), "set x"),
            note(1_600, Some("me"), "set x"),
            note(90_000, None, "a is down"),
        ];
        let at: Vec<u64> = merged(notes).iter().map(|note| note.at).collect();
        assert_eq!(at, [90_000, 1_600, 1_500, 1_000]);
    }

    #[test]
    fn a_node_that_goes_and_its_alarms_are_told_in_sentences() {
        let cluster = crate::fake::FakeCluster::new();
        let before = Seen::now(&cluster, None);
        let mut after = Seen::now(&cluster, Some(&before));
        assert!(after.since(&before, &cluster.catalog()).is_empty());
        if let Some(node) = after.nodes.get_mut("here") {
            node.alive = false;
            node.alarms.clear();
        }
        let says: Vec<String> = after.since(&before, &cluster.catalog()).into_iter().map(|(_, says)| says).collect();
        assert_eq!(says, ["here is down", "here: alarm cleared: disk"]);
    }
}
