//! The effects that a change of policies has on queues, exchanges and clients.

use std::collections::BTreeSet;

use warren_catalog::policies::Policies;
use warren_catalog::{Queue, State, retention};
use warren_http_client::model::{PlanDiff, PolicyDiff};
use warren_policy::{Limits, Overflow, Plan, Policy};
use warren_types::plural;

use crate::advice::{self, Nodes};
use crate::describe::beyond_plan;
use crate::disagreement;

/// The maximum number of exchanges, and of unsupported objects, that a preview lists.
const MAX_NAMED: usize = 20;

/// Adds the effects of replacing the catalog's policies with `wanted` in the visible virtual hosts.
pub(crate) fn describe(catalog: &State, wanted: &Policies, is_visible: &dyn Fn(&str) -> bool, diff: &mut PolicyDiff) {
    let current = Policies::new(0, catalog.policies().iter().filter(|it| is_visible(&it.vhost)).cloned().collect());
    let mut shortened = 0;
    let mut expiring = 0;
    let mut split = 0;
    let mut relinked = 0;
    let mut unarchived = 0;
    for (id, queue) in catalog.whole_queues().filter(|(_, queue)| is_visible(&queue.vhost)) {
        let plan = catalog.plan_under(wanted, queue);
        let now = explain(&queue.plan, &current, queue);
        let then = explain(&plan, wanted, queue);
        let limits = current.limits_in_force(queue, &queue.plan);
        let next_limits = wanted.limits_in_force(queue, &plan);
        let max_age = |policies: &Policies| retention::max_age(&queue.arguments, policies.max_age(queue));
        let is_younger = is_lower(max_age(&current), max_age(wanted));
        shortened += usize::from(discards_more(&limits, &next_limits) || is_younger);
        expiring += usize::from(is_lower(limits.expires, next_limits.expires));
        let partitions = wanted.distribution(queue).partitions.unwrap_or(1);
        split += usize::from(partitions > catalog.partitioning(id).count().into());
        relinked += usize::from(current.queue_link(queue) != wanted.queue_link(queue));
        unarchived += usize::from(current.archiving(queue).is_some() && wanted.archiving(queue).is_none());
        if plan != *queue.plan || now != then {
            diff.queues.push(PlanDiff { queue: queue.name.clone(), vhost: queue.vhost.clone(), now, then });
        }
    }
    for (vhost, _) in catalog.vhosts().filter(|(vhost, _)| is_visible(vhost)) {
        diff.effects.extend(of_clients(vhost, current.restricting(vhost), wanted.restricting(vhost)));
    }
    if shortened > 0 {
        let queues = plural(shortened, "queue");
        diff.effects.push(format!("messages beyond the new limits are dropped or dead-lettered in {queues}"));
    }
    if expiring > 0 {
        let queues = plural(expiring, "queue");
        diff.effects
            .push(format!("`expires` deletes unused queues with their messages, and applies sooner to {queues}"));
    }
    if unarchived > 0 {
        diff.effects
            .push(format!("archiving stops for {}: later messages cannot be restored", plural(unarchived, "queue")));
    }
    if split > 0 {
        diff.effects.push(format!("partitions are added to {}, which cannot be undone", plural(split, "queue")));
    }
    diff.effects.extend(current.iter().filter_map(|now| lost_mode(now, wanted)));
    if relinked > 0 {
        diff.effects.push(format!("the links of {} start, stop or reconnect", plural(relinked, "queue")));
    }
    diff.effects.extend(of_exchanges(catalog, &current, wanted));
    let known: BTreeSet<String> = warnings(catalog, &current).collect();
    diff.warnings = warnings(catalog, wanted).filter(|warning| !known.contains(warning)).collect();
    let queues = catalog.whole_queues().map(|(_, queue)| queue).filter(|queue| is_visible(&queue.vhost));
    diff.warnings.extend(disagreement::added(catalog, [&current, wanted], queues).take(MAX_NAMED));
}

fn warnings(catalog: &State, policies: &Policies) -> impl Iterator<Item = String> {
    let conflicts = catalog.link_conflicts(policies).into_iter().take(MAX_NAMED).map(|conflict| conflict.to_string());
    let policies: Vec<Policy> = policies.iter().cloned().collect();
    advice::warnings(&policies, Some(&Nodes::of(catalog))).into_iter().chain(conflicts)
}

/// A queue's plan and the other settings of its policy, in sentences.
fn explain(plan: &Plan, policies: &Policies, queue: &Queue) -> String {
    let policy = policies.matching(&queue.vhost, &queue.name, queue.kind()).next();
    let others = policy.map(|policy| beyond_plan(&Policy { alternate_exchange: None, ..policy.without_matching() }));
    match others.filter(|others| !others.is_empty()) {
        Some(others) => format!("{} Other settings: {}.", plan.explain(), others.join("; ")),
        None => plan.explain(),
    }
}

/// Whether a queue may have to give up messages that it keeps under its current limits.
fn discards_more(now: &Limits, then: &Limits) -> bool {
    let drops = |limits: &Limits| limits.overflow.is_none_or(|overflow| overflow == Overflow::DropHead);
    let lengths = |limits: &Limits| [limits.max_length, limits.max_length_bytes].map(|it| it.filter(|_| drops(limits)));
    let is_shorter = lengths(now).into_iter().zip(lengths(then)).any(|(now, then)| is_lower(now, then));
    is_shorter || is_lower(now.message_ttl, then.message_ttl)
}

fn is_lower(now: Option<u64>, then: Option<u64>) -> bool {
    then.is_some_and(|then| now.is_none_or(|now| then < now))
}

fn lost_mode(now: &Policy, wanted: &Policies) -> Option<String> {
    let then = wanted.iter().find(|then| (&then.vhost, &then.name) == (&now.vhost, &now.name))?;
    let Policy { name, vhost, .. } = now;
    (now.mode.is_some() && then.mode.is_none())
        .then(|| format!("policy '{name}' in vhost '{vhost}' loses its mode: its queues get the default replication"))
}

fn of_clients(vhost: &str, now: Option<&Policy>, then: Option<&Policy>) -> Option<String> {
    match (now, then) {
        (Some(now), Some(then)) if now.name == then.name => {
            let [before, after] = [now, then].map(|policy| policy.primary_backup().map(|pair| &pair.nodes));
            (before != after).then(|| {
                format!(
                    "the nodes of policy '{}' change: if another node becomes its primary, the clients of vhost \
                     '{vhost}' are disconnected",
                    then.name
                )
            })
        }
        (_, Some(then)) => Some(format!(
            "only the primary of policy '{}' serves clients of vhost '{vhost}': the clients of all other nodes are \
             disconnected, unless the policy sets clients = \"any\"",
            then.name
        )),
        (Some(_), None) => Some(format!("all nodes serve clients of vhost '{vhost}' again")),
        (None, None) => None,
    }
}

fn of_exchanges(catalog: &State, current: &Policies, wanted: &Policies) -> Vec<String> {
    let mut effects = Vec::new();
    for (vhost, contents) in catalog.vhosts() {
        for name in contents.exchanges.keys().filter(|name| !name.is_empty()) {
            let [now, then] = [current, wanted].map(|policies| {
                let policy = policies.of_exchange(vhost, name);
                (policy.and_then(|it| it.alternate_exchange.as_ref()), policy.and_then(|it| it.link.as_ref()))
            });
            let exchange = || format!("exchange '{name}' in vhost '{vhost}'");
            if now.0 != then.0 {
                effects.push(match then.0 {
                    Some(alternate) => format!("{} gets the alternate exchange '{alternate}'", exchange()),
                    None => format!("{} loses its alternate exchange", exchange()),
                });
            }
            if now.1 != then.1 {
                effects.push(match then.1 {
                    Some(link) => format!("{} is {}", exchange(), link.explain()),
                    None => format!("{} loses its links", exchange()),
                });
            }
        }
    }
    if effects.len() > MAX_NAMED {
        let others = plural(effects.len() - MAX_NAMED, "more change");
        effects.truncate(MAX_NAMED);
        effects.push(format!("{others} of exchanges"));
    }
    effects
}
