//! Recent cluster events: changes of nodes, queue leaders, alarms and policies, and changes made over HTTP.
//! Each node records the events that it observes in a bounded buffer; [`merge`] combines those of all nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_catalog::State;
use warren_http_client::model::NodeRow;
use warren_policy::Policy;
use warren_types::{NodeId, QueueId};

use warren_service::{Cluster, node_name};

/// How often a node polls the cluster's state.
const PERIOD: Duration = Duration::from_secs(1);

/// How many events a node keeps.
const MAX_EVENTS: usize = 1_000;

/// Nodes observe the same event at slightly different times. Equal descriptions within this many
/// milliseconds are duplicates.
const DUPLICATE_WINDOW: u64 = 10_000;

/// How many queues an event names.
const MAX_NAMES: usize = 3;

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since 1970, by the clock of the node that saw it.
    at: u64,
    /// `node`, `leader`, `alarm`, `policy` or `change`.
    kind: String,
    /// The user who made the change, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// A description; for a change, its method in words and its path.
    #[serde(rename = "says")]
    text: String,
}

/// The events of this node.
#[derive(Debug, Default)]
pub struct Timeline(Mutex<VecDeque<Event>>);

impl Timeline {
    /// Records events until the task is dropped.
    pub(crate) async fn run(&self, cluster: &dyn Cluster) {
        let mut ticks = warren_membership::clock::ticks(PERIOD);
        let mut before: Option<Snapshot> = None;
        loop {
            ticks.tick().await;
            // The view of a starting or isolated node is unreliable.
            if cluster.outage().is_some() {
                continue;
            }
            let now = Snapshot::now(cluster, before.as_ref());
            if let Some(before) = &before {
                let events = now.since(before, &cluster.catalog());
                events.into_iter().for_each(|(kind, text)| self.record(kind, None, text));
            }
            before = Some(now);
        }
    }

    /// The events that this node has recorded, oldest first.
    #[must_use]
    pub fn events(&self) -> Vec<Event> {
        self.0.lock().iter().cloned().collect()
    }

    fn record(&self, kind: &str, by: Option<&str>, text: String) {
        let at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let at = u64::try_from(at).unwrap_or(u64::MAX);
        let mut events = self.0.lock();
        if events.len() == MAX_EVENTS {
            events.pop_front();
        }
        events.push_back(Event { at, kind: kind.to_owned(), by: by.map(str::to_owned), text });
    }

    /// Records a change that a user made over HTTP.
    pub fn changed(&self, by: &str, verb: &str, what: &str) {
        self.record("change", Some(by), format!("{verb} {what}"));
    }
}

/// The state of the cluster at one check.
struct Snapshot {
    nodes: BTreeMap<String, NodeRow>,
    /// Shared with the previous snapshot while nothing moves: there may be very many.
    leaders: Arc<BTreeMap<QueueId, NodeId>>,
    policies: (u64, Vec<Policy>),
}

impl Snapshot {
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

    /// The changes since `before`, each with its kind.
    fn since(&self, before: &Self, catalog: &State) -> Vec<(&'static str, String)> {
        let mut events = Vec::new();
        for (name, node) in &self.nodes {
            match before.nodes.get(name) {
                None => events.push(("node", format!("{name} joined the cluster"))),
                Some(was) => of_node(was, node, &mut events),
            }
        }
        let gone = before.nodes.keys().filter(|name| !self.nodes.contains_key(*name));
        events.extend(gone.map(|name| ("node", format!("{name} was removed from the cluster"))));
        events.extend(self.elections(before, catalog).into_iter().map(|text| ("leader", text)));
        events.extend(self.policies(before).into_iter().map(|text| ("policy", text)));
        events
    }

    /// Describes leader changes, with one sentence per pair of nodes.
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
        let describe = moved.into_iter().map(|((from, to), queues)| {
            let known = queues.iter().take(MAX_NAMES).filter_map(|queue| catalog.queue(*queue));
            let mut names = known.map(|queue| queue.name.as_str()).collect::<Vec<_>>().join(", ");
            if queues.len() > MAX_NAMES {
                names.push_str(&format!(" and {} more", queues.len() - MAX_NAMES));
            }
            format!("{} took over from {} as leader of: {names}", node_name(catalog, to), node_name(catalog, from))
        });
        describe.collect()
    }

    fn policies(&self, before: &Self) -> Vec<String> {
        let key = |policy: &Policy| (policy.vhost.clone(), policy.name.clone(), policy.operator);
        let was = &before.policies.1;
        let is = &self.policies.1;
        let before: BTreeSet<_> = was.iter().map(key).collect();
        let now: BTreeSet<_> = is.iter().map(key).collect();
        let describe =
            |what: &str, (vhost, name, _): &(String, String, bool)| format!("policy '{name}' in '{vhost}' {what}");
        let added = now.difference(&before).map(|key| describe("was created", key));
        let removed = before.difference(&now).map(|key| describe("was deleted", key));
        let changed = is.iter().filter(|policy| !was.contains(policy) && before.contains(&key(policy)));
        added.chain(removed).chain(changed.map(|policy| describe("was changed", &key(policy)))).collect()
    }
}

fn leaders(catalog: &State) -> BTreeMap<QueueId, NodeId> {
    catalog.queues().filter_map(|(id, queue)| Some((id, queue.assignment.leader?.node))).collect()
}

fn of_node(was: &NodeRow, is: &NodeRow, events: &mut Vec<(&'static str, String)>) {
    let name = &is.name;
    if was.alive != is.alive || was.boot != is.boot {
        events.push(("node", format!("{name} {}", if is.alive { "is up" } else { "is down" })));
    }
    if was.raft != is.raft && is.raft == "leader" {
        events.push(("node", format!("{name} is the catalog leader")));
    }
    if was.drained != is.drained {
        events.push(("node", format!("{name} {}", if is.drained { "is drained" } else { "is no longer drained" })));
    }
    // The details after an alarm's name change while it lasts.
    let has =
        |node: &NodeRow, alarm: &str| node.alarms.iter().any(|it| it.split(':').next() == alarm.split(':').next());
    let raised = is.alarms.iter().filter(|alarm| !has(was, alarm));
    events.extend(raised.map(|alarm| ("alarm", format!("{name}: alarm raised: {alarm}"))));
    let over = was.alarms.iter().filter(|alarm| !has(is, alarm));
    events.extend(over.map(|alarm| ("alarm", format!("{name}: alarm cleared: {alarm}"))));
}

/// Merges the events of several nodes, newest first, without duplicates.
#[must_use]
pub fn merge(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| event.at);
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    events.retain(|event| {
        // A change by a user is recorded by one node only.
        let before = last.insert(event.text.clone(), event.at).filter(|_| event.by.is_none());
        before.is_none_or(|before| event.at - before > DUPLICATE_WINDOW)
    });
    events.reverse();
    events.truncate(MAX_EVENTS);
    events
}

#[cfg(test)]
mod tests {
    use warren_broker::ports::CatalogAccess;

    use super::*;

    #[test]
    fn duplicates_are_merged_except_changes_by_users() {
        let event = |at, by: Option<&str>, text: &str| Event {
            at,
            kind: "node".to_owned(),
            by: by.map(str::to_owned),
            text: text.to_owned(),
        };
        let events = vec![
            event(2_000, None, "a is down"),
            event(1_000, None, "a is down"),
            event(1_500, Some("me"), "set x"),
            event(1_600, Some("me"), "set x"),
            event(90_000, None, "a is down"),
        ];
        let at: Vec<u64> = merge(events).iter().map(|event| event.at).collect();
        assert_eq!(at, [90_000, 1_600, 1_500, 1_000]);
    }

    #[test]
    fn node_failures_and_alarms_are_described() {
        let cluster = warren_service::testing::FakeCluster::new();
        let before = Snapshot::now(&cluster, None);
        let mut after = Snapshot::now(&cluster, Some(&before));
        assert!(after.since(&before, &cluster.catalog()).is_empty());
        if let Some(node) = after.nodes.get_mut("here") {
            node.alive = false;
            node.alarms.clear();
        }
        let text: Vec<String> = after.since(&before, &cluster.catalog()).into_iter().map(|(_, text)| text).collect();
        assert_eq!(text, ["here is down", "here: alarm cleared: disk"]);
    }
}
