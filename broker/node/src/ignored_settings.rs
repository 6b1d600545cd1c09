//! Finds the operator's settings that have no effect: those that another source overrides, and a default user that was
//! configured after the cluster had formed.

use warren_broker::auth::passwords::is_hash_of;
use warren_broker::ports::CatalogAccess;
use warren_catalog::State;
use warren_config::UserConfig;

use crate::handle::Node;

/// Compares the default user with the catalog, and logs the differences. The configured content must exist by now.
pub(super) async fn check_default_user(node: &Node) {
    let users = &node.config.users;
    let stored = node.catalog().user(&users.default_user).map(|user| user.password_hash.clone());
    if let Some(stored) = stored.filter(|_| !users.has_built_in_password())
        && let Ok(password) = users.password()
        && !is_hash_of(stored.clone(), password.expose().to_owned()).await
    {
        node.other_password_hash.get_or_init(|| stored);
    }
    for text in of_default_user(node) {
        tracing::warn!("{text}");
    }
}

/// Describes each setting that currently has no effect.
pub(super) fn list(node: &Node) -> Vec<String> {
    [node.config.origins.overridden.clone(), of_default_user(node)].concat()
}

fn of_default_user(node: &Node) -> Vec<String> {
    let users = &node.config.users;
    let built_in = UserConfig::default();
    let catalog = node.catalog();
    let mut found = Vec::new();
    // The node has not joined yet, or another node is still creating the user.
    if catalog.users().len() == 0 {
        return found;
    }
    let mut report = |option: &str, state: String| {
        let source = node.config.origins.source(option);
        found.push(format!("{source} has no effect, because it applies only to a cluster without users: {state}"));
    };
    let name = &users.default_user;
    let guest = if is_guest_exposed(&catalog, users) {
        ". 'guest' is still an administrator that can log in from any address"
    } else {
        ""
    };
    match catalog.user(name) {
        None if *name != built_in.default_user => {
            report(
                "users.default-user",
                format!("user '{name}' does not exist. Add the user, or remove the setting{guest}"),
            );
        }
        Some(user) if node.other_password_hash.get() == Some(&user.password_hash) => {
            let option = if users.default_password_file.is_some() {
                "users.default-password-file"
            } else {
                "users.default-password"
            };
            report(option, format!("user '{name}' has another password. Change it, or remove the setting{guest}"));
        }
        _ => {}
    }
    let vhost = &users.default_vhost;
    if *vhost != built_in.default_vhost && catalog.vhost(vhost).is_err() {
        report("users.default-vhost", format!("vhost '{vhost}' does not exist. Add the vhost, or remove the setting"));
    }
    found
}

fn is_guest_exposed(catalog: &State, users: &UserConfig) -> bool {
    let guest = UserConfig::default().default_user;
    let is_administrator = catalog.user(&guest).is_some_and(|user| user.tags.iter().any(|tag| tag == "administrator"));
    is_administrator && !users.loopback_only.contains(&guest)
}
