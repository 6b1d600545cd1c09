//! The authorization point. Every protocol, HTTP route and link asks [`permits`] whether a principal
//! may perform an action in a virtual host. No other code reads permissions or token scopes.
//!
//! `docs/operations/authorization.md` states the rules for operators.
//!
//! [`permits`] never calls an LDAP or HTTP backend. It reads the login's known answers, and refuses if one is missing.
//! The channel or handler then asks the backend, and repeats the operation.

mod client_id;
pub mod owned;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_auth::{Backend, BackendError, Backends, Decisions, Question, ResourceKind};
use warren_catalog::{Resource, State, Verb};
use warren_oauth::{Grants, Permission};

use crate::auth::Identity;
pub use client_id::ClientId;

/// The name under which permissions refer to the default exchange.
pub(crate) const DEFAULT_EXCHANGE: &str = "amq.default";

/// The party whose rights an operation has. Link parameters store it, so its JSON form is stable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Principal {
    /// The cluster's operator, who owns policy files and imported definitions and may do everything.
    Operator,
    /// A user of the catalog or of an external backend, or the bearer of an access token.
    User(Identity),
}

/// A user tag that grants rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// Uses the HTTP API in the user's own virtual hosts. The next three tags include it.
    Management,
    /// Reads statistics of all virtual hosts and nodes.
    Monitoring,
    /// Sets policies and parameters in the user's own virtual hosts.
    Policymaker,
    /// Manages the cluster. Includes the tags above.
    Administrator,
    /// Publishes with the `user-id` of other users. No other tag includes it.
    Impersonator,
}

impl Tag {
    /// The tags that grant this one, by name. The first is its own name.
    #[must_use]
    pub const fn granted_by(self) -> &'static [&'static str] {
        match self {
            Self::Management => &["management", "policymaker", "monitoring", "administrator"],
            Self::Monitoring => &["monitoring", "administrator"],
            Self::Policymaker => &["policymaker", "administrator"],
            Self::Administrator => &["administrator"],
            Self::Impersonator => &["impersonator"],
        }
    }

    /// Whether a user with these tags has this one.
    #[must_use]
    pub fn is_among<'a>(self, tags: impl IntoIterator<Item = &'a String>) -> bool {
        tags.into_iter().any(|tag| self.granted_by().contains(&tag.as_str()))
    }
}

/// An action in a virtual host, with the resource that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Open a connection.
    Connect,
    /// Read statistics and topology. This is the only action that the `monitoring` tag widens.
    Observe,
    /// Read policies and parameters, or request a change, over HTTP. Changes to queues and
    /// exchanges need [`Action::Use`] as well.
    Manage,
    /// Configure, write to or read from this queue or exchange.
    Use(Verb, &'a Resource),
    /// Publish or bind with a routing key on a topic exchange.
    Route {
        /// `Write` to publish, `Read` to bind.
        verb: Verb,
        /// The topic exchange.
        exchange: &'a str,
        /// The routing key.
        key: &'a str,
        /// Set for an MQTT client.
        client: Option<&'a ClientId>,
    },
}

/// Whether the principal may perform the action in the virtual host, according to the current catalog.
///
/// If an LDAP or HTTP backend authorizes the principal, an action is refused until its answer is known. See
/// [`Principal::resolve`].
#[must_use]
pub fn permits(catalog: &State, principal: &Principal, vhost: &str, action: Action<'_>) -> bool {
    let may = |action: Action<'_>| is_granted(catalog, principal, vhost, action);
    let Action::Use(verb, resource) = action else { return may(action) };
    // If the topic `orders-1` exists beside partition 1 of `orders`, the patterns for both topics match this name. A
    // second name of the resource's own topic tells which of them the principal was given.
    may(action)
        && catalog.shared_name(vhost, resource.name()).is_none_or(|(super_stream, partition)| match resource {
            Resource::Queue { .. } => may(Action::Use(verb, &Resource::exchange(vhost, super_stream))),
            Resource::Exchange { .. } => may(Action::Use(verb, &Resource::queue(vhost, partition))),
        })
}

fn is_granted(catalog: &State, principal: &Principal, vhost: &str, action: Action<'_>) -> bool {
    let Principal::User(identity) = principal else { return true };
    let user = &identity.name;
    let (_, authorizer) = identity.backends();
    let grants = identity.grants.as_ref().filter(|_| authorizer == Backend::Oauth);
    let backend_allows = |resource| {
        let client = if let Action::Route { client, .. } = action { client } else { None };
        let client_id = client.map(|client| client.as_str().to_owned());
        let question = Question { vhost: vhost.to_owned(), resource, client_id };
        catalog.vhost(vhost).is_ok() && principal.decisions().is_some_and(|decisions| decisions.allows(question))
    };
    let has_tag_or_access =
        |tag: Tag| principal.has(catalog, tag) || permits(catalog, principal, vhost, Action::Connect);
    match (action, grants) {
        (Action::Observe, _) => has_tag_or_access(Tag::Monitoring),
        (Action::Manage, _) => has_tag_or_access(Tag::Administrator),
        (Action::Connect, _) if authorizer.is_remote() => backend_allows(None),
        (Action::Use(verb, resource), _) if authorizer.is_remote() => backend_allows(Some(match resource {
            Resource::Exchange { name, .. } if name.is_empty() => {
                (verb, ResourceKind::Exchange, DEFAULT_EXCHANGE.to_owned())
            }
            Resource::Exchange { name, .. } => (verb, ResourceKind::Exchange, name.clone()),
            Resource::Queue { name, .. } => (verb, ResourceKind::Queue, name.clone()),
        })),
        (Action::Route { verb, exchange, key, .. }, _) if authorizer.is_remote() => {
            !principal.has_topic_permissions(catalog, vhost, exchange)
                || backend_allows(Some((verb, ResourceKind::Topic(key.to_owned()), exchange.to_owned())))
        }
        (Action::Connect, None) => catalog.may_enter(user, vhost),
        (Action::Connect, Some(grants)) => catalog.vhost(vhost).is_ok() && grants.may_enter(vhost),
        (Action::Use(verb, resource), None) => catalog.may(user, vhost, verb, resource.name()),
        (Action::Use(verb, resource), Some(grants)) => {
            let name = resource.name();
            grants.may(permission(verb), vhost, if name.is_empty() { DEFAULT_EXCHANGE } else { name })
        }
        (Action::Route { verb, exchange, key, client }, None) => {
            catalog.topic_permissions(user, vhost, exchange).is_none_or(|topics| match client {
                Some(client) => client.is_allowed(topics, verb, key),
                None => topics.allow(verb, key),
            })
        }
        (Action::Route { verb, exchange, key, .. }, Some(grants)) => {
            grants.may_use_key(permission(verb), vhost, exchange, key)
        }
    }
}

impl Principal {
    /// The user's name; `None` for the operator.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::Operator => None,
            Self::User(identity) => Some(&identity.name),
        }
    }

    /// The access token's grants, if the principal has logged in with one.
    #[must_use]
    pub const fn grants(&self) -> Option<&Arc<Grants>> {
        match self {
            Self::Operator => None,
            Self::User(identity) => identity.grants.as_ref(),
        }
    }

    /// Whether the principal has the tag, or one that includes it.
    #[must_use]
    pub fn has(&self, catalog: &State, tag: Tag) -> bool {
        match self {
            Self::Operator => true,
            Self::User(Identity { name, grants: None, account: None }) => {
                catalog.user(name).is_some_and(|user| tag.is_among(&user.tags))
            }
            Self::User(identity) => tag.is_among(&identity.tags(catalog)),
        }
    }

    /// Whether [`Action::Route`] can be refused on this exchange. If not, publishers skip the check.
    #[must_use]
    pub fn has_topic_permissions(&self, catalog: &State, vhost: &str, exchange: &str) -> bool {
        let Self::User(identity) = self else { return false };
        match identity.backends().1 {
            Backend::Internal => catalog.topic_permissions(&identity.name, vhost, exchange).is_some(),
            Backend::Oauth => true,
            Backend::Ldap | Backend::Http => self.decisions().is_none_or(|decisions| decisions.checks_topics()),
        }
    }

    /// The known answers of the LDAP or HTTP backend that authorizes the principal, if one does.
    #[must_use]
    #[inline]
    pub fn decisions(&self) -> Option<&Arc<Decisions>> {
        match self {
            Self::Operator => None,
            Self::User(identity) => identity.account.as_ref()?.decisions(),
        }
    }

    /// Runs `check` until the backend has answered all of its questions. It runs once if no LDAP or HTTP backend
    /// authorizes the principal. `check` must have no effect when it is refused.
    pub async fn resolve<T>(&self, mut check: impl FnMut() -> T) -> T {
        loop {
            let decisions = {
                let result = check();
                match self.decisions().filter(|decisions| decisions.has_open_questions()) {
                    Some(decisions) => decisions,
                    None => return result,
                }
            };
            decisions.resolve().await;
        }
    }

    /// The principal as the owner of a link, which asks the backend without the password and address of a login.
    #[must_use]
    pub fn for_link(&self, catalog: &State, backends: Option<&Arc<Backends>>) -> Self {
        let (Self::User(identity @ Identity { account: Some(account), .. }), Some(backends)) = (self, backends) else {
            return self.clone();
        };
        let tags = identity.tags(catalog).into_iter().filter(|tag| !account.tags.contains(tag)).collect();
        let account = Some(Arc::new(account.attach(backends, &identity.name, tags, None, None)));
        Self::User(Identity { account, ..identity.clone() })
    }

    /// Why the last check was refused, if the backend gave no answer.
    #[must_use]
    pub fn explanation(&self) -> Option<String> {
        let Self::User(identity) = self else { return None };
        let (_, backend) = identity.backends();
        match self.decisions() {
            Some(decisions) => decisions.explanation(),
            None => backend.is_remote().then(|| BackendError::NotConfigured(backend).to_string()),
        }
    }
}

const fn permission(verb: Verb) -> Permission {
    match verb {
        Verb::Configure => Permission::Configure,
        Verb::Write => Permission::Write,
        Verb::Read => Permission::Read,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_catalog::{Command, Permissions};

    use super::*;

    #[test]
    fn tags_widen_only_observing_and_managing() {
        let names = ["management", "monitoring", "policymaker", "administrator"];
        for combination in 0..16_usize {
            let tags = names.iter().enumerate().filter(|(bit, _)| combination & (1 << bit) != 0);
            let tags: Vec<String> = tags.map(|(_, name)| (*name).to_owned()).collect();
            let has = |name: &str| tags.iter().any(|tag| tag == name);
            let mut catalog = State::default();
            for command in [
                Command::PutVhost { name: "own".into() },
                Command::PutVhost { name: "foreign".into() },
                Command::PutUser { name: "u".into(), password_hash: String::new(), tags: tags.clone() },
                Command::SetPermissions { user: "u".into(), vhost: "own".into(), permissions: Permissions::all() },
            ] {
                catalog.apply(&command).0.unwrap();
            }
            let user = Principal::User(Identity::internal("u"));
            let is_administrator = has("administrator");
            for (action, in_foreign) in [
                (Action::Connect, false),
                (Action::Use(Verb::Read, &Resource::queue("own", "q")), false),
                (Action::Use(Verb::Write, &Resource::exchange("own", "")), false),
                (Action::Use(Verb::Configure, &Resource::queue("own", "q")), false),
                (Action::Observe, is_administrator || has("monitoring")),
                (Action::Manage, is_administrator),
            ] {
                assert!(permits(&catalog, &user, "own", action), "{tags:?} {action:?}");
                assert_eq!(permits(&catalog, &user, "foreign", action), in_foreign, "{tags:?} {action:?}");
            }
        }
    }
}
