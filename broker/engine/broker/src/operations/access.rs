//! A principal in one virtual host. Every operation takes an [`Access`], which calls the authorization point
//! ([`crate::authorization`]) and formats refusals as RabbitMQ does.

use std::sync::Arc;

use warren_catalog::{Arguments, Exchange, Resource, State, Value, Verb, standby};
use warren_oauth::Grants;
use warren_types::NodeId;

use super::OperationError;
use crate::auth::{Decisions, Identity};
use crate::authorization::{Action, ClientId, DEFAULT_EXCHANGE, Principal, Tag, permits};
use crate::sites;

/// The principal and the virtual host of a connection or request.
#[derive(Clone, Debug)]
pub struct Access {
    /// The user who logged in. Empty for the node's own links, which count against no user's limits.
    pub user: String,
    /// The virtual host.
    pub vhost: String,
    /// Set if the connection is a link of another multi-active site, which fetches that site's messages.
    pub visitor: Option<Visitor>,
    /// The client's user, or the link's owner.
    principal: Principal,
    is_link: bool,
    /// Set for an MQTT client.
    client: Option<Arc<ClientId>>,
}

/// The state that was announced to another site's link when it connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Visitor {
    /// Whether this site was drained.
    pub drained: bool,
}

impl Access {
    /// The access of one of the node's own links, which has the rights of its owner.
    #[must_use]
    pub fn link(owner: Principal, vhost: &str) -> Self {
        Self {
            user: String::new(),
            vhost: vhost.to_owned(),
            visitor: None,
            principal: owner,
            is_link: true,
            client: None,
        }
    }

    /// The access of a user who has logged in.
    #[must_use]
    pub fn of(identity: Identity, vhost: &str) -> Self {
        let user = identity.name.clone();
        Self {
            user,
            vhost: vhost.to_owned(),
            visitor: None,
            principal: Principal::User(identity),
            is_link: false,
            client: None,
        }
    }

    /// Whether this is one of the node's own links and not a client.
    #[must_use]
    pub const fn is_link(&self) -> bool {
        self.is_link
    }

    /// The grants of the access token that the client has logged in with. A link has no token that
    /// could expire, even if its owner had one.
    #[must_use]
    pub fn token(&self) -> Option<&Grants> {
        self.principal.grants().filter(|_| !self.is_link).map(|grants| &**grants)
    }

    /// Sets the value of `{client_id}` in topic permissions.
    pub fn set_client_id(&mut self, client_id: &str) {
        self.client = Some(Arc::new(ClientId::new(client_id)));
    }

    /// The ID of an MQTT client.
    #[must_use]
    pub fn client_id(&self) -> Option<&str> {
        self.client.as_deref().map(ClientId::as_str)
    }

    /// Replaces the client's access token.
    pub fn renew(&mut self, grants: Grants) {
        if let Principal::User(identity) = &mut self.principal {
            identity.grants = Some(Arc::new(grants));
        }
    }

    /// Replaces the client's login, unless the new one is of another user. Users of different backends are unrelated, even
    /// if they have the same name. Returns whether it did.
    #[must_use]
    pub fn replace_login(&mut self, login: Principal) -> bool {
        let is_same = matches!((&self.principal, &login), (Principal::User(old), Principal::User(new))
            if old.name == new.name && old.backends() == new.backends());
        if is_same {
            self.principal = login;
        }
        is_same
    }

    /// The client's user, or the link's owner.
    #[must_use]
    pub const fn principal(&self) -> &Principal {
        &self.principal
    }

    /// See [`Principal::decisions`].
    #[must_use]
    #[inline]
    pub fn decisions(&self) -> Option<&Arc<Decisions>> {
        self.principal.decisions()
    }

    /// Whether a check has failed only because a backend has not been asked yet.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.decisions().is_some_and(|decisions| decisions.has_open_questions())
    }

    /// Whether any check since the login has failed because a backend was unavailable.
    #[must_use]
    pub fn has_seen_outage(&self) -> bool {
        self.decisions().is_some_and(|decisions| decisions.has_seen_outage())
    }

    fn may(&self, catalog: &State, action: Action<'_>) -> bool {
        permits(catalog, &self.principal, &self.vhost, action)
    }

    fn refused(&self, subject: impl std::fmt::Display) -> OperationError {
        let user = self.principal.user().unwrap_or_default();
        let cause = self.principal.explanation().map(|cause| format!(": {cause}")).unwrap_or_default();
        let text = format!("access to {subject} refused for user '{user}'{cause}");
        match self.decisions().is_some_and(|decisions| decisions.is_unavailable()) {
            true => OperationError::BackendUnavailable(text),
            false => OperationError::AccessRefused(text),
        }
    }

    /// Checks that the user may connect to the virtual host.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`], with RabbitMQ's text.
    pub fn check_vhost(&self, catalog: &State) -> Result<(), OperationError> {
        match self.may(catalog, Action::Connect) {
            true => Ok(()),
            false => Err(self.refused(format_args!("vhost '{}'", self.vhost))),
        }
    }

    /// Checks that the user may publish to any queue by its name, through the default exchange.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`], with RabbitMQ's text.
    pub fn check_any_queue(&self, catalog: &State) -> Result<(), OperationError> {
        self.check(catalog, Verb::Write, &self.exchange(""))
    }

    /// Checks that the user has this permission for the resource.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`], with RabbitMQ's text.
    pub fn check(&self, catalog: &State, verb: Verb, resource: &Resource) -> Result<(), OperationError> {
        if self.may(catalog, Action::Use(verb, resource)) {
            return Ok(());
        }
        let shown = match resource {
            Resource::Exchange { vhost, name } if name.is_empty() => Resource::exchange(vhost, DEFAULT_EXCHANGE),
            other => other.clone(),
        };
        Err(self.refused(shown))
    }

    /// Finds an exchange that the user may publish to.
    ///
    /// # Errors
    /// The user lacks the permission, or the exchange does not exist or is internal.
    pub fn check_publish<'a>(&self, catalog: &'a State, exchange: &str) -> Result<&'a Exchange, OperationError> {
        let resource = self.exchange(exchange);
        self.check(catalog, Verb::Write, &resource)?;
        match catalog.exchange(&self.vhost, exchange)? {
            found if found.internal => {
                Err(OperationError::AccessRefused(format!("cannot publish to internal {resource}")))
            }
            found => Ok(found),
        }
    }

    /// Checks the [raw user ID](warren_convert::Incoming::raw_user_id) of a message.
    ///
    /// # Errors
    /// It names another user, whom this one may not impersonate.
    pub fn check_user_id(&self, catalog: &State, named: &[u8]) -> Result<(), OperationError> {
        if named == self.user.as_bytes() || self.may_impersonate(catalog) {
            return Ok(());
        }
        Err(OperationError::AccessRefused(self.user_id_mismatch(named)))
    }

    pub(super) fn user_id_mismatch(&self, named: &[u8]) -> String {
        format!(
            "user_id property set to '{}' but authenticated user was '{}'",
            String::from_utf8_lossy(named),
            self.user
        )
    }

    /// Whether the user may set another `user-id` in messages. Users with the tag `impersonator`
    /// may, and links, which forward the messages of others.
    #[must_use]
    pub fn may_impersonate(&self, catalog: &State) -> bool {
        self.is_link || self.principal.has(catalog, Tag::Impersonator)
    }

    /// The reason why this node rejects clients of the vhost, including where they should connect instead; `None` if it
    /// serves them. Backup nodes reject clients, and so do all nodes of a drained or standby site. The cluster's own
    /// links are always served, and drained sites serve the links of other sites.
    #[must_use]
    pub fn rejection(&self, catalog: &State, cluster: &str, node: NodeId) -> Option<String> {
        if !self.is_link && standby::is_passive(catalog) {
            return Some(standby::REJECTION.to_owned());
        }
        let drained = sites::rejection(catalog, cluster, &self.vhost);
        match self.visitor {
            None if !self.is_link && drained.is_some() => return drained,
            // A link fetches different messages from a drained site, so it must reconnect.
            Some(announced) if announced.drained == drained.is_none() => {
                return Some("this site's drain state has changed: reconnect".to_owned());
            }
            _ => {}
        }
        let (group, primary) = catalog.rejecting_group(&self.vhost, node).filter(|_| !self.is_link)?;
        let vhost = &self.vhost;
        let policy = &group.policy;
        let advice = match primary {
            Some(primary) => {
                let address = primary.addresses.reachable(&primary.addresses.amqp);
                format!("connect to its primary '{}' at {address}", primary.name)
            }
            None => "it has no primary now".to_owned(),
        };
        Some(format!("this node is a backup of policy '{policy}' in vhost '{vhost}'; {advice}"))
    }

    /// Checks that the user may declare a queue or exchange that forwards messages to the exchange
    /// named in this argument. That needs permission to read from the first and to write to the
    /// second.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`], with RabbitMQ's text.
    pub fn check_forwarding(
        &self,
        catalog: &State,
        from: &Resource,
        arguments: &Arguments,
        argument: &str,
    ) -> Result<(), OperationError> {
        let Some(to) = arguments.get(argument).and_then(Value::as_str) else { return Ok(()) };
        self.check(catalog, Verb::Read, from)?;
        self.check(catalog, Verb::Write, &self.exchange(to))
    }

    /// Whether topic permissions restrict the user's routing keys on this exchange.
    #[must_use]
    pub fn limits_topics(&self, catalog: &State, exchange: &str) -> bool {
        self.principal.has_topic_permissions(catalog, &self.vhost, exchange)
    }

    /// Checks that the user may use this routing key with the topic exchange.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`], with RabbitMQ's text.
    pub fn check_topic(
        &self,
        catalog: &State,
        verb: Verb,
        exchange: &str,
        routing_key: &str,
    ) -> Result<(), OperationError> {
        if self.may(catalog, Action::Route { verb, exchange, key: routing_key, client: self.client.as_deref() }) {
            return Ok(());
        }
        Err(self.refused(format_args!("topic '{routing_key}' in {}", self.exchange(exchange))))
    }

    /// A queue of this vhost.
    #[must_use]
    pub fn queue(&self, name: &str) -> Resource {
        Resource::queue(&self.vhost, name)
    }

    /// An exchange of this vhost.
    #[must_use]
    pub fn exchange(&self, name: &str) -> Resource {
        Resource::exchange(&self.vhost, name)
    }
}
