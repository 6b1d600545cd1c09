//! Authentication of HTTP requests: basic authentication, an access token, or a session of the
//! management page.

use std::net::SocketAddr;

use axum::extract::ConnectInfo;
use axum::http::header;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use warren_broker::auth::passwords::PasswordError;
use warren_broker::auth::refused;
use warren_broker::auth::{Credentials, Identity, LoginError, Proof, identify};

use crate::auth::sessions;
use crate::error::{ApiError, ApiResult};
use crate::listener::Caller;
use crate::peers;
use crate::state::Api;

fn caller(parts: &Parts) -> Option<Caller> {
    parts.extensions.get::<ConnectInfo<Caller>>().map(|info| info.0)
}

/// Logs a refused request, at a limited rate.
pub(crate) fn log_refusal(parts: &Parts, user: &str, reason: &str) {
    if let Some(caller) = caller(parts) {
        refused::log(Some(user), caller.address.ip().to_canonical(), reason);
    }
}

/// Authenticates a request. Returns the user, and the `Authorization` header that other nodes accept for it.
pub(crate) async fn authenticate(parts: &Parts, api: &Api) -> ApiResult<(Identity, String)> {
    check_ready(api)?;
    let authorization = parts.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let session = match authorization {
        None => sessions::of_page(api, parts),
        Some(passed_on) if parts.uri.path().starts_with(peers::PREFIX) => {
            sessions::of_node(api, passed_on).map(|session| (session, passed_on.to_owned()))
        }
        Some(_) => None,
    };
    if let Some((session, authorization)) = session {
        if let Some(password) = session.password(api)? {
            return Ok((log_in(parts, api, &session.user, password).await?, authorization));
        }
        // The session may have begun before the backends were configured.
        if api.cluster.backends().is_some_and(|backends| !backends.accepts_internal_users()) {
            return Err(ApiError::login("Login failed"));
        }
        let identity = Identity::internal(&session.user);
        check_address(parts, api, &identity)?;
        return Ok((identity, authorization));
    }
    let authorization = authorization.ok_or_else(|| ApiError::login("authentication is required"))?;
    let wrong =
        || ApiError::bad_request("the Authorization header is neither HTTP basic authentication nor a bearer token");
    let (name, password) = decode(authorization).ok_or_else(wrong)?;
    Ok((log_in(parts, api, &name, password).await?, authorization.to_owned()))
}

/// Checks a user's address and password, and returns the user. The password may be an access
/// token, which then names the user.
pub(crate) async fn log_in(parts: &Parts, api: &Api, name: &str, password: String) -> ApiResult<Identity> {
    check_ready(api)?;
    check_address(parts, api, &Identity::internal(name))?;
    let caller = caller(parts).ok_or_else(|| ApiError::login("Login failed"))?;
    let credentials = Credentials { user: name.to_owned(), proof: Proof::Password(Bytes::from(password)) };
    let identity = identify(&*api.cluster, credentials, caller.address.ip()).await.map_err(|error| {
        log_refusal(parts, name, &error.to_string());
        match error {
            LoginError::Password(PasswordError::TooMany(wait)) => ApiError::too_many(error.to_string(), wait),
            _ if error.is_transient() => ApiError::unavailable(error.to_string()),
            LoginError::Password(_) | LoginError::Backend(_) | LoginError::NotInCatalog(_) => {
                ApiError::login("Login failed")
            }
            LoginError::Token(_) => ApiError::login("Login failed").detailed(error.to_string()),
        }
    })?;
    check_address(parts, api, &identity)?;
    Ok(identity)
}

/// A node that has not read the catalog yet knows no user and no session.
fn check_ready(api: &Api) -> ApiResult<()> {
    let has_no_users = api.cluster.catalog().users().len() == 0;
    match api.cluster.outage().filter(|_| has_no_users) {
        Some(why) => Err(ApiError::unavailable(format!("no user is known here yet: {why}"))),
        None => Ok(()),
    }
}

fn check_address(parts: &Parts, api: &Api, user: &Identity) -> ApiResult<()> {
    if caller(parts).is_some_and(|caller| may_ask_from(parts, api, user, caller)) {
        return Ok(());
    }
    let name = &user.name;
    let reason = "it may connect only from the node's own machine (users.loopback-only)";
    log_refusal(parts, name, reason);
    Err(ApiError::login(format!("user '{name}' is refused: {reason}")))
}

/// Checks the client's address for users who may log in from the node's own machine only. For paths
/// below [`peers::PREFIX`] the other nodes' addresses are accepted as well: they pass on requests
/// of users on their own machines.
fn may_ask_from(parts: &Parts, api: &Api, user: &Identity, caller: Caller) -> bool {
    let from = caller.address.ip();
    if caller.is_node || user.is_allowed_from(&api.clients.settings().loopback_users, from) {
        return true;
    }
    parts.uri.path().starts_with(peers::PREFIX)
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
