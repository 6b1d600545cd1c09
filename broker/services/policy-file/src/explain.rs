//! Explains which policy applies to a queue, why, and what the resulting plan is.

use warren_catalog::policies::Policies;
use warren_catalog::{KeptLocal, Pattern, Queue, State, retention};
use warren_policy::keys::{Support, policy_key};
use warren_policy::{
    Archiving, Clients, DelayedRetry, Distribution, FailBack, GroupKey, Link, Plan, Policy, QueueType, SlowReplicas,
};

use warren_http_client::model::Explanation;

use crate::disagreement;

const fn slow_replicas(choice: SlowReplicas) -> &'static str {
    match choice {
        SlowReplicas::Bypass => "",
        SlowReplicas::BypassAll => " Slow replicas are bypassed even if no spare copy remains.",
        SlowReplicas::Wait => " Confirms wait for slow replicas.",
    }
}

/// Explains what policies mean for a durable queue of this name and type.
#[must_use]
pub fn explain(policies: &Policies, vhost: &str, queue: &str, kind: QueueType) -> Explanation {
    let winner = policies.matching(vhost, queue, kind).next();
    let mut because: Vec<String> = policies.iter().map(|policy| verdict(policy, winner, vhost, queue, kind)).collect();
    if because.is_empty() {
        because.push("there are no policies".to_owned());
    }
    let planned = policies.plan(vhost, queue, kind, true);
    let mut plan = describe_plan(policies, &planned, winner.and_then(|it| it.link.as_ref()));
    plan.extend(winner.map(|policy| slow_replicas(policy.slow_replicas)));
    plan.extend(winner.and_then(|policy| retry_delay(&policy.delayed_retry)));
    plan.extend(
        winner
            .filter(|_| kind != QueueType::Stream)
            .and_then(|policy| policy.distribution.enabled_key())
            .map(|key| groups(&key, None)),
    );
    plan.extend(winner.filter(|_| kind != QueueType::Stream).and_then(|policy| partitions(&policy.distribution)));
    if let Some(Policy { archiving: Some(requested), prepared, .. }) = winner {
        let kept_local = (prepared.is_some() && kind != QueueType::Stream).then_some(KeptLocal::Prepared);
        plan.push_str(&archiving(*requested, kept_local));
    }
    plan.extend(lacking(policies, vhost, queue, kind));
    plan.push_str(&sentences(disagreement::about_name(policies, (vhost, queue), kind)));
    if let Some(policy) = policies.of_exchange(vhost, queue) {
        let link = policy.link.as_ref().map(|link| format!(" An exchange with this name is {}.", link.explain()));
        let alternate = policy.alternate_exchange.as_ref().map(|alternate| {
            format!(" An exchange with this name sends unroutable messages to exchange '{alternate}'.")
        });
        plan.extend(link.into_iter().chain(alternate));
    }
    Explanation {
        queue: queue.to_owned(),
        vhost: vhost.to_owned(),
        policy: winner.map(|policy| policy.name.clone()),
        because,
        plan,
        now: None,
    }
}

/// Like [`explain`], for an existing queue and its plan in the catalog. An exclusive or non-durable queue has a
/// different plan than its name suggests.
#[must_use]
pub fn explain_queue(catalog: &State, policies: &Policies, queue: &Queue) -> Explanation {
    let explanation = explain(policies, &queue.vhost, &queue.name, queue.kind());
    let mut plan = describe_plan(policies, &queue.plan, policies.queue_link(queue));
    plan.push_str(slow_replicas(policies.slow_replicas(&queue.vhost, &queue.plan)));
    plan.extend(retry_delay(&catalog.with_retry_defaults(queue, policies.delayed_retry(queue))));
    plan.extend(policies.message_groups(queue).map(|key| groups(&key, policies.queue_link(queue))));
    plan.extend(partitions(&policies.distribution(queue)));
    let kept_local = || catalog.kept_local(catalog.queue_named(&queue.vhost, &queue.name).ok()?.0);
    plan.extend(policies.archiving(queue).map(|requested| archiving(requested, kept_local())));
    plan.extend(lacking(policies, &queue.vhost, &queue.name, queue.kind()));
    plan.extend(with_arguments(policies, queue));
    plan.push_str(&sentences(disagreement::about_queue(policies, queue, &queue.plan.limits)));
    Explanation { policy: queue.plan.policy.clone(), plan, ..explanation }
}

fn sentences(all: Vec<String>) -> String {
    all.iter().flat_map(|sentence| [" ", sentence.as_str(), "."]).collect()
}

/// The keys of a queue's policies that have no effect on its type, as a further sentence.
fn lacking(policies: &Policies, vhost: &str, queue: &str, kind: QueueType) -> Option<String> {
    let applied = policies.matching(vhost, queue, kind).take(1).chain(policies.operators(vhost, queue, kind));
    let mut keys: Vec<String> = applied.flat_map(|policy| policy.definition().into_keys()).collect();
    keys.retain(|name| policy_key(name).is_some_and(|key| key.support(kind) == Support::Lacking));
    keys.sort_unstable();
    keys.dedup();
    (!keys.is_empty()).then(|| format!(" Without effect on {}: {}.", kind.plural(), keys.join(", ")))
}

/// The limits in force, as a further sentence, if the queue's arguments change or add any.
fn with_arguments(policies: &Policies, queue: &Queue) -> Option<String> {
    let age = |millis: Option<u64>| millis.map(|millis| ("max-age", format!("{millis} ms")));
    let mut by_policy = queue.plan.limits.listed();
    by_policy.extend(age(policies.max_age(queue)));
    let mut in_force = policies.limits_in_force(queue, &queue.plan).listed();
    in_force.extend(age(retention::max_age(&queue.arguments, policies.max_age(queue))));
    if in_force.iter().all(|limit| by_policy.contains(limit)) {
        return None;
    }
    let listed: Vec<String> = in_force.iter().map(|(key, value)| format!("{key} {value}")).collect();
    Some(format!(" With the queue's arguments, the limits in force are: {}.", listed.join(", ")))
}

/// The effect of `archive` and `local-bytes`, as further sentences.
fn archiving(requested: Archiving, kept_local: Option<KeptLocal>) -> String {
    let local = match (requested.local_bytes, kept_local) {
        (None, _) => "All messages also stay on local disks".to_owned(),
        (Some(_), Some(feature)) => {
            format!("local-bytes has no effect: the queue stays on local disks because of {feature}")
        }
        (Some(bytes), None) => format!(
            "Each replica keeps about {bytes} bytes of archived messages, and older ones are read from the bucket"
        ),
    };
    format!(" The queue is archived in the bucket. {local}.")
}

/// The effect of message groups, as a further sentence.
fn groups(key: &GroupKey, link: Option<&Link>) -> String {
    let sites = if matches!(link, Some(Link::Sites(_))) { ", and only at the site that received them" } else { "" };
    format!(" Messages with the same {key} are delivered one at a time, in publish order{sites}.")
}

/// The requested partitions, as a further sentence.
fn partitions(distribution: &Distribution) -> Option<String> {
    let count = distribution.partitions.filter(|count| *count > 1)?;
    Some(format!(" At least {count} partitions are requested, each with these replicas."))
}

/// The retry delay, as a further sentence.
fn retry_delay(retry: &DelayedRetry) -> Option<String> {
    retry.explain().map(|text| format!(" {text}"))
}

/// A queue's plan in words, with the settings of its policy that are not part of the plan.
fn describe_plan(policies: &Policies, plan: &Plan, link: Option<&Link>) -> String {
    let mut words = plan.explain();
    if let Some(settings) = plan.group.as_ref().and_then(|group| policies.group(group)) {
        words.push_str(match settings.fail_back {
            FailBack::Manual => " A former primary rejoins as a backup until you run `warren policy primary`.",
            FailBack::Auto => " The first node automatically becomes the primary again once it is back in sync.",
        });
        words.push_str(match settings.clients {
            Clients::Primary => " Only the primary accepts clients of the virtual host.",
            Clients::Any => " Every node accepts clients.",
        });
    }
    if let Some(link) = link {
        words.push_str(&format!(" The queue is {}.", link.explain()));
    }
    words
}

fn verdict(policy: &Policy, winner: Option<&Policy>, vhost: &str, queue: &str, kind: QueueType) -> String {
    let name = &policy.name;
    if policy.vhost != vhost {
        return format!("{name}: applies to vhost {:?}", policy.vhost);
    }
    if !Pattern::new(policy.pattern.as_str()).is_match(queue) {
        return format!("{name}: its pattern {:?} does not match", policy.pattern);
    }
    if policy.apply_to.includes(kind) && !policy.applies_to(kind) {
        return format!(
            "{name}: matches by its pattern, but is skipped because {}",
            disagreement::reason(policy, kind)
        );
    }
    if policy.operator && policy.applies_to(kind) {
        return format!("{name}: matches, and caps limits as an operator policy");
    }
    if !policy.applies_to(kind) {
        return format!(
            "{name}: matches, but applies to {} and this is a {} queue",
            policy.apply_to.name(),
            kind.name()
        );
    }
    match winner {
        Some(winner) if winner.name == *name => {
            format!("{name}: matches by {:?} and wins with priority {}", policy.pattern, policy.priority)
        }
        Some(winner) if winner.priority > policy.priority => {
            format!("{name}: matches, but priority {} is below {}'s {}", policy.priority, winner.name, winner.priority)
        }
        Some(winner) => format!("{name}: matches with the same priority, but {} comes first by name", winner.name),
        None => format!("{name}: matches"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_winner_and_the_losers_have_reasons() {
        let policy = |name: &str, vhost: &str, pattern: &str, priority: i32| {
            format!(
                "[[policy]]\nname = {name:?}\nvhost = {vhost:?}\npattern = {pattern:?}\npriority = {priority}\nmode = \"mirror\"\n"
            )
        };
        let text = [
            policy("low", "/", "", 1),
            policy("b", "/", "^orders", 5),
            policy("a", "/", "^orders", 5),
            policy("other", "/", "^bills", 9),
            policy("elsewhere", "v", "", 9),
        ]
        .concat();
        let policies = Policies::new(1, crate::parse(Path::new("p"), text).unwrap().policies);
        let explanation = explain(&policies, "/", "orders.1", QueueType::Classic);
        assert_eq!(explanation.policy.as_deref(), Some("a"));
        let because = explanation.because.join("\n");
        for expected in [
            "a: matches by \"^orders\" and wins with priority 5",
            "b: matches with the same priority, but a comes first by name",
            "low: matches, but priority 1 is below a's 5",
            "other: its pattern \"^bills\" does not match",
            "elsewhere: applies to vhost \"v\"",
        ] {
            assert!(because.contains(expected), "{because}");
        }
        assert!(explanation.plan.contains("Policy 'a' applies"), "{}", explanation.plan);
    }

    #[test]
    fn the_feature_that_keeps_a_queue_local_is_named() {
        let text = "[[policy]]\nname = 'a'\npattern = '^q'\narchive = true\nlocal-bytes = '1kB'\n\
                    prepared = { exchange = 'orders', check-queue = 'checks' }";
        let policies = Policies::new(1, crate::parse(Path::new("p"), text.to_owned()).unwrap().policies);
        for (kind, expected) in
            [(QueueType::Quorum, "because of prepared messages"), (QueueType::Stream, "about 1000 bytes")]
        {
            let plan = explain(&policies, "/", "q", kind).plan;
            assert!(plan.contains(expected), "{plan}");
        }
    }

    #[test]
    fn without_a_policy_the_default_is_explained() {
        let explanation = explain(&Policies::default(), "/", "q", QueueType::Classic);
        assert_eq!(explanation.policy, None);
        assert_eq!(explanation.because, ["there are no policies"]);
        assert!(explanation.plan.contains("the default applies"), "{}", explanation.plan);
    }

    #[test]
    fn links_fail_back_and_clients_are_explained() {
        let text = "[[policy]]\nname = \"pair\"\npattern = \"^q\"\nmode = \"primary-backup\"\n\
                    primary-backup = { nodes = [\"a\", \"b\"], clients = \"any\" }\n\
                    [[policy]]\nname = \"linked\"\npattern = \"^l\"\napply-to = \"quorum_queues\"\nmode = \"remote\"\n\
                    remote = { federation-upstream = \"there\" }\n";
        let policies = Policies::new(1, crate::parse(Path::new("p"), text.to_owned()).unwrap().policies);
        let pair = explain(&policies, "/", "q", QueueType::Classic).plan;
        assert!(
            pair.contains("until you run `warren policy primary`") && pair.contains("Every node accepts"),
            "{pair}"
        );
        let linked = explain(&policies, "/", "l", QueueType::Quorum).plan;
        assert!(linked.contains("The queue is federated with upstream 'there'"), "{linked}");
        let classic = explain(&policies, "/", "l", QueueType::Classic);
        assert!(classic.because[0].contains("applies to quorum_queues"), "{:?}", classic.because);
    }
}
