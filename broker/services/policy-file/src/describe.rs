//! Describes policies, and the differences between two sets of them, for operators.

use warren_catalog::State;
use warren_catalog::policies::Policies;
use warren_http_client::model::{Change, PolicyDiff, PolicyRow};
use warren_policy::{
    Archiving, Clients, FailBack, Leaders, Link, Matching, Mode, Policy, Prepared, SlowReplicas, Synchronization,
};
use warren_types::Durability;

use crate::effects;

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
                Leaders::First | Leaders::Primary | Leaders::Assigned => "first",
            };
            definition.push(format!("{}; in sync at least {}; leaders {leaders}", mirror.replicas, mirror.min_in_sync));
            let after = mirror.unclean_after;
            let after_stop = mirror.unclean_after_stop;
            definition.extend(terms(mirror.durability, mirror.synchronization, after, after_stop));
        }
        Some(Mode::PrimaryBackup(settings)) => {
            let nodes = settings.nodes.join(" > ");
            definition.push(match &settings.max_lag {
                None => format!("{nodes}; in sync at least {}", settings.min_in_sync),
                Some(max_lag) => format!("{nodes}; trailing by at most {max_lag}"),
            });
            definition.extend((settings.fail_back == FailBack::Auto).then(|| "fail-back auto".to_owned()));
            definition.extend((settings.clients == Clients::Any).then(|| "clients any".to_owned()));
            let after = settings.unclean_after;
            let after_stop = settings.unclean_after_stop;
            definition.extend(terms(settings.durability, settings.synchronization, after, after_stop));
        }
        None => {}
    }
    definition.extend(policy.limits.listed().iter().map(|(key, value)| format!("{key} {value}")));
    definition.extend(beyond_plan(policy));
    definition
}

/// The settings of a policy that the plan of a queue does not contain, in words.
pub(crate) fn beyond_plan(policy: &Policy) -> Vec<String> {
    let mut definition = Vec::new();
    match policy.slow_replicas {
        SlowReplicas::Bypass => {}
        SlowReplicas::BypassAll => definition.push("bypasses all slow replicas".to_owned()),
        SlowReplicas::Wait => definition.push("waits for slow replicas".to_owned()),
    }
    definition.extend(policy.link.as_ref().map(Link::explain));
    definition.extend(policy.keeps_dead_letters.then(|| "dead-letter-strategy at-least-once".to_owned()));
    definition.extend(policy.alternate_exchange.as_ref().map(|name| format!("alternate-exchange {name}")));
    definition.extend(policy.max_age.map(|age| format!("max-age {age} ms")));
    definition.extend(policy.consumer_timeout.map(|timeout| format!("consumer-timeout {timeout} ms")));
    definition.extend(policy.disconnected_timeout.map(|timeout| format!("consumer-disconnected-timeout {timeout} ms")));
    definition.extend(policy.delayed_retry.listed().map(|(key, value)| format!("{key} {value}")));
    definition.extend(policy.distribution.listed().map(|(key, value)| format!("{key} {value}")));
    definition
        .extend(policy.archiving.into_iter().flat_map(Archiving::listed).map(|(key, value)| format!("{key} {value}")));
    definition.extend((policy.matching == Matching::RabbitMq).then(|| "matching rabbitmq".to_owned()));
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

/// Summarizes a policy for `warren policy list`.
#[must_use]
pub fn row(policy: &Policy) -> PolicyRow {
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

/// Whether two policies have the same identity. An operator policy may have the name of an ordinary one.
pub(crate) fn is_same(one: &Policy, other: &Policy) -> bool {
    (&one.name, &one.vhost, one.operator) == (&other.name, &other.vhost, other.operator)
}

/// Whether a stored policy has other settings than the wanted one. An earlier release may have stored it without its keys.
fn differs(stored: &Policy, wanted: &Policy) -> bool {
    if stored.typed_keys.is_empty() && wanted.matching == Matching::Warren {
        return *stored != wanted.without_matching();
    }
    stored != wanted
}

/// Names a policy, and its kind if a policy of the other kind has the same name.
fn label(policy: &Policy, catalog: &State, wanted: &[Policy]) -> String {
    let is_namesake = |other: &Policy| (&other.name, &other.vhost) == (&policy.name, &policy.vhost) && !other.operator;
    let is_ambiguous = policy.operator && catalog.policies().iter().chain(wanted).any(is_namesake);
    format!("{} in vhost {}{}", policy.name, policy.vhost, if is_ambiguous { " (operator policy)" } else { "" })
}

/// Names the policies that are removed if `wanted` replaces all policies.
pub(crate) fn removed(catalog: &State, wanted: &[Policy]) -> Vec<String> {
    let removed = catalog.policies().iter().filter(|now| !wanted.iter().any(|policy| is_same(now, policy)));
    removed.map(|policy| label(policy, catalog, wanted)).collect()
}

/// Computes the changes if `wanted` replaced all policies. Only visible virtual hosts are compared.
pub fn diff(catalog: &State, mut wanted: Vec<Policy>, is_visible: &dyn Fn(&str) -> bool) -> PolicyDiff {
    wanted.retain(|policy| is_visible(&policy.vhost));
    let current = || catalog.policies().iter().filter(|policy| is_visible(&policy.vhost));
    let label = |policy: &Policy| label(policy, catalog, &wanted);
    let mut diff = PolicyDiff { revision: Some(catalog.policies().revision()), ..PolicyDiff::default() };
    for now in current().filter(|now| !wanted.iter().any(|policy| is_same(now, policy))) {
        diff.removed.push(label(now));
        diff.policies.push(Change { of: label(now), now: lines(now), then: Vec::new() });
    }
    for policy in &wanted {
        let now = current().find(|now| is_same(now, policy));
        match now {
            None => diff.added.push(label(policy)),
            Some(now) if differs(now, policy) => diff.changed.push(label(policy)),
            Some(_) => continue,
        }
        let now = now.map(lines).unwrap_or_default();
        diff.policies.push(Change { of: label(policy), now, then: lines(policy) });
    }
    effects::describe(catalog, &Policies::new(0, wanted), is_visible, &mut diff);
    diff
}
