//! Reports the operator's settings that have no effect.

use warren_config::{Config, UserConfig};
use warren_http_client::model::ClusterView;
use warren_http_client::{Client, ClientError};

use super::{Finding, ports};

const ABOUT: &str = "settings";

pub(super) fn check(config: &Config) -> Vec<Finding> {
    let mut ignored = of_running_node(config).unwrap_or_default();
    ignored.extend_from_slice(&config.origins.overridden);
    ignored.sort();
    ignored.dedup();
    let advice = "see docs/operations/configuration.md#settings-without-effect";
    ignored.into_iter().map(|text| Finding::warning(ABOUT, text, advice)).collect()
}

/// Only a running node knows the cluster's users. Without a control socket, this logs in as the default user.
fn of_running_node(config: &Config) -> Option<Vec<String>> {
    let request = |client: Client| client.get::<ClusterView>("/api/nodes", &[]).map(|view| view.ignored_settings);
    if let Some(socket) = &config.control.socket
        && let Ok(ignored) = request(Client::over_socket(socket, ports::TIMEOUT))
    {
        return Some(ignored);
    }
    let users = &config.users;
    let is_built_in = users.default_user == UserConfig::default().default_user && users.has_built_in_password();
    // Another program on the port must not get the password.
    if is_built_in || users.default_tags.is_empty() || ports::health(config).ok()?.node != config.node.name {
        return None;
    }
    match request(ports::local_client(config, &users.default_user, users.password().ok()?)) {
        Err(ClientError::Refused { status: 401, .. }) => Some(vec![format!(
            "the node rejects the login of {}, which applies only to a cluster without users; earlier users such as \
             'guest' keep their passwords and rights",
            config.origins.source("users.default-user")
        )]),
        response => response.ok(),
    }
}
