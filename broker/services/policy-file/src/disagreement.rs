//! Finds the queues that Warren's and RabbitMQ's rules for matching treat differently.

use std::collections::BTreeMap;

use warren_catalog::policies::Policies;
use warren_catalog::{Queue, State, in_force};
use warren_policy::{Matching, Policy, QueueType};
use warren_types::plural;

/// How the rules disagree about a queue of this name and type, in a sentence for its policy and one for its operator
/// policy.
pub(crate) fn about_name(policies: &Policies, name: (&str, &str), kind: QueueType) -> Vec<String> {
    let describe = |operator: bool| {
        // RabbitMQ's rule only removes candidates, so the rules differ if it skips Warren's winner.
        let skipped = policies.winner_under(Matching::Warren, operator, name, kind)?;
        if skipped.applies_under(Matching::RabbitMq, kind) {
            return None;
        }
        let label = label(skipped);
        let reason = reason(skipped, kind);
        Some(match skipped.matching {
            Matching::Warren => {
                let next = policies.winner_under(Matching::RabbitMq, operator, name, kind);
                let next = next.map(|next| format!(", and apply '{}' instead", next.name)).unwrap_or_default();
                format!("RabbitMQ's rule for matching would skip {label}{next}, because {reason}")
            }
            Matching::RabbitMq => format!("Warren's rule for matching would not skip {label}, although {reason}"),
        })
    };
    [false, true].into_iter().filter_map(describe).collect()
}

/// Like [`about_name`], for an existing queue whose policies give it these limits. Its arguments count too.
pub(crate) fn about_queue(policies: &Policies, queue: &Queue, limits: &warren_policy::Limits) -> Vec<String> {
    let mut sentences = about_name(policies, (&queue.vhost, &queue.name), queue.kind());
    let under = |matching| in_force::overflow(queue, limits.overflow, matching);
    if let (Some(declared), Some(by_policy)) = (under(Matching::Warren), under(Matching::RabbitMq))
        && declared != by_policy
    {
        sentences.push(format!(
            "Warren's rule keeps the argument x-overflow {}, whereas RabbitMQ's replaces it with the policy's {}",
            declared.as_str(),
            by_policy.as_str()
        ));
    }
    sentences
}

/// The disagreements that `wanted` adds to those of the `current` policies, each with its queues.
pub(crate) fn added<'a>(
    catalog: &State,
    [current, wanted]: [&Policies; 2],
    queues: impl Iterator<Item = &'a Queue>,
) -> impl Iterator<Item = String> {
    let mut found: BTreeMap<String, (&Queue, usize)> = BTreeMap::new();
    for queue in queues {
        let mut sentences = about_queue(wanted, queue, &catalog.plan_under(wanted, queue).limits);
        if !sentences.is_empty() {
            let known = about_queue(current, queue, &queue.plan.limits);
            sentences.retain(|sentence| !known.contains(sentence));
        }
        for sentence in sentences {
            found.entry(sentence).or_insert((queue, 0)).1 += 1;
        }
    }
    found.into_iter().map(|(sentence, (Queue { name, vhost, .. }, count))| match count - 1 {
        0 => format!("queue '{name}' in vhost '{vhost}': {sentence}"),
        others => format!("queue '{name}' in vhost '{vhost}' and {}: {sentence}", plural(others, "other")),
    })
}

/// Why RabbitMQ does not match a policy to queues of this type.
pub(crate) fn reason(policy: &Policy, kind: QueueType) -> String {
    match policy.foreign_key(kind) {
        Some(key) => format!("RabbitMQ's {} lack the key `{key}`", kind.plural()),
        None => format!("it applies to {}", policy.apply_to.name()),
    }
}

fn label(policy: &Policy) -> String {
    format!("{} '{}'", if policy.operator { "operator policy" } else { "policy" }, policy.name)
}
