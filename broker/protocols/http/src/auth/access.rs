//! Authorization of HTTP requests. Each route declares a [`Rule`] in the route table, and [`guard`]
//! enforces it before the handler runs. Only the guard can create a [`User`], so a handler cannot act
//! for a request that was not checked. Decisions about virtual hosts come from the broker's
//! authorization point. Refusals have RabbitMQ's texts.

use std::collections::BTreeSet;

use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use warren_broker::auth::{Backend, Identity};
use warren_broker::authorization::{Action, Principal, Tag, permits};
use warren_broker::operations::Access;
use warren_catalog::{Owner, State};

use crate::auth::audit::Entry;
use crate::auth::authentication::{authenticate, log_in, log_refusal};
use crate::auth::{audit, operator, passive};
use crate::dialect::FirstDialect;
use crate::error::{ApiError, ApiResult, refusal};
use crate::peers;
use crate::state::Api;

/// The access rule of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// The required tag; `None` if the route needs no login.
    pub(crate) tag: Option<Tag>,
    pub(crate) scope: Scope,
}

/// The objects that a route concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The whole cluster: the tag alone decides.
    Cluster,
    /// Objects of virtual hosts. The user needs the action in the virtual host that the path names.
    /// If it names none, the handler lists what [`User::sees`].
    Vhosts(Action<'static>),
    /// Creates an object in the virtual host that the path names. RabbitMQ has another error for
    /// these routes if the virtual host does not exist.
    NewInVhost,
    /// Like `Cluster`, but open to everybody while `http.public-metrics` is set.
    Metrics,
    /// One node's part of an answer, which only other nodes may request.
    Peers,
    /// One node's part of the metrics. Like `Peers`, but it needs no login if the node serves its metrics without one.
    PeerMetrics,
}

/// No login.
pub(crate) const PUBLIC: Rule = Rule { tag: None, scope: Scope::Cluster };
/// Any management user. The response contains nothing of any virtual host.
pub(crate) const ANY_USER: Rule = Rule::of(Tag::Management, Scope::Cluster);
/// Statistics and topology of the user's virtual hosts, or of all with the tag `monitoring`.
pub(crate) const OBSERVE: Rule = Rule::of(Tag::Management, Scope::Vhosts(Action::Observe));
/// Messages, lists of policies, and changes in the user's virtual hosts.
pub(crate) const MANAGE: Rule = Rule::of(Tag::Management, Scope::Vhosts(Action::Manage));
/// Declarations in the user's virtual hosts.
pub(crate) const DECLARE: Rule = Rule::of(Tag::Management, Scope::NewInVhost);
/// Reading and deleting policies and parameters in the user's virtual hosts.
pub(crate) const POLICYMAKER: Rule = Rule::of(Tag::Policymaker, Scope::Vhosts(Action::Manage));
/// Setting them.
pub(crate) const SET_POLICY: Rule = Rule::of(Tag::Policymaker, Scope::NewInVhost);
/// Reading global parameters.
pub(crate) const GLOBAL_PARAMETERS: Rule = Rule::of(Tag::Policymaker, Scope::Cluster);
/// Statistics of the cluster and its nodes.
pub(crate) const MONITORING: Rule = Rule::of(Tag::Monitoring, Scope::Cluster);
/// Metrics, which name the objects of all virtual hosts.
pub(crate) const METRICS: Rule = Rule::of(Tag::Monitoring, Scope::Metrics);
/// Administration of the cluster.
pub(crate) const ADMINISTRATOR: Rule = Rule::of(Tag::Administrator, Scope::Cluster);
/// Reading and deleting operator policies.
pub(crate) const OPERATOR_POLICY: Rule = Rule::of(Tag::Administrator, Scope::Vhosts(Action::Manage));
/// Setting them.
pub(crate) const SET_OPERATOR_POLICY: Rule = Rule::of(Tag::Administrator, Scope::NewInVhost);
/// Requests that another node forwards for a management user, a monitoring user, or an administrator.
pub(crate) const PEER: Rule = Rule::of(Tag::Management, Scope::Peers);
pub(crate) const PEER_MONITORING: Rule = Rule::of(Tag::Monitoring, Scope::Peers);
pub(crate) const PEER_ADMINISTRATOR: Rule = Rule::of(Tag::Administrator, Scope::Peers);
/// Requests that another node forwards for a scrape of its metrics.
pub(crate) const PEER_METRICS: Rule = Rule::of(Tag::Monitoring, Scope::PeerMetrics);
/// Requests of another node for a health check, which has no login. The response names no object.
pub(crate) const PEER_HEALTH: Rule = Rule { tag: None, scope: Scope::Peers };

impl Rule {
    const fn of(tag: Tag, scope: Scope) -> Self {
        Self { tag: Some(tag), scope }
    }

    /// The action that the user needs in a virtual host.
    const fn action(self) -> Action<'static> {
        match self.scope {
            Scope::Vhosts(action) => action,
            Scope::NewInVhost => Action::Manage,
            Scope::Cluster | Scope::Metrics | Scope::Peers | Scope::PeerMetrics => Action::Observe,
        }
    }
}

/// The name of the path parameter that holds the virtual host, if the route has one.
pub(crate) fn vhost_parameter(route: &str) -> Option<&'static str> {
    if route.contains("{vhost}") {
        return Some("vhost");
    }
    ["/api/vhosts/{name}", "/api/vhost-limits/{name}"].iter().any(|start| route.starts_with(start)).then_some("name")
}

/// A user whose request has passed its route's [`Rule`].
#[derive(Clone, Debug)]
pub(crate) struct User {
    /// The user's name.
    pub(crate) name: String,
    /// The user's tags when the request arrived.
    pub(crate) tags: BTreeSet<String>,
    /// The request's `Authorization` header, which requests to other nodes repeat.
    pub(crate) authorization: String,
    principal: Principal,
    /// The route's action in a virtual host.
    action: Action<'static>,
}

impl User {
    pub(crate) fn is_administrator(&self) -> bool {
        Tag::Administrator.is_among(&self.tags)
    }

    /// Whether the user sees the statistics of all virtual hosts, and other users' connections.
    pub(crate) fn is_monitor(&self) -> bool {
        Tag::Monitoring.is_among(&self.tags)
    }

    /// Whether this route may show the user what is in the virtual host.
    pub(crate) fn sees(&self, catalog: &State, vhost: &str) -> bool {
        permits(catalog, &self.principal, vhost, self.action)
    }

    /// Checks the route's action in a virtual host. The guard does so for the one in the path.
    ///
    /// # Errors
    /// The user lacks the permission.
    pub(crate) fn check(&self, catalog: &State, vhost: &str) -> ApiResult<()> {
        match self.sees(catalog, vhost) {
            true => Ok(()),
            false => Err(refusal("User not authorised to access virtual host")),
        }
    }

    /// Checks a tag that the route needs only for some requests.
    ///
    /// # Errors
    /// The user lacks the tag.
    pub(crate) fn require(&self, tag: Tag) -> ApiResult<()> {
        require(&self.name, &self.tags, tag)
    }

    /// Whether the catalog holds the user's permissions.
    pub(crate) fn is_internal(&self) -> bool {
        matches!(&self.principal, Principal::User(identity) if identity.backends().1 == Backend::Internal)
    }

    /// Runs a check of queue or exchange permissions; see [`Principal::resolve`].
    pub(crate) async fn resolve<T>(&self, check: impl FnMut() -> T) -> T {
        self.principal.resolve(check).await
    }

    /// Asks the user's LDAP or HTTP backend about one virtual host or all of them, so that [`User::sees`] knows the answers.
    async fn prefetch(&self, api: &Api, only: Option<&str>) -> ApiResult<()> {
        let Some(decisions) = self.principal.decisions() else { return Ok(()) };
        let ask = || {
            let catalog = api.cluster.catalog();
            match only {
                Some(vhost) => _ = self.sees(&catalog, vhost),
                None => catalog.vhosts().for_each(|(vhost, _)| _ = self.sees(&catalog, vhost)),
            }
        };
        self.resolve(ask).await;
        decisions.failure().map_or(Ok(()), |error| Err(ApiError::unavailable(error.to_string())))
    }

    /// The user as the owner of a link.
    pub(crate) const fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The user's access to a virtual host, for the operations that all protocols share.
    pub(crate) fn access(&self, vhost: &str) -> Access {
        match &self.principal {
            Principal::User(identity) => Access::of(identity.clone(), vhost),
            Principal::Operator => Access::link(Principal::Operator, vhost),
        }
    }

    /// The owner for operations over HTTP. There is no connection 0, so no exclusive queue belongs
    /// to it.
    pub(crate) fn owner(api: &Api) -> Owner {
        Owner { process: api.cluster.process(), connection: 0 }
    }
}

impl FromRequestParts<Api> for User {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> ApiResult<Self> {
        parts.extensions.remove().ok_or_else(|| ApiError::login("authentication is required"))
    }
}

/// Enforces the rule of `route`, runs the handler, and audits the request.
pub(crate) async fn guard(api: Api, route: &str, rule: Rule, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let entry = audit::begin(route, &mut parts);
    let admitted = admit(&api, route, rule, &mut parts).await;
    let respond = async move {
        match admitted {
            Ok(()) => next.run(Request::from_parts(parts, body)).await,
            Err(error) => error.into_response(),
        }
    };
    match entry {
        Some(entry) => entry.complete(api, respond).await,
        None => respond.await,
    }
}

async fn admit(api: &Api, route: &str, rule: Rule, parts: &mut Parts) -> ApiResult<()> {
    let nodes_only = || refusal("User not authorised to access object").detailed("only nodes may use this route");
    if [PEER_METRICS, PEER_HEALTH].contains(&rule) && !peers::is_from_node(&*api.cluster, route, parts) {
        return Err(nodes_only());
    }
    let is_public = match rule.scope {
        Scope::Metrics => api.settings.public_metrics,
        Scope::PeerMetrics => api.settings.public_metrics || api.settings.has_metrics_listener,
        _ => false,
    };
    let Some(mut tag) = rule.tag.filter(|_| !is_public) else { return Ok(()) };
    // Release 0.1.0 had no routes for `monitoring` only. Their handlers list what the user may see.
    if tag == Tag::Monitoring && parts.extensions.get::<FirstDialect>().is_some() {
        tag = Tag::Management;
    }
    let user = if operator::is_operator(api, parts) {
        local_operator(parts, rule)
    } else {
        let (identity, authorization) = authenticate(parts, api).await?;
        let tags = check_tag(api, parts, &identity, tag)?;
        let name = identity.name.clone();
        User { name, tags, authorization, principal: Principal::User(identity), action: rule.action() }
    };
    match rule.scope {
        Scope::Cluster if rule == ANY_USER => {}
        Scope::Cluster | Scope::Metrics | Scope::PeerMetrics => user.prefetch(api, None).await?,
        Scope::Peers if peers::is_from_node(&*api.cluster, route, parts) => user.prefetch(api, None).await?,
        Scope::Peers => return Err(nodes_only()),
        Scope::Vhosts(_) | Scope::NewInVhost => {
            let vhost = vhost_in_path(api, route, parts).await?;
            user.prefetch(api, vhost.as_deref()).await?;
            if let Some(vhost) = vhost {
                let catalog = api.cluster.catalog();
                catalog.vhost(&vhost).map_err(|missing| match rule.scope {
                    Scope::NewInVhost => ApiError::not_found("vhost_not_found"),
                    _ => ApiError::missing(missing.to_string()),
                })?;
                user.check(&catalog, &vhost)?;
            }
        }
    }
    passive::check_request(api, parts)?;
    parts.extensions.insert(user);
    Ok(())
}

/// The user for a request of the control socket, which the audit log names too.
fn local_operator(parts: &Parts, rule: Rule) -> User {
    if let Some(entry) = parts.extensions.get::<Entry>() {
        entry.set_user(operator::NAME);
    }
    User {
        name: operator::NAME.to_owned(),
        tags: Tag::Administrator.granted_by().iter().map(|tag| (*tag).to_owned()).collect(),
        authorization: operator::AUTHORIZATION.to_owned(),
        principal: Principal::Operator,
        action: rule.action(),
    }
}

async fn vhost_in_path(api: &Api, route: &str, parts: &mut Parts) -> ApiResult<Option<String>> {
    let Some(wanted) = vhost_parameter(route) else { return Ok(None) };
    let parameters = RawPathParams::from_request_parts(parts, api).await;
    let parameters = parameters.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let vhost = parameters.iter().find(|(name, _)| *name == wanted).map(|(_, vhost)| vhost.to_owned());
    vhost.map(Some).ok_or_else(|| ApiError::bad_request("the path names no virtual host"))
}

/// Names the user in the audit log, checks the tag, and returns all of the user's tags.
fn check_tag(api: &Api, parts: &Parts, identity: &Identity, tag: Tag) -> ApiResult<BTreeSet<String>> {
    let name = &identity.name;
    if let Some(entry) = parts.extensions.get::<Entry>() {
        entry.set_user(name);
    }
    let tags = identity.tags(&api.cluster.catalog());
    let checked = require(name, &tags, Tag::Management).and_then(|()| require(name, &tags, tag));
    checked.inspect_err(|error| log_refusal(parts, name, error.rabbitmq_reason()))?;
    Ok(tags)
}

fn require(user: &str, tags: &BTreeSet<String>, tag: Tag) -> ApiResult<()> {
    if tag.is_among(tags) {
        return Ok(());
    }
    let reason = match tag {
        Tag::Management => "Not management user",
        Tag::Monitoring => "Not monitor user",
        Tag::Administrator => "Not administrator user",
        Tag::Policymaker | Tag::Impersonator => "User not authorised to access object",
    };
    let names = match tag.granted_by() {
        [others @ .., last] if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        names => names.concat(),
    };
    Err(refusal(reason).detailed(format!("user '{user}' needs the tag {names}")))
}

/// Checks a login to the management page.
pub(crate) async fn log_in_to_page(parts: &Parts, api: &Api, name: &str, password: String) -> ApiResult<Identity> {
    let identity = log_in(parts, api, name, password).await?;
    if identity.grants.is_some() {
        return Err(ApiError::bad_request("the management page accepts passwords only, not access tokens"));
    }
    check_tag(api, parts, &identity, Tag::Management).map(|_| identity)
}
