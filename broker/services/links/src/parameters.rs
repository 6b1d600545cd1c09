//! The runtime parameters that define links: whether a value is valid, and whether a user may set it.

use serde_json::Value as Json;
use warren_amqp::uri::{Uri, unknown_parameters};
use warren_amqp10_client::uri as amqp10_uri;
use warren_broker::authorization::owned::Owned;
use warren_broker::authorization::{Principal, Tag};
use warren_broker::operations::OperationError;
use warren_catalog::{ParameterKey, State, Verb};

use super::error::{ParameterError, PlanError};
use super::json::{self, DEFAULT_VHOST};
use super::plan::{LinkPlan, Origin};
use super::{amqp10, authority, federation, shovel};

/// The components of these parameters.
pub const COMPONENTS: [&str; 3] = [shovel::COMPONENT, federation::UPSTREAM, federation::UPSTREAM_SET];

/// Validates a parameter before it is proposed, as RabbitMQ does.
///
/// # Errors
/// The name, component or value is invalid.
pub fn check(cluster: &str, key: &ParameterKey, value: &Json) -> Result<(), ParameterError> {
    if key.name.is_empty() {
        return Err(ParameterError::Unnamed);
    }
    match key.component.as_str() {
        shovel::COMPONENT => drop(shovel_plan(cluster, key, value)?),
        federation::UPSTREAM => drop(federation::Upstream::read(value, &key.vhost)?),
        federation::UPSTREAM_SET => federation::check_set(value)?,
        other => return Err(ParameterError::UnknownComponent(other.to_owned())),
    }
    for parameter in ignored_uri_parameters(value) {
        tracing::warn!(vhost = key.vhost, name = key.name, parameter, "ignoring an unknown parameter in a link's URI");
    }
    Ok(())
}

/// The names of the query parameters in a link's URIs that have no effect. RabbitMQ ignores them, too.
#[must_use]
pub fn ignored_uri_parameters(value: &Json) -> Vec<String> {
    let mut ignored = Vec::new();
    for settings in settings_of(value) {
        for (key, protocol) in [("src-uri", "src-protocol"), ("dest-uri", "dest-protocol"), ("uri", "")] {
            let known = if settings[protocol] == amqp10::PROTOCOL { &amqp10_uri::PARAMETERS[..] } else { &[] };
            let unknown = settings_of(&settings[key]).iter().filter_map(Json::as_str).flat_map(unknown_parameters);
            ignored.extend(unknown.filter(|name| !known.contains(&name.as_str())));
        }
    }
    ignored
}

pub(super) fn shovel_plan(cluster: &str, key: &ParameterKey, value: &Json) -> Result<LinkPlan, PlanError> {
    let definition = shovel::Definition::read(value.clone())?;
    shovel::plan(cluster, &key.vhost, &key.name, Origin::Parameter, definition)
}

/// Checks that `owner` may define the links of a valid parameter. `loopback_users` may log in from the
/// node's own machine only, which is where links connect from.
///
/// # Errors
/// [`OperationError::AccessRefused`], with the right that is missing.
pub fn authorize(
    catalog: &State,
    loopback_users: &[String],
    owner: &Principal,
    key: &ParameterKey,
    value: &Json,
) -> Result<(), OperationError> {
    let user = owner.user().unwrap_or_default();
    let needs =
        |tag: &str, to: &str| Err(OperationError::AccessRefused(format!("user '{user}' needs the tag {tag} {to}")));
    if key.component == shovel::COMPONENT
        && let Ok(plan) = shovel_plan("", key, value)
    {
        authority::check(&plan, catalog, owner)?;
        // At this cluster, such a login is the anonymous user, who may be loopback-only.
        let mut ends = plan.source.uris.iter().chain(&plan.target.uris);
        let is_anonymous = ends.any(|uri| !uri.is_local() && uri.username.is_empty());
        if is_anonymous && !loopback_users.is_empty() && !owner.has(catalog, Tag::Administrator) {
            return needs("administrator", "to log in without credentials");
        }
    }
    for settings in settings_of(value) {
        let uris = uris(key, settings);
        for access in authority::local_ends(&uris, catalog, owner)? {
            if let Some(queue) = settings["queue"].as_str() {
                access.check(catalog, Verb::Read, &access.queue(queue))?;
            }
            if let Some(exchange) = settings["exchange"].as_str() {
                access.check(catalog, Verb::Read, &access.exchange(exchange))?;
            }
        }
        if settings["trust-user-id"] == true && !authority::may_set_user_id(catalog, owner) {
            return needs("impersonator", "to set trust-user-id");
        }
        // The node's address and its key files are the operator's credentials.
        for uri in uris.iter().filter(|uri| !uri.is_local() && !owner.has(catalog, Tag::Administrator)) {
            if loopback_users.contains(&uri.username) {
                return needs("administrator", &format!("to log in as the loopback-only user '{}'", uri.username));
            }
            if uri.tls.as_ref().is_some_and(|tls| tls.identity.is_some()) {
                return needs("administrator", "to use a client certificate from the node's files");
            }
        }
    }
    Ok(())
}

/// The parameters without an owner whose links reach another virtual host of this cluster. Earlier
/// releases stored them without checking, and they run with the operator's rights.
pub fn unowned_across_vhosts(catalog: &State) -> impl Iterator<Item = &ParameterKey> {
    let links = catalog.parameters().iter().filter(|(key, _)| COMPONENTS.contains(&key.component.as_str()));
    links.filter_map(|(key, stored)| {
        let Owned { owner, value } = Owned::parse(stored);
        let mut all = settings_of(&value).iter().flat_map(|settings| uris(key, settings));
        (owner.is_none() && all.any(|uri| uri.is_local() && uri.vhost != key.vhost)).then_some(key)
    })
}

/// The objects with link settings in a value: the entries of an upstream set, or else the value itself.
fn settings_of(value: &Json) -> &[Json] {
    value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice)
}

/// All URIs in these settings. Invalid ones are skipped: no link is planned for them.
fn uris(key: &ParameterKey, settings: &Json) -> Vec<Uri> {
    let options = [("src-uri", DEFAULT_VHOST), ("dest-uri", DEFAULT_VHOST), ("uri", key.vhost.as_str())];
    let read = |(option, vhost): (&str, &str)| {
        json::uris(option, &serde_json::from_value(settings.get(option)?.clone()).ok()?, vhost).ok()
    };
    options.into_iter().filter_map(read).flatten().collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;
    use warren_catalog::{Command, VERSION};

    use super::*;

    #[test]
    fn only_unowned_links_into_other_vhosts_are_listed() {
        let mut catalog = State::default();
        for command in [Command::RaiseVersion { to: VERSION }, Command::PutVhost { name: "a".into() }] {
            catalog.apply(&command).0.unwrap();
        }
        let shovel = |source: &str| json!({"src-uri": source, "src-queue": "q", "dest-uri": "amqp:///a"});
        for (component, name, owner, value) in [
            (shovel::COMPONENT, "within", None, shovel("amqp:///a")),
            (shovel::COMPONENT, "remote", None, shovel("amqp://far/b")),
            (shovel::COMPONENT, "owned", Some(Principal::Operator), shovel("amqp:///b")),
            (shovel::COMPONENT, "across", None, shovel("amqp:///b")),
            (shovel::COMPONENT, "default vhost", None, shovel("amqp://")),
            (federation::UPSTREAM, "own vhost", None, json!({"uri": "amqp://"})),
            (federation::UPSTREAM_SET, "overriding", None, json!([{"upstream": "u", "uri": ["amqp:///b"]}])),
        ] {
            let key = ParameterKey { component: component.into(), vhost: "a".into(), name: name.into() };
            let value = Owned { owner, value }.to_stored(&catalog);
            catalog.apply(&Command::SetParameter { key, value }).0.unwrap();
        }
        let listed: Vec<&str> = unowned_across_vhosts(&catalog).map(|key| key.name.as_str()).collect();
        assert_eq!(listed, ["overriding", "across", "default vhost"]);
    }
}
