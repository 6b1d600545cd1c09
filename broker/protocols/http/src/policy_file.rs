//! Policies as a whole: the set in force, why a queue has its plan, and a new set from a file.

use std::path::Path as FilePath;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Query, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use warren_broker::{sites, standby};
use warren_catalog::policies::Policies;
use warren_catalog::{Command, Node, State};
use warren_http_client::model::{
    Change, Explanation, HealthView, MovePrimary, PlanDiff, PoliciesApplied, PoliciesView, PolicyDiff, PolicyRow,
    PolicyText,
};
use warren_policy::{Group, Leaders, Link, Mode, Policy, Prepared, QueueType, Synchronization};
use warren_replication::types::Durability;

use super::access::User;
use super::dialect::wants_objects;
use super::listing::Listing;
use super::{Api, ApiError, policies, queues};
use crate::policy;

/// `GET /api/policies`: RabbitMQ's list, or the set with its revision for clients that ask for
/// Warren's form.
pub(super) async fn list(
    user: User,
    api: Shared<Api>,
    headers: HeaderMap,
    list: Listing,
) -> Result<Response, ApiError> {
    if !wants_objects(&headers) {
        return policies::list(user, api, list).await;
    }
    let catalog = api.0.cluster.catalog();
    let policies = catalog.policies();
    let seen = policies.iter().filter(|policy| user.sees(&catalog, &policy.vhost));
    let view = PoliciesView { revision: policies.revision(), policies: seen.map(row).collect() };
    Ok(Json(view).into_response())
}

/// Describes what a confirm waits for, how mirrors are synchronised, and when a replica that is not
/// in sync may take over.
fn terms(
    durability: Durability,
    synchronization: Synchronization,
    after: Option<u64>,
    after_stop: Option<u64>,
) -> impl Iterator<Item = String> {
    let stop = match (after, after_stop) {
        (_, Some(0)) => Some("promote-on-shutdown always".to_owned()),
        (Some(_), None) => Some("promote-on-shutdown when-synced".to_owned()),
        _ => None,
    };
    let manual = synchronization == Synchronization::Manual;
    let unclean = after.map(|after| format!("unclean after {after} ms"));
    let memory = durability == Durability::Memory;
    let durability = memory.then(|| "durability memory".to_owned());
    [durability, manual.then(|| "synchronization manual".to_owned()), unclean, stop].into_iter().flatten()
}

/// The settings of a policy, in words.
fn definition(policy: &Policy) -> Vec<String> {
    let mut definition = Vec::new();
    match &policy.mode {
        Some(Mode::Mirror(mirror)) => {
            let leaders = match mirror.leaders {
                Leaders::Balanced => "balanced",
                Leaders::ClientLocal => "client-local",
                Leaders::First | Leaders::Primary => "first",
            };
            definition.push(format!("{}; in sync at least {}; leaders {leaders}", mirror.replicas, mirror.min_in_sync));
            let (after, after_stop) = (mirror.unclean_after, mirror.unclean_after_stop);
            definition.extend(terms(mirror.durability, mirror.synchronization, after, after_stop));
        }
        Some(Mode::PrimaryBackup(settings)) => {
            let nodes = settings.nodes.join(" > ");
            definition.push(match &settings.max_lag {
                None => format!("{nodes}; in sync at least {}", settings.min_in_sync),
                Some(max_lag) => format!("{nodes}; trailing by at most {max_lag}"),
            });
            let (after, after_stop) = (settings.unclean_after, settings.unclean_after_stop);
            definition.extend(terms(settings.durability, settings.synchronization, after, after_stop));
        }
        None => {}
    }
    definition.extend(policy.link.as_ref().map(Link::explain));
    definition.extend(policy.limits.listed().iter().map(|(key, value)| format!("{key} {value}")));
    definition.extend(policy.keeps_dead_letters.then(|| "dead-letter-strategy at-least-once".to_owned()));
    definition.extend(policy.alternate_exchange.as_ref().map(|name| format!("alternate-exchange {name}")));
    definition.extend(policy.max_age.map(|age| format!("max-age {age} ms")));
    definition.extend(policy.consumer_timeout.map(|timeout| format!("consumer-timeout {timeout} ms")));
    definition.extend(policy.delayed_retry.listed().map(|(key, value)| format!("{key} {value}")));
    definition.extend(policy.trace.then(|| "messages are traced".to_owned()));
    definition.extend(policy.prepared.as_ref().map(Prepared::explain));
    definition
}

/// All settings of a policy, one per line.
fn lines(policy: &Policy) -> Vec<String> {
    let PolicyRow { pattern, apply_to, priority, mode, .. } = row(policy);
    let own = [
        format!("pattern {pattern}"),
        format!("priority {priority}"),
        format!("applies to {apply_to}"),
        format!("mode {mode}"),
    ];
    own.into_iter().chain(definition(policy)).collect()
}

fn row(policy: &Policy) -> PolicyRow {
    PolicyRow {
        name: policy.name.clone(),
        vhost: policy.vhost.clone(),
        pattern: policy.pattern.clone(),
        apply_to: policy.apply_to.name().to_owned(),
        priority: policy.priority,
        mode: match (&policy.mode, &policy.link) {
            (_, Some(Link::Sites(_))) => "multi-active",
            (_, Some(_)) => "remote",
            (Some(mode), None) => mode.name(),
            (None, None) if policy.operator => "operator",
            (None, None) => "-",
        }
        .to_owned(),
        definition: definition(policy).join("; "),
    }
}

#[derive(Deserialize)]
pub(super) struct Vhost {
    #[serde(default = "default_vhost")]
    vhost: String,
}

fn default_vhost() -> String {
    "/".to_owned()
}

/// For load balancers: whether this node serves AMQP clients of a vhost. Backups do not, nor does
/// any node of a drained site.
pub(super) async fn is_primary(
    Shared(api): Shared<Api>,
    Query(Vhost { vhost }): Query<Vhost>,
) -> Result<Json<HealthView>, ApiError> {
    let unavailable = |reason| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason);
    api.cluster.health().map_err(unavailable)?;
    // A node that is cut off does not learn that another node has become the primary (§6.7).
    if api.cluster.numbers().lease_left == 0 {
        return Err(unavailable("this node cannot reach a majority of the nodes".to_owned()));
    }
    let catalog = api.cluster.catalog();
    catalog.vhost(&vhost).map_err(|refusal| ApiError::not_found(refusal.to_string()))?;
    let node = catalog.node_named(api.cluster.name());
    if node.is_some_and(Node::only_votes) {
        return Err(unavailable("this node is a witness and serves no clients".to_owned()));
    }
    if standby::is_passive(&catalog) {
        return Err(unavailable(standby::TURNED_AWAY.to_owned()));
    }
    let here = node.and_then(|node| catalog.turns_away(&vhost, node.id()));
    if let Some((group, primary)) = here {
        let primary = primary.map_or("nobody", |node| node.name.as_str());
        return Err(unavailable(format!("a backup of policy '{}'; the primary is {primary}", group.policy)));
    }
    if let Some(whither) = sites::turned_away(&catalog, api.cluster.cluster(), &vhost) {
        return Err(unavailable(whither));
    }
    drop(catalog);
    Ok(Json(super::well(&api)))
}

/// What a policy file would change if it were applied.
pub(super) async fn diff(user: User, Shared(api): Shared<Api>, body: Bytes) -> Result<Json<PolicyDiff>, ApiError> {
    let PolicyText { file, text } = super::body(&body)?;
    let wanted = parse(&file, text)?;
    Ok(Json(difference(&api.cluster.catalog(), &user, wanted)))
}

/// What would change if these were all policies, in the virtual hosts that the user may see.
pub(super) fn difference(catalog: &State, user: &User, mut wanted: Vec<Policy>) -> PolicyDiff {
    wanted.retain(|policy| user.sees(catalog, &policy.vhost));
    let current = || catalog.policies().iter().filter(|policy| user.sees(catalog, &policy.vhost));
    let said = |policy: &Policy| format!("{} in vhost {}", policy.name, policy.vhost);
    let is = |one: &Policy, other: &Policy| (&one.name, &one.vhost) == (&other.name, &other.vhost);
    let mut diff = PolicyDiff::default();
    for now in current().filter(|now| !wanted.iter().any(|policy| is(now, policy))) {
        diff.removed.push(said(now));
        diff.policies.push(Change { of: said(now), now: lines(now), then: Vec::new() });
    }
    for policy in &wanted {
        let now = current().find(|now| is(now, policy));
        match now {
            None => diff.added.push(said(policy)),
            Some(now) if now != policy => diff.changed.push(said(policy)),
            Some(_) => continue,
        }
        let now = now.map(lines).unwrap_or_default();
        diff.policies.push(Change { of: said(policy), now, then: lines(policy) });
    }
    let wanted = Policies::new(0, wanted);
    for (_, queue) in catalog.queues().filter(|(_, queue)| user.sees(catalog, &queue.vhost)) {
        let then = State::plan_under(&wanted, queue);
        if then != *queue.plan {
            diff.queues.push(PlanDiff {
                queue: queue.name.clone(),
                vhost: queue.vhost.clone(),
                now: queue.plan.explain(),
                then: then.explain(),
            });
        }
    }
    diff
}

/// Makes another node the primary of a primary-backup policy.
pub(super) async fn move_primary(user: User, Shared(api): Shared<Api>, body: Bytes) -> Result<Json<()>, ApiError> {
    let MovePrimary { vhost, policy, node } = super::body(&body)?;
    let to = api.cluster.catalog().node_named(&node).map(Node::id);
    let to = to.ok_or_else(|| ApiError::not_found(format!("no node '{node}'")))?;
    let group = Group { vhost, policy };
    api.cluster.propose(&user.name, Command::MovePrimary { group, to, live: api.cluster.live() }).await?;
    Ok(Json(()))
}

pub(super) async fn apply(
    user: User,
    Shared(api): Shared<Api>,
    body: Bytes,
) -> Result<Json<PoliciesApplied>, ApiError> {
    let PolicyText { file, text } = super::body(&body)?;
    let policies = parse(&file, text)?;
    let applied = policy::apply(&*api.cluster, &user.name, &policies).await?;
    tracing::info!(file, revision = applied.revision, changed = applied.changed, "policies applied over HTTP");
    Ok(Json(applied))
}

/// Parses the text of a policy file that a client has read.
fn parse(file: &str, text: String) -> Result<Vec<Policy>, ApiError> {
    let parsed = policy::parse(FilePath::new(file), text).map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok(parsed.policies)
}

#[derive(Deserialize)]
pub(super) struct Which {
    vhost: String,
    queue: String,
}

pub(super) async fn explain(
    user: User,
    Shared(api): Shared<Api>,
    Query(which): Query<Which>,
) -> Result<Json<Explanation>, ApiError> {
    let catalog = api.cluster.catalog();
    user.check(&catalog, &which.vhost)?;
    // An explanation names every policy that it is given, including those of other virtual hosts.
    let visible = catalog.policies().iter().filter(|policy| user.sees(&catalog, &policy.vhost));
    let policies = Policies::new(0, visible.cloned().collect());
    let found = catalog.queue_named(&which.vhost, &which.queue).ok();
    let Some((_, queue)) = found else {
        return Ok(Json(policy::explain(&policies, &which.vhost, &which.queue, QueueType::default())));
    };
    let mut explanation = policy::explain_queue(&policies, queue);
    let names = |nodes: &mut dyn Iterator<Item = warren_replication::types::NodeId>| {
        nodes.map(|node| queues::node_name(&catalog, node)).collect::<Vec<_>>().join(", ")
    };
    let zoned = |node: warren_replication::types::NodeId| {
        let zone = catalog.node(node).map_or("", |node| node.addresses.zone.as_str());
        let name = queues::node_name(&catalog, node);
        if zone.is_empty() { name } else { format!("{name} (zone {zone})") }
    };
    let assignment = &queue.assignment;
    explanation.now = Some(format!(
        "the queue exists: replicas on {}; in sync on {}; leader {}",
        assignment.replicas.iter().map(|node| zoned(*node)).collect::<Vec<_>>().join(", "),
        names(&mut assignment.isr.iter().map(|member| member.node)),
        assignment.leader.map_or_else(|| "nobody".to_owned(), |leader| queues::node_name(&catalog, leader.node)),
    ));
    if let (Some(now), Some(takeover)) = (&mut explanation.now, &queue.takeover) {
        now.push_str("; ");
        now.push_str(&queues::says(&catalog, takeover));
    }
    Ok(Json(explanation))
}
