//! Plans all links that the catalog defines, for the whole cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use tracing::warn;
use warren_amqp::uri::Uri;
use warren_broker::auth::Backends;
use warren_broker::authorization::owned::Owned;
use warren_catalog::{Command, ParameterKey, Pattern, State, Subject};
use warren_policy::Link;

use super::authority::Reviewer;
use super::error::PlanError;
use super::federation::{self, LocalSite, Upstreams};
use super::plan::{Authority, LinkKey, LinkPlan, Origin};
use super::{parameters, shovel, sites};

/// The configuration of this cluster that links depend on.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// Its name.
    pub name: String,
    /// The exchange of its MQTT clients.
    pub mqtt_exchange: String,
}

/// The plans of all links, compiled again when the catalog changes.
pub(super) struct Planner {
    cluster: Cluster,
    /// The revisions of parameters and policies that the plans were compiled from.
    from: Option<(u64, u64)>,
    /// Whether any policy defines links. The plans then also depend on the catalog's queues,
    /// exchanges and bindings.
    by_policy: bool,
    plans: Vec<LinkPlan>,
    /// See [`Found::unplanned`].
    unplanned: BTreeSet<(String, String)>,
    reviewer: Reviewer,
    /// Errors that were logged already: each is logged once, not at every pass.
    logged: BTreeSet<String>,
}

impl Planner {
    pub(super) const fn new(cluster: Cluster, backends: Option<Arc<Backends>>) -> Self {
        let reviewer = Reviewer::new(backends);
        Self {
            cluster,
            from: None,
            by_policy: false,
            plans: Vec::new(),
            unplanned: BTreeSet::new(),
            reviewer,
            logged: BTreeSet::new(),
        }
    }

    pub(super) fn plans(&mut self, catalog: &State) -> &[LinkPlan] {
        let from = (catalog.parameters().revision(), catalog.policies().revision());
        let changed = self.from.replace(from) != Some(from);
        if changed {
            self.by_policy = catalog.policies().has_links();
        }
        if changed || self.by_policy {
            let mut found = Found::default();
            shovels(&self.cluster.name, catalog, &mut found);
            if self.by_policy {
                of_policies(&self.cluster, catalog, &mut found);
            }
            for error in found.errors.difference(&self.logged) {
                warn!("{error}");
            }
            self.plans = found.plans;
            self.unplanned = found.unplanned;
            self.logged = found.errors;
        }
        // Permissions have no revision, so they are checked at every pass.
        self.reviewer.review(&mut self.plans, catalog);
        &self.plans
    }

    /// The last plans.
    pub(super) fn last_plans(&self) -> &[LinkPlan] {
        &self.plans
    }

    /// Whether the last plans show that a link's definition was removed. A definition that is invalid still exists, so
    /// the messages in its buffer must stay.
    pub(super) fn is_removed(&self, key: &LinkKey) -> bool {
        self.plans.iter().all(|plan| plan.key != *key)
            && !self.unplanned.contains(&(key.vhost.clone(), key.name.clone()))
    }
}

/// Plans, and the errors of links that cannot be planned.
#[derive(Default)]
struct Found {
    plans: Vec<LinkPlan>,
    errors: BTreeSet<String>,
    /// The exchanges, by virtual host and name, that have a link with an invalid definition.
    unplanned: BTreeSet<(String, String)>,
}

impl Found {
    fn add_for_exchange(&mut self, vhost: &str, name: &str, plan: Result<LinkPlan, PlanError>) {
        // Deleting the upstream is one way to remove a link.
        if plan.as_ref().is_err_and(|error| !matches!(error, PlanError::MissingParameter(..))) {
            self.unplanned.insert((vhost.to_owned(), name.to_owned()));
        }
        self.add(vhost, &format!("exchange '{name}'"), plan);
    }

    fn add(&mut self, vhost: &str, what: &str, plan: Result<LinkPlan, PlanError>) {
        match plan {
            Ok(plan) => self.plans.push(plan),
            Err(error) => {
                self.errors.insert(format!("{what} in vhost '{vhost}' cannot be linked: {error}"));
            }
        }
    }
}

fn shovels(cluster: &str, catalog: &State, found: &mut Found) {
    for (key, stored) in catalog.parameters().of(shovel::COMPONENT) {
        // Parameters are checked when they are set, but perhaps another version did that.
        let Owned { owner, value } = Owned::parse(stored);
        let authority = Authority { owners: owner.into_iter().collect(), ..Authority::default() };
        let plan = parameters::shovel_plan(cluster, key, &value).map(|plan| LinkPlan { authority, ..plan });
        found.add(&key.vhost, &format!("shovel '{}'", key.name), plan);
    }
}

/// The command that removes a shovel's parameter; `None` if the parameter no longer gives this plan.
pub(super) fn removal(plan: &LinkPlan, cluster: &str, catalog: &State) -> Option<Command> {
    let vhost = plan.key.vhost.clone();
    let name = plan.key.name.clone();
    let key = ParameterKey { component: shovel::COMPONENT.to_owned(), vhost, name };
    let current = parameters::shovel_plan(cluster, &key, &Owned::parse(catalog.parameters().get(&key)?).value).ok()?;
    let is_same = LinkPlan { authority: plan.authority.clone(), ..current } == *plan;
    is_same.then(|| catalog.if_unchanged(&Subject::Parameter(key.clone()), Command::ClearParameter { key }))
}

/// Whether a parameter or a policy defines a shovel of this name.
pub(super) fn has_shovel(catalog: &State, vhost: &str, name: &str) -> bool {
    let key = ParameterKey { component: shovel::COMPONENT.to_owned(), vhost: vhost.to_owned(), name: name.to_owned() };
    let link = catalog.queue_named(vhost, name).ok().and_then(|(_, queue)| catalog.policies().queue_link(queue));
    catalog.parameters().get(&key).is_some() || matches!(link, Some(Link::Shovel(_)))
}

/// The links that policies define for queues and exchanges.
fn of_policies(Cluster { name: cluster, mqtt_exchange }: &Cluster, catalog: &State, found: &mut Found) {
    let policies = catalog.policies();
    let cluster = cluster.as_str();
    for (id, queue) in catalog.whole_queues() {
        let Some(link) = policies.queue_link(queue) else { continue };
        let here = LocalSite { cluster, vhost: &queue.vhost };
        let what = format!("queue '{}'", queue.name);
        if let Link::Sites(sites) = link {
            let is_shared = catalog.partitioning(id).count() == 1;
            for site in sites.sites.iter().filter(|site| is_shared && site.name != cluster) {
                let plan = sites::queue_link(here, &queue.name, sites, site);
                found.add(&queue.vhost, &what, plan);
            }
            continue;
        }
        if let Link::Shovel(text) = link {
            found.add(&queue.vhost, &what, shovel_of(here, &queue.name, text));
        }
        let Some(wanted) = upstreams_of(link) else { continue };
        for (name, upstream) in federation::upstreams(catalog, &queue.vhost, &wanted) {
            let plan = upstream.and_then(|upstream| federation::queue_link(here, queue, &name, &upstream));
            found.add(&queue.vhost, &what, plan);
        }
    }
    for (vhost, contents) in catalog.vhosts() {
        let here = LocalSite { cluster, vhost };
        // The default exchange and internal exchanges are never federated.
        for (name, _) in contents.exchanges.iter().filter(|(name, exchange)| !name.is_empty() && !exchange.internal) {
            let Some(link) = policies.exchange_link(vhost, name) else { continue };
            if let Link::Sites(sites) = link {
                // One policy file may serve all sites, so each site skips itself.
                for site in sites.sites.iter().filter(|site| site.name != cluster) {
                    let is_for_mqtt = name == mqtt_exchange && catalog.mqtt_state_stream(vhost).is_some();
                    let plan = sites::exchange_link(here, catalog, (name, is_for_mqtt), sites, site);
                    found.add_for_exchange(vhost, name, plan);
                }
            }
            let Some(wanted) = upstreams_of(link) else { continue };
            for (upstream_name, upstream) in federation::upstreams(catalog, vhost, &wanted) {
                let plan = upstream
                    .and_then(|upstream| federation::exchange_link(here, catalog, name, &upstream_name, &upstream));
                found.add_for_exchange(vhost, name, plan);
            }
        }
    }
}

fn upstreams_of(link: &Link) -> Option<Upstreams<'_>> {
    match link {
        Link::Upstream(name) => Some(Upstreams::One(name)),
        Link::UpstreamSet(name) => Some(Upstreams::Set(name)),
        Link::UpstreamPattern(pattern) => Some(Upstreams::Matching(Pattern::new(pattern.as_str()))),
        Link::Shovel(_) | Link::Sites(_) => None,
    }
}

/// The shovel that a policy defines for this queue; it goes to a queue of the same name by
/// default.
fn shovel_of(here: LocalSite<'_>, queue: &str, text: &str) -> Result<LinkPlan, PlanError> {
    let mut value: serde_json::Value = serde_json::from_str(text)?;
    if let Some(object) = value.as_object_mut() {
        let own = serde_json::Value::from(Uri::local(here.vhost).to_string());
        if let Some(uris) = object.get_mut("dest-uri") {
            // A policy belongs to one virtual host, so a URI that names none means that one.
            let uris = match uris {
                serde_json::Value::Array(uris) => uris.as_mut_slice(),
                one => std::slice::from_mut(one),
            };
            uris.iter_mut().filter(|uri| *uri == "amqp://").for_each(|uri| uri.clone_from(&own));
        }
        object.insert("src-uri".to_owned(), own);
        object.insert("src-queue".to_owned(), queue.into());
        if !object.contains_key("dest-queue") && !object.contains_key("dest-exchange") {
            object.insert("dest-queue".to_owned(), queue.into());
        }
    }
    let read = shovel::Definition::read(value)?;
    shovel::plan(here.cluster, here.vhost, queue, Origin::Policy, read)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_catalog::{Command, ParameterKey};
    use warren_policy::{Policy, PolicySource};

    use super::*;

    #[test]
    fn only_a_deleted_upstream_removes_its_link() {
        let source =
            serde_json::json!({"name": "p", "pattern": "^amq.fanout$", "definition": {"federation-upstream": "far"}});
        let policy = Policy::try_from(serde_json::from_value::<PolicySource>(source).unwrap()).unwrap();
        let key = || ParameterKey { component: "federation-upstream".into(), vhost: "/".into(), name: "far".into() };
        let set = |value: &str| Command::SetParameter { key: key(), value: value.to_owned() };
        let mut state = State::default();
        let mut planner = Planner::new(Cluster::default(), None);
        let policies = Command::ApplyPolicies { revision: 1, policies: vec![policy] };
        for command in [Command::PutVhost { name: "/".into() }, policies, set(r#"{"uri": "amqp://far"}"#)] {
            state.apply(&command).0.unwrap();
        }
        let link = planner.plans(&state)[0].key.clone();
        for (command, is_removed) in [(set(r#"{"uri": 5}"#), false), (Command::ClearParameter { key: key() }, true)] {
            state.apply(&command).0.unwrap();
            assert!(planner.plans(&state).is_empty());
            assert_eq!(planner.is_removed(&link), is_removed, "{command:?}");
        }
    }

    #[test]
    fn a_policys_shovel_is_in_the_virtual_host_of_its_queues() {
        let here = LocalSite { cluster: "c", vhost: "a/b" };
        for (uri, vhost) in [(r#""amqp://""#, "a/b"), (r#"["amqp://"]"#, "a/b"), (r#""amqp://far""#, "/")] {
            let text = format!(r#"{{"dest-uri": {uri}, "dest-queue": "there"}}"#);
            let plan = shovel_of(here, "q", &text).unwrap();
            assert_eq!((plan.source.uris[0].vhost.as_str(), plan.target.uris[0].vhost.as_str()), ("a/b", vhost));
        }
    }
}
