//! Finds the existing objects whose values an import replaces.

use warren_broker::catalog::vhosts;
use warren_catalog::policy_change::key_of;
use warren_catalog::{Command, ParameterKey, State, UserLimits, VhostLimits};

/// The objects that a command sets as a whole: the name of each, and whether it exists.
pub(super) fn targets(catalog: &State, command: &Command) -> Vec<(String, bool)> {
    match command {
        Command::PutUser { name, .. } => vec![(format!("user '{name}'"), catalog.user(name).is_some())],
        Command::SetPermissions { user, vhost, .. } => {
            vec![(format!("permissions of user '{user}' in vhost '{vhost}'"), catalog.may_enter(user, vhost))]
        }
        Command::SetTopicPermissions { user, vhost, exchange, .. } => {
            let name = format!("topic permissions of user '{user}' for exchange '{exchange}' in vhost '{vhost}'");
            vec![(name, catalog.topic_permissions(user, vhost, exchange).is_some())]
        }
        Command::SetParameter { key, .. } => vec![(describe(key), catalog.parameters().get(key).is_some())],
        Command::ChangePolicies(change) => {
            let exists =
                |key: &ParameterKey| catalog.policies().iter().any(|it| it.name == key.name && key_of(it) == *key);
            change.set.iter().map(|(policy, _)| key_of(policy)).map(|key| (describe(&key), exists(&key))).collect()
        }
        Command::LimitVhost { name, limits } => vec![vhost_limits(catalog, name, *limits)],
        Command::LimitVhostWithQuota { name, limits, quota } => vec![vhost_limits(catalog, name, limits.with(*quota))],
        Command::LimitUser { name, limits } => vec![user_limits(catalog, name, *limits)],
        Command::LimitUserWithQuota { name, limits, quota } => vec![user_limits(catalog, name, limits.with(*quota))],
        _ => Vec::new(),
    }
}

/// Limits count as existing only if one of them loses its value, because an import keeps those that it does not name.
fn vhost_limits(catalog: &State, name: &str, new: VhostLimits) -> (String, bool) {
    let old = catalog.vhost(name).map(|vhost| vhost.limits).unwrap_or_default();
    (format!("limits of vhost '{name}'"), old.named().any(|old| new.named().all(|new| new != old)))
}

/// See [`vhost_limits`].
fn user_limits(catalog: &State, name: &str, new: UserLimits) -> (String, bool) {
    let old = catalog.user(name).map(|user| user.limits).unwrap_or_default();
    (format!("limits of user '{name}'"), old.named().any(|old| new.named().all(|new| new != old)))
}

fn describe(ParameterKey { component, vhost, name }: &ParameterKey) -> String {
    match (component == vhosts::COMPONENT, vhost.is_empty()) {
        (true, _) => format!("metadata of vhost '{vhost}'"),
        (false, true) => format!("{component} parameter '{name}'"),
        (false, false) => format!("{component} '{name}' in vhost '{vhost}'"),
    }
}
