//! Authentication and authorization: HTTP basic authentication, an access token, or a session of the
//! management page. The user's tags grant access as in RabbitMQ's management plugin. Refusals have
//! RabbitMQ's texts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use warren_broker::auth::{Credentials, Grants, Identity, LoginError, Proof, identify, is_allowed_from};
use warren_broker::operations::Access;
use warren_broker::passwords::PasswordError;
use warren_broker::refused;
use warren_membership::catalog::{Owner, State};

use super::audit::By;
use super::dialect::SeesAll;
use super::listener::Caller;
use super::{Api, ApiError, local, sessions};

const ADMINISTRATOR: &str = "administrator";
const MONITORING: &str = "monitoring";
const POLICYMAKER: &str = "policymaker";
const MANAGEMENT: &str = "management";

/// An authenticated user with at least one of the tags that give access to the API.
#[derive(Clone, Debug)]
pub(super) struct User {
    /// Its name.
    pub(super) name: String,
    /// Its tags.
    pub(super) tags: BTreeSet<String>,
    /// What it may do, if an access token says it.
    grants: Option<Arc<Grants>>,
    /// The request's `Authorization` header, which requests to other nodes repeat.
    pub(super) authorization: String,
}

/// A user who may see everything: `monitoring` or `administrator`.
pub(super) struct Monitor(pub(super) User);

/// A user who may set policies and parameters: `policymaker` or `administrator`.
pub(super) struct Policymaker(pub(super) User);

/// A user who may change everything: `administrator`.
pub(super) struct Administrator(pub(super) User);

impl Deref for Monitor {
    type Target = User;

    fn deref(&self) -> &User {
        &self.0
    }
}

impl Deref for Policymaker {
    type Target = User;

    fn deref(&self) -> &User {
        &self.0
    }
}

impl Deref for Administrator {
    type Target = User;

    fn deref(&self) -> &User {
        &self.0
    }
}

impl User {
    fn has(&self, tag: &str) -> bool {
        self.tags.contains(tag)
    }

    pub(super) fn is_administrator(&self) -> bool {
        self.has(ADMINISTRATOR)
    }

    /// Whether the user sees what belongs to other users.
    pub(super) fn is_monitor(&self) -> bool {
        self.is_administrator() || self.has(MONITORING)
    }

    fn is_policymaker(&self) -> bool {
        self.is_administrator() || self.has(POLICYMAKER)
    }

    /// Whether lists show this user what is in the vhost.
    pub(super) fn sees(&self, catalog: &State, vhost: &str) -> bool {
        self.is_monitor() || self.access(vhost).may_enter(catalog)
    }

    /// Checks that the user may access the vhost.
    ///
    /// # Errors
    /// The vhost does not exist, or the user may not access it.
    pub(super) fn enter(&self, catalog: &State, vhost: &str) -> Result<(), ApiError> {
        catalog.vhost(vhost).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
        match self.sees(catalog, vhost) {
            true => Ok(()),
            false => Err(refusal("User not authorised to access virtual host")),
        }
    }

    /// Whether the catalog knows the user, and not an access token.
    pub(super) fn is_internal(&self) -> bool {
        self.grants.is_none()
    }

    /// The user's access to a vhost, as the operations of AMQP clients expect it.
    pub(super) fn access(&self, vhost: &str) -> Access {
        Access::of(Identity { name: self.name.clone(), grants: self.grants.clone() }, vhost)
    }

    /// The owner for operations over HTTP. There is no connection 0, so no exclusive queue belongs
    /// to it.
    pub(super) fn owner(api: &Api) -> Owner {
        Owner { process: api.cluster.process(), connection: 0 }
    }
}

/// The error for an authenticated user who may not do something.
pub(super) fn refusal(reason: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
}

impl FromRequestParts<Api> for User {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let mut user = who_asks(parts, api).await?;
        note(parts, &user.name);
        if !may_use_api(&user.tags) {
            return Err(not_management(parts, &user.name));
        }
        if parts.extensions.get::<SeesAll>().is_some() {
            user.tags.insert(MONITORING.to_owned());
        }
        Ok(user)
    }
}

fn may_use_api(tags: &BTreeSet<String>) -> bool {
    [ADMINISTRATOR, MONITORING, POLICYMAKER, MANAGEMENT].iter().any(|tag| tags.contains(*tag))
}

fn not_management(parts: &Parts, user: &str) -> ApiError {
    turned_away(parts, user, "Not management user", "management, policymaker, monitoring or administrator")
}

impl FromRequestParts<Api> for Monitor {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let user = User::from_request_parts(parts, api).await?;
        if user.is_monitor() {
            Ok(Self(user))
        } else {
            Err(turned_away(parts, &user.name, "Not monitor user", "monitoring or administrator"))
        }
    }
}

impl FromRequestParts<Api> for Policymaker {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let user = User::from_request_parts(parts, api).await?;
        if !user.is_policymaker() {
            return Err(turned_away(
                parts,
                &user.name,
                "User not authorised to access object",
                "policymaker or administrator",
            ));
        }
        Ok(Self(user))
    }
}

impl FromRequestParts<Api> for Administrator {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let user = User::from_request_parts(parts, api).await?;
        if !user.is_administrator() {
            return Err(turned_away(parts, &user.name, "Not administrator user", ADMINISTRATOR));
        }
        Ok(Self(user))
    }
}

/// Remembers the user for the audit log.
fn note(parts: &Parts, user: &str) {
    if let Some(by) = parts.extensions.get::<By>() {
        by.is(user);
    }
}

/// Logs a refusal and returns it as an error, with RabbitMQ's reason and the tag that is missing.
fn turned_away(parts: &Parts, user: &str, reason: &str, tag: &str) -> ApiError {
    tell(parts, user, reason);
    refusal(reason).detailed(format!("user '{user}' needs the tag {tag}"))
}

fn caller(parts: &Parts) -> Option<Caller> {
    parts.extensions.get::<ConnectInfo<Caller>>().map(|info| info.0)
}

fn tell(parts: &Parts, user: &str, reason: &str) {
    if let Some(caller) = caller(parts) {
        refused::log(Some(user), caller.address.ip().to_canonical(), reason);
    }
}

/// Authenticates the user of a request: by its login, or by a session of the page.
async fn who_asks(parts: &Parts, api: &Api) -> Result<User, ApiError> {
    check_ready(api)?;
    let authorization = parts.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let session = match authorization {
        None => sessions::of_page(api, parts),
        Some(passed_on) if parts.uri.path().starts_with(local::PREFIX) => {
            sessions::of_node(api, passed_on).map(|session| (session, passed_on.to_owned()))
        }
        Some(_) => None,
    };
    if let Some((session, authorization)) = session {
        let name = session.user;
        check_address(parts, api, &name)?;
        let tags = api.cluster.catalog().user(&name).map(|known| known.tags.clone()).unwrap_or_default();
        return Ok(User { name, tags, grants: None, authorization });
    }
    let authorization = authorization.ok_or_else(|| ApiError::login("user and password wanted"))?;
    let wrong = || ApiError::bad_request("the Authorization is neither HTTP basic nor a bearer token");
    let (name, password) = decode(authorization).ok_or_else(wrong)?;
    let (identity, tags) = log_in(parts, api, &name, password).await?;
    Ok(User { name: identity.name, tags, grants: identity.grants, authorization: authorization.to_owned() })
}

/// Checks a user's address and password, and returns the user with its tags. A password may be an
/// access token, which says who the user is.
pub(super) async fn log_in(
    parts: &Parts,
    api: &Api,
    name: &str,
    password: String,
) -> Result<(Identity, BTreeSet<String>), ApiError> {
    check_ready(api)?;
    check_address(parts, api, name)?;
    let caller = caller(parts).ok_or_else(|| ApiError::login("Login failed"))?;
    let credentials = Credentials { user: name.to_owned(), proof: Proof::Password(Bytes::from(password)) };
    let identity = identify(&*api.cluster, credentials, caller.address.ip()).await.map_err(|error| {
        tell(parts, name, &error.to_string());
        match error {
            LoginError::Password(PasswordError::TooMany(wait)) => ApiError::too_many(error.to_string(), wait),
            LoginError::Password(_) => ApiError::login("Login failed"),
            LoginError::Token(_) => ApiError::login("Login failed").detailed(error.to_string()),
        }
    })?;
    if identity.name != name {
        check_address(parts, api, &identity.name)?;
    }
    let tags = match &identity.grants {
        Some(grants) => grants.tags.clone(),
        None => api.cluster.catalog().user(&identity.name).map(|known| known.tags.clone()).unwrap_or_default(),
    };
    Ok((identity, tags))
}

/// Checks the login of somebody who is going to use the management page.
pub(super) async fn log_in_to_page(parts: &Parts, api: &Api, name: &str, password: String) -> Result<(), ApiError> {
    let (identity, tags) = log_in(parts, api, name, password).await?;
    if identity.grants.is_some() {
        return Err(ApiError::bad_request("the page takes passwords only, no access tokens"));
    }
    note(parts, name);
    if !may_use_api(&tags) {
        return Err(not_management(parts, name));
    }
    Ok(())
}

/// A node that has not read the catalog yet knows no user and no session.
fn check_ready(api: &Api) -> Result<(), ApiError> {
    let nobody_is = api.cluster.catalog().users().len() == 0;
    match api.cluster.outage().filter(|_| nobody_is) {
        Some(why) => Err(ApiError::unavailable(format!("no user is known here yet: {why}"))),
        None => Ok(()),
    }
}

fn check_address(parts: &Parts, api: &Api, name: &str) -> Result<(), ApiError> {
    if caller(parts).is_some_and(|caller| may_ask_from(parts, api, name, caller)) {
        return Ok(());
    }
    let reason = "it may ask from the node's own machine only (users.loopback-only)";
    tell(parts, name, reason);
    Err(ApiError::login(format!("user '{name}' is refused: {reason}")))
}

/// Checks the client's address for users who may log in from the node's own machine only. For paths
/// below [`local::PREFIX`] the other nodes' addresses are accepted as well: they pass on requests
/// of users on their own machines.
fn may_ask_from(parts: &Parts, api: &Api, user: &str, caller: Caller) -> bool {
    let from = caller.address.ip();
    if caller.is_node || is_allowed_from(api.cluster.loopback_users(), user, from) {
        return true;
    }
    parts.uri.path().starts_with(local::PREFIX)
        && api
            .cluster
            .catalog()
            .nodes()
            .any(|node| node.addresses.http.parse::<SocketAddr>().is_ok_and(|http| http.ip() == from.to_canonical()))
}

/// User and password. A bearer token stands for both.
fn decode(authorization: &str) -> Option<(String, String)> {
    let (scheme, secret) = authorization.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some((String::new(), secret.trim().to_owned()));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(secret.trim()).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}
