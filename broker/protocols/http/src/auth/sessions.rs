//! Sessions of the management page. `POST /api/login` gives it a cookie that every node of the
//! cluster accepts, and `DELETE /api/login` ends the session at all of them.
//!
//! The cookie holds the user's name and two times, signed with a secret from the catalog and the
//! hash of the user's password. So nodes keep nothing for a session, sessions work while too few
//! nodes are up to change the catalog, and a new password ends them. The catalog only remembers
//! sessions that were ended before their time.
//!
//! A user of an LDAP or HTTP backend has no hash in the catalog. Its cookie also holds the encrypted
//! password, with which each request logs in again. The backend's changes therefore apply to sessions too.
//!
//! The cookie counts only in requests with the header [`PAGE`], which pages of other sites cannot
//! send. Everybody else logs in with HTTP basic authentication.

use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::SystemRandom;
use warren_broker::auth::Identity;
use warren_broker::catalog::update::update;
use warren_catalog::{Capability, Command, ParameterKey, State, Subject};
use warren_definitions::policies::COMPONENT;

use crate::error::{ApiError, ApiResult};
use crate::listener;
use crate::state::Api;

/// The header of the page's requests.
const PAGE: &str = "x-warren-page";

/// The authentication scheme by which a node passes a session on to others. The page is challenged with
/// this scheme instead of basic authentication, for which browsers would open their own dialog.
const SCHEME: &str = "Warren-Session";

/// The idle timeout and the maximum lifetime of a session.
const IDLE_TIMEOUT_SECONDS: u64 = 30 * 60;
const MAX_LIFETIME_SECONDS: u64 = 12 * 60 * 60;

/// The age at which the cookie is renewed.
const RENEW_AFTER_SECONDS: u64 = 60;

/// The cookie to set in the response, if there is one.
#[derive(Clone, Debug, Default)]
struct Cookie(Arc<OnceLock<HeaderValue>>);

/// A login to the management page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    /// The user's name.
    pub(crate) user: String,
    id: String,
    /// When the session began, and when the cookie was made, in seconds since 1970.
    since: u64,
    seen: u64,
    /// The encrypted password in base64, unless the catalog alone defines the user.
    sealed: Option<String>,
}

/// The catalog's entry for this name. Every version of Warren hides the component to which it
/// belongs, and policies have no entries without a virtual host.
fn key(name: &str) -> ParameterKey {
    ParameterKey { component: COMPONENT.to_owned(), vhost: String::new(), name: format!("session {name}") }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn secret(catalog: &State) -> Option<hmac::Key> {
    let known = catalog.parameters().get(&key("secret"))?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, known.as_bytes()))
}

/// Returns an unguessable string.
fn random() -> ApiResult<String> {
    let bytes: [u8; 32] = ring::rand::generate(&SystemRandom::new())
        .map_err(|_| ApiError::unavailable("the system's random number generator failed"))?
        .expose();
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// The cookie's name. Each cluster has its own, since cookies do not tell ports apart.
fn name(secret: &hmac::Key) -> String {
    let bytes = hmac::sign(secret, b"the cookie's name");
    bytes.as_ref().iter().take(4).fold("warren-".to_owned(), |name, byte| format!("{name}{byte:02x}"))
}

/// The key and nonce for a session's password. Each session has its own key, which encrypts one text.
fn cipher(secret: &hmac::Key, id: &str) -> Option<(LessSafeKey, Nonce)> {
    let key = hmac::sign(secret, format!("the password of session {id}").as_bytes());
    let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
}

fn seal(secret: &hmac::Key, id: &str, password: &str) -> Option<String> {
    let (key, nonce) = cipher(secret, id)?;
    let mut bytes = password.as_bytes().to_vec();
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).ok()?;
    Some(URL_SAFE_NO_PAD.encode(bytes))
}

impl Session {
    /// The password with which the user has to log in again, if the session has one.
    pub(crate) fn password(&self, api: &Api) -> ApiResult<Option<String>> {
        let open = |sealed: &String| {
            let (key, nonce) = cipher(&secret(&api.cluster.catalog())?, &self.id)?;
            let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
            String::from_utf8(key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?.to_vec()).ok()
        };
        self.sealed.as_ref().map(|sealed| open(sealed).ok_or_else(|| ApiError::login("Login failed"))).transpose()
    }

    fn sign(&self, catalog: &State, secret: &hmac::Key) -> Option<String> {
        let Self { user, id, since, seen, sealed } = self;
        let mut text = format!("{since}.{seen}.{id}.{}", URL_SAFE_NO_PAD.encode(user));
        text.extend(sealed.iter().flat_map(|sealed| [".", sealed]));
        let tag = hmac::sign(secret, &self.signed(catalog, &text)?);
        Some(format!("{text}.{}", URL_SAFE_NO_PAD.encode(tag)))
    }

    /// Reads a token. `None` if it was not signed here, or the session has ended.
    fn read(catalog: &State, secret: &hmac::Key, token: &str) -> Option<Self> {
        let (text, tag) = token.rsplit_once('.')?;
        let mut parts = text.split('.');
        let since: u64 = parts.next()?.parse().ok()?;
        let seen: u64 = parts.next()?.parse().ok()?;
        let id = parts.next()?.to_owned();
        let user = parts.next()?;
        let user = String::from_utf8(URL_SAFE_NO_PAD.decode(user).ok()?).ok()?;
        let session = Self { user, id, since, seen, sealed: parts.next().map(str::to_owned) };
        hmac::verify(secret, &session.signed(catalog, text)?, &URL_SAFE_NO_PAD.decode(tag).ok()?).ok()?;
        let is_over = now() >= (seen + IDLE_TIMEOUT_SECONDS).min(since + MAX_LIFETIME_SECONDS)
            || catalog.parameters().get(&key(&format!("ended {}", session.id))).is_some();
        (!is_over).then_some(session)
    }

    fn signed(&self, catalog: &State, text: &str) -> Option<Vec<u8>> {
        let hash = if self.sealed.is_some() { "" } else { &catalog.user(&self.user)?.password_hash };
        Some([hash.as_bytes(), b"\0", text.as_bytes()].concat())
    }
}

/// Whether the management page sends this request.
pub(crate) fn is_page(headers: &HeaderMap) -> bool {
    headers.contains_key(PAGE)
}

/// The session of a request from the page, with the authorization for requests to other nodes.
pub(crate) fn of_page(api: &Api, parts: &Parts) -> Option<(Session, String)> {
    if !is_page(&parts.headers) {
        return None;
    }
    let catalog = api.cluster.catalog();
    let secret = secret(&catalog)?;
    let name = name(&secret);
    let cookies = parts.headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies.flat_map(|value| value.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    let (_, token) = cookies.find(|(known, _)| *known == name)?;
    let timeout = api.settings.session_timeout.as_secs();
    let session = Session::read(&catalog, &secret, token).filter(|session| now() < session.since + timeout)?;
    if now() >= session.seen + RENEW_AFTER_SECONDS {
        let renewed = Session { seen: now(), ..session.clone() };
        let cookie = cookie(&name, &renewed.sign(&catalog, &secret)?, &parts.headers);
        if let (Some(slot), Some(cookie)) = (parts.extensions.get::<Cookie>(), cookie) {
            // A request has one session.
            let _ = slot.0.set(cookie);
        }
    }
    Some((session, format!("{SCHEME} {token}")))
}

/// The session that another node passes on.
pub(crate) fn of_node(api: &Api, authorization: &str) -> Option<Session> {
    let token = authorization.strip_prefix(SCHEME)?.trim();
    let catalog = api.cluster.catalog();
    Session::read(&catalog, &secret(&catalog)?, token)
}

fn cookie(name: &str, value: &str, headers: &HeaderMap) -> Option<HeaderValue> {
    let secure = if listener::is_secure(headers) { "; Secure" } else { "" };
    HeaderValue::from_str(&format!("{name}={value}; Path=/; HttpOnly; SameSite=Strict{secure}")).ok()
}

/// Begins a session of a user who has just logged in with this password.
pub(crate) async fn begin(api: &Api, headers: &HeaderMap, user: &Identity, password: &str) -> ApiResult {
    let (is_known, version) = {
        let catalog = api.cluster.catalog();
        (secret(&catalog).is_some(), catalog.version())
    };
    if !is_known {
        if !Capability::GlobalParameters.is_in(version) {
            return Err(ApiError::unavailable("the management page requires all nodes to run this version of Warren"));
        }
        let set = Command::SetParameter { key: key("secret"), value: format!("\"{}{}\"", random()?, random()?) };
        // Replacing the secret of a concurrent login would end its session.
        let plan = |catalog: &State| Ok(secret(catalog).is_none().then(|| set.clone()));
        update::<ApiError>(&*api.cluster, "", Subject::Parameter(key("secret")), plan).await?;
    }
    let mut session = Session { user: user.name.clone(), id: random()?, since: now(), seen: now(), sealed: None };
    let cookie = {
        let catalog = api.cluster.catalog();
        secret(&catalog).and_then(|secret| {
            if user.account.is_some() {
                session.sealed = Some(seal(&secret, &session.id, password)?);
            }
            cookie(&name(&secret), &session.sign(&catalog, &secret)?, headers)
        })
    };
    let cookie = cookie.ok_or_else(|| ApiError::unavailable("the catalog is changing: log in again"))?;
    Ok(([(header::SET_COOKIE, cookie)], axum::Json("ok")).into_response())
}

/// `DELETE /api/login`: ends the session at all nodes.
pub(crate) async fn end(api: Api, parts: Parts) -> ApiResult {
    let Some((session, _)) = of_page(&api, &parts) else { return Ok(StatusCode::NO_CONTENT.into_response()) };
    let (gone, name) = {
        let catalog = api.cluster.catalog();
        let ended = catalog
            .parameters()
            .of(COMPONENT)
            .filter(|(known, _)| known.vhost.is_empty() && known.name.starts_with(&key("ended ").name));
        let gone = ended.filter(|(_, until)| until.parse().is_ok_and(|until: u64| until < now()));
        (gone.map(|(key, _)| key.clone()).collect::<Vec<_>>(), secret(&catalog).map(|secret| name(&secret)))
    };
    for key in gone {
        // Another node may have removed it.
        let _ = api.cluster.propose("", Command::ClearParameter { key }).await;
    }
    let key = key(&format!("ended {}", session.id));
    let value = (session.since + MAX_LIFETIME_SECONDS).to_string();
    api.cluster.propose("", Command::SetParameter { key, value }).await?;
    let cookie = name.and_then(|name| cookie(&name, "; Max-Age=0", &parts.headers));
    Ok((StatusCode::NO_CONTENT, cookie.map(|cookie| [(header::SET_COOKIE, cookie)]), ()).into_response())
}

/// Renews the page's cookie, and keeps browsers from asking for a password by themselves.
pub(crate) async fn keep(mut request: Request, next: Next) -> Response {
    if !is_page(request.headers()) {
        return next.run(request).await;
    }
    let cookie = Cookie::default();
    request.extensions_mut().insert(cookie.clone());
    let mut response = next.run(request).await;
    if let (Some(cookie), false) = (cookie.0.get(), response.headers().contains_key(header::SET_COOKIE)) {
        response.headers_mut().insert(header::SET_COOKIE, cookie.clone());
    }
    if let Some(challenge) = response.headers_mut().get_mut(header::WWW_AUTHENTICATE) {
        *challenge = HeaderValue::from_static(SCHEME);
    }
    response
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn user(password_hash: &str) -> Command {
        Command::PutUser { name: "me".to_owned(), password_hash: password_hash.to_owned(), tags: Vec::new() }
    }

    #[test]
    fn a_session_ends_by_idleness_age_log_out_and_a_new_password() {
        let cluster = warren_service::testing::FakeCluster::new();
        let agree = |command: &Command| _ = cluster.agree(command);
        let catalog = || warren_broker::ports::CatalogAccess::catalog(&cluster);
        agree(&Command::RaiseVersion { to: 2 });
        agree(&user("a"));
        let secret = hmac::Key::new(hmac::HMAC_SHA256, b"x");
        let is_valid = |since: u64, seen: u64, changed: bool| {
            let session = Session {
                user: "me".to_owned(),
                id: "1".to_owned(),
                since: now() - since,
                seen: now() - seen,
                sealed: None,
            };
            let mut token = session.sign(&catalog(), &secret).unwrap();
            if changed {
                token.insert(0, '1');
            }
            Session::read(&catalog(), &secret, &token) == Some(session)
        };
        assert!(is_valid(0, 0, false) && is_valid(MAX_LIFETIME_SECONDS - 5, 10, false));
        assert!(
            !is_valid(0, 0, true)
                && !is_valid(IDLE_TIMEOUT_SECONDS, IDLE_TIMEOUT_SECONDS, false)
                && !is_valid(MAX_LIFETIME_SECONDS, 0, false)
        );
        let session = Session { user: "me".to_owned(), id: "2".to_owned(), since: now(), seen: now(), sealed: None };
        let token = session.sign(&catalog(), &secret).unwrap();
        assert_eq!(Session::read(&catalog(), &hmac::Key::new(hmac::HMAC_SHA256, b"y"), &token), None);
        agree(&user("b"));
        assert_eq!(Session::read(&catalog(), &secret, &token), None);
        agree(&user("a"));
        assert_eq!(Session::read(&catalog(), &secret, &token), Some(session));
        agree(&Command::SetParameter { key: key("ended 2"), value: "1".to_owned() });
        assert_eq!(Session::read(&catalog(), &secret, &token), None);
    }
}
