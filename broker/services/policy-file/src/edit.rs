//! Edits of single policies. RabbitMQ's keys express only a part of a policy, and tools write back what they have read.
//! So an edit changes the settings whose keys differ from those that were shown, and keeps all others.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use warren_policy::{Link, MinInSync, Mirror, Mode, Policy, PrimaryBackup, Replicas, SlowReplicas};

use crate::file::{InvalidPolicy, from_json};
use crate::settings::{SETTINGS, identify, settings, table};

/// Applies the difference between `shown` and `edited`, both compiled from RabbitMQ's keys, to the `current` policy.
///
/// # Errors
/// The edit contradicts a setting that those keys cannot express.
pub fn merge(current: &Policy, shown: &Policy, edited: Policy) -> Result<Policy, InvalidPolicy> {
    let typed_keys = merge_typed_keys(current, shown, &edited);
    let edited = Policy { matching: current.matching, typed_keys, ..edited };
    if current.without_matching() == shown.without_matching() {
        return Ok(edited);
    }
    if shown.link != edited.link && shown.link != current.link {
        return Err(InvalidPolicy::Conflict("the policy has a shovel or sites, so it cannot have an upstream too"));
    }
    let mode = match (&current.mode, &shown.mode, &edited.mode) {
        (current, shown, edited) if shown == edited => current.clone(),
        (Some(Mode::Mirror(current)), Some(Mode::Mirror(shown)), Some(Mode::Mirror(edited))) => {
            Some(Mode::Mirror(merge_mirror(current, shown, edited)))
        }
        (Some(Mode::PrimaryBackup(current)), Some(Mode::Mirror(shown)), Some(Mode::Mirror(edited))) => {
            Some(Mode::PrimaryBackup(merge_primary_backup(current, shown, edited)?))
        }
        (_, _, edited) => edited.clone(),
    };
    let merged = Policy {
        link: changed(&current.link, &shown.link, &edited.link),
        max_age: changed(&current.max_age, &shown.max_age, &edited.max_age),
        prepared: current.prepared.clone(),
        allows_single_copy: current.allows_single_copy && mode.is_some(),
        slow_replicas: if mode.is_some() { current.slow_replicas } else { SlowReplicas::default() },
        mode,
        ..edited
    };
    validated(merged)
}

/// The keys that decide about matching after an edit. Those that were not shown stay, because the policy would otherwise
/// begin to limit other queues.
#[must_use]
pub fn merge_typed_keys(current: &Policy, shown: &Policy, edited: &Policy) -> BTreeSet<String> {
    let is_removed = |key: &String| shown.typed_keys.contains(key) && !edited.typed_keys.contains(key);
    let kept = current.typed_keys.iter().filter(|key| !is_removed(key));
    kept.chain(edited.typed_keys.difference(&shown.typed_keys)).cloned().collect()
}

/// Gives a policy that was compiled from RabbitMQ's keys these `settings`. `current` is the policy that it replaces.
///
/// # Errors
/// The settings are invalid, or the definition has keys for the same purpose.
pub fn with_settings(
    policy: Policy,
    given: &Map<String, Value>,
    current: Option<&Policy>,
) -> Result<Policy, InvalidPolicy> {
    if let Some(key) = given.keys().find(|key| !SETTINGS.contains(&key.as_str())) {
        return Err(InvalidPolicy::UnknownSetting(key.clone()));
    }
    if given.is_empty() {
        return Ok(policy);
    }
    let mut source = Value::Object(given.clone());
    identify(&mut source, &policy);
    let own = from_json(source)?;
    if own.mode.is_some() && policy.mode.is_some() {
        return Err(InvalidPolicy::Conflict(
            "`settings` place the queues: remove the placement keys from `definition`",
        ));
    }
    if own.link.is_some() && policy.link.is_some() {
        return Err(InvalidPolicy::Conflict("`settings` have a link: remove the federation key from `definition`"));
    }
    // The `min-in-sync` of 1 that `ha-mode` implies is shown like an explicit one, but must not reach quorum queues.
    let is_implied = current.filter(|current| current.link.is_some() || current.prepared.is_some()).is_some_and(|it| {
        let is_single = matches!(&it.mode, Some(Mode::Mirror(mirror)) if mirror.min_in_sync == MinInSync::Count(1));
        is_single && !it.allows_single_copy
    });
    validated(Policy {
        mode: own.mode.or(policy.mode),
        link: own.link.or(policy.link),
        prepared: own.prepared,
        allows_single_copy: own.allows_single_copy && !is_implied,
        slow_replicas: own.slow_replicas,
        ..policy
    })
}

/// Whether only administrators may extend the policy: its links and its coordinator act with the operator's rights.
#[must_use]
pub const fn is_privileged(policy: &Policy) -> bool {
    matches!(policy.link, Some(Link::Shovel(_) | Link::Sites(_))) || policy.prepared.is_some()
}

/// Splits a policy into its `settings`, and the part that they do not express.
#[must_use]
pub fn split(policy: &Policy) -> (Map<String, Value>, Policy) {
    let link = policy.link.clone().filter(|link| matches!(link, Link::UpstreamPattern(_)));
    let consumer_timeout = policy.consumer_timeout.filter(|_| policy.prepared.is_none());
    (settings(policy), Policy { mode: None, link, consumer_timeout, prepared: None, ..policy.clone() })
}

/// The edited value if it differs from the shown one, otherwise the current one.
fn changed<T: Clone + PartialEq>(current: &T, shown: &T, edited: &T) -> T {
    if shown == edited { current } else { edited }.clone()
}

fn merge_mirror(current: &Mirror, shown: &Mirror, edited: &Mirror) -> Mirror {
    let unclean_after = changed(&current.unclean_after, &shown.unclean_after, &edited.unclean_after);
    let after_stop = changed(&current.unclean_after_stop, &shown.unclean_after_stop, &edited.unclean_after_stop);
    Mirror {
        replicas: edited.replicas.clone(),
        leaders: changed(&current.leaders, &shown.leaders, &edited.leaders),
        synchronization: edited.synchronization,
        unclean_after,
        unclean_after_stop: bounded(after_stop, unclean_after),
        ..current.clone()
    }
}

fn merge_primary_backup(
    current: &PrimaryBackup,
    shown: &Mirror,
    edited: &Mirror,
) -> Result<PrimaryBackup, InvalidPolicy> {
    let (Replicas::Nodes(nodes), true) = (&edited.replicas, shown.leaders == edited.leaders) else {
        return Err(InvalidPolicy::Conflict(
            "the policy's mode is primary-backup, which needs `ha-mode` \"nodes\" and has no leader locator; to change \
             the mode, use `settings`, the management page or the policy file",
        ));
    };
    let unclean_after = changed(&current.unclean_after, &shown.unclean_after, &edited.unclean_after);
    let after_stop = changed(&current.unclean_after_stop, &shown.unclean_after_stop, &edited.unclean_after_stop);
    Ok(PrimaryBackup {
        nodes: nodes.clone(),
        synchronization: changed(&current.synchronization, &shown.synchronization, &edited.synchronization),
        unclean_after,
        unclean_after_stop: bounded(after_stop, unclean_after),
        ..current.clone()
    })
}

/// A delay after a planned stop is inherited from the delay after a failure, and goes with it.
fn bounded(after_stop: Option<u64>, after_failure: Option<u64>) -> Option<u64> {
    after_stop.filter(|after| *after == 0 || after_failure.is_some())
}

/// Applies the checks of a policy file to a policy that was put together from two sources.
fn validated(mut policy: Policy) -> Result<Policy, InvalidPolicy> {
    if policy.prepared.is_some() {
        policy.consumer_timeout.get_or_insert(0);
    }
    if !settings(&policy).is_empty() {
        from_json(table(&policy))?;
    }
    Ok(policy)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::settings::tests::every_mode;

    /// The policy as a tool reads it, with some keys replaced.
    fn rewritten(policy: &Policy, keys: &Value) -> Policy {
        // A key with its default value keeps the definition from being empty.
        let mut source = json!({"definition": {"trace": false}});
        let all = [json!(policy.definition()), keys.clone()];
        for (key, value) in all.iter().flat_map(|keys| keys.as_object().unwrap()) {
            source["definition"][key] = value.clone();
        }
        identify(&mut source, policy);
        from_json(source).unwrap()
    }

    fn edit(policy: &Policy, keys: &Value) -> Result<Policy, InvalidPolicy> {
        merge(policy, &rewritten(policy, &json!({})), rewritten(policy, keys))
    }

    #[test]
    fn an_edit_changes_only_the_keys_that_it_changes() {
        for policy in every_mode() {
            let shown = rewritten(&policy, &json!({}));
            let raised = merge(&policy, &shown, Policy { priority: 9, ..shown.clone() }).unwrap();
            assert_eq!(raised, Policy { priority: 9, ..policy.clone() });
            let edited = edit(&policy, &json!({"alternate-exchange": "other"})).unwrap();
            assert_eq!(edited, Policy { alternate_exchange: Some("other".to_owned()), ..policy });
        }
    }

    #[test]
    fn other_nodes_keep_the_mode_and_the_minimum() {
        let policies = every_mode();
        let mirror = settings(&edit(&policies[0], &json!({"ha-params": ["x", "y"]})).unwrap());
        assert_eq!((&mirror["mirror"]["replicas"], &mirror["mirror"]["min-in-sync"]), (&json!(["x", "y"]), &json!(2)));
        let pair = settings(&edit(&policies[2], &json!({"ha-params": ["b", "a"]})).unwrap());
        assert_eq!((&pair["mode"], &pair["primary-backup"]["nodes"]), (&json!("primary-backup"), &json!(["b", "a"])));
    }

    #[test]
    fn an_edit_that_contradicts_a_hidden_setting_is_refused() {
        let policies = every_mode();
        for (index, keys, expected) in [
            (0, json!({"ha-params": ["x"]}), "2 exceeds the number of replicas"),
            (2, json!({"ha-mode": "exactly", "ha-params": 2}), "the policy's mode is primary-backup"),
            (3, json!({"federation-upstream": "u"}), "has a shovel or sites"),
            (5, json!({"message-ttl": 5}), "would lose undecided messages"),
        ] {
            let error = edit(&policies[index], &keys).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_two_parts_of_a_policy_give_the_policy() {
        // The first has an age that RabbitMQ's key rounds.
        for policy in every_mode().into_iter().skip(1) {
            let (settings, rest) = split(&policy);
            assert_eq!(with_settings(rewritten(&rest, &json!({})), &settings, Some(&policy)).unwrap(), policy);
        }
    }
}
