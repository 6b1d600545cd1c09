//! Authenticates clients by password, access token or certificate.
//!
//! - `chain.rs`: logins through the configured backends
//! - `passwords.rs`, `scram.rs`: password checks; `hashes.rs`: imported password hashes
//! - `throttle.rs`: login throttling; `refused.rs`: the log of rejected clients

mod chain;
pub mod hashes;
pub mod passwords;
pub mod refused;
pub mod scram;
mod throttle;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
pub use warren_auth::{Account, Backend, BackendError, Backends, Decisions};
use warren_catalog::State;
use warren_oauth::is_token;
pub use warren_oauth::{Grants, TokenError};

use self::passwords::{Attempt, PasswordError};
use self::scram::ClientKey;
use crate::ports::Broker;

/// The name that a client claims, and its proof.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user's name.
    pub user: String,
    /// The proof that it is this user.
    pub proof: Proof,
}

/// How a client proves its name. It has no `Debug`, so that passwords cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub enum Proof {
    /// The user's password.
    Password(Bytes),
    /// A verified TLS certificate that identifies the user.
    Certificate,
    /// The result of a SCRAM exchange, which only users of the catalog can complete.
    Scram(ClientKey),
}

/// An authenticated client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    /// The user's name.
    pub name: String,
    /// The permissions from an access token. Without a token, the catalog's permissions apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants: Option<Arc<Grants>>,
    /// Set if an LDAP or HTTP backend, or a pair of backends, has accepted the user. Its authorizing backend then decides
    /// the permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<Arc<Account>>,
}

impl Identity {
    /// A user of the catalog.
    #[must_use]
    pub fn internal(name: &str) -> Self {
        Self { name: name.to_owned(), grants: None, account: None }
    }

    /// The backends that have authenticated the user and that authorize it.
    #[must_use]
    pub fn backends(&self) -> (Backend, Backend) {
        match (&self.account, &self.grants) {
            (Some(account), _) => (account.authn, account.authz),
            (None, Some(_)) => (Backend::Oauth, Backend::Oauth),
            (None, None) => (Backend::Internal, Backend::Internal),
        }
    }

    /// Whether the catalog's user with this name is the same user. Otherwise the two are unrelated.
    #[must_use]
    pub fn is_in_catalog(&self) -> bool {
        matches!(self.backends(), (Backend::Internal, _) | (_, Backend::Internal))
    }

    /// The user's tags from all of its backends.
    #[must_use]
    pub fn tags(&self, catalog: &State) -> BTreeSet<String> {
        let of_catalog =
            catalog.user(&self.name).filter(|_| self.is_in_catalog()).into_iter().flat_map(|user| &user.tags);
        let of_token = self.grants.iter().flat_map(|grants| &grants.tags);
        of_catalog.chain(of_token).chain(self.account.iter().flat_map(|account| &account.tags)).cloned().collect()
    }

    /// Like [`is_allowed_from`]. External backends accept several spellings of a name, so all of those are restricted.
    #[must_use]
    pub fn is_allowed_from(&self, loopback_users: &[String], address: IpAddr) -> bool {
        let listed = loopback_users.iter().find(|name| self.backends().0.is_remote() && fold(name) == fold(&self.name));
        is_allowed_from(loopback_users, listed.unwrap_or(&self.name), address)
    }
}

/// A name without the differences that directories ignore: case, and the amount of white space.
pub(crate) fn fold(name: &str) -> String {
    name.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Why a login is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The password is not accepted.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// The access token is not accepted.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A backend did not answer, and no other has accepted the user.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The credentials are valid, but the catalog, which authorizes the user, has no user with this name.
    #[error("the {0} backend accepts the user, but the internal backend has no such user")]
    NotInCatalog(Backend),
}

impl LoginError {
    /// Whether the credentials could not be checked, so that the same ones may succeed later.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Backend(BackendError::Unavailable(_)) | Self::Token(TokenError::NoKeys(_)))
    }
}

/// Verifies an access token that is to replace a client's current token.
///
/// # Errors
/// The token is not accepted.
pub async fn renew(broker: &dyn Broker, token: &Bytes) -> Result<Grants, TokenError> {
    // A client can only have logged in with a token if tokens are configured.
    let tokens = broker.tokens().ok_or(TokenError::UnknownKey)?;
    tokens.verify(&String::from_utf8_lossy(token)).await
}

/// Whether a user may connect from this address. Loopback users may only connect from this machine.
#[must_use]
pub fn is_allowed_from(loopback_users: &[String], user: &str, address: IpAddr) -> bool {
    address.to_canonical().is_loopback() || !loopback_users.iter().any(|name| name == user)
}

/// Authenticates a client. As in RabbitMQ, the password may be an access token, which then also determines the user's
/// name.
///
/// # Errors
/// The proof is invalid, or the client is throttled.
pub async fn identify(broker: &dyn Broker, credentials: Credentials, from: IpAddr) -> Result<Identity, LoginError> {
    if let Some(backends) = broker.backends() {
        return Box::pin(chain::identify(broker, backends, &credentials, from)).await;
    }
    let Credentials { user, proof } = credentials;
    if let (Proof::Password(password), Some(tokens)) = (&proof, broker.tokens())
        && is_token(password)
    {
        let grants = tokens.verify(&String::from_utf8_lossy(password)).await?;
        return Ok(Identity { name: grants.user.clone(), grants: Some(Arc::new(grants)), account: None });
    }
    let hash = broker.catalog().user(&user).map(|user| user.password_hash.clone());
    match proof {
        Proof::Certificate if hash.is_some() => {}
        Proof::Certificate => return Err(PasswordError::Wrong.into()),
        Proof::Scram(key) => broker.passwords().verify_scram(&user, hash.as_deref(), &key, from)?,
        Proof::Password(password) => {
            let attempt = Attempt { user: &user, hash: hash.as_deref(), password: &password, from };
            broker.passwords().verify(attempt).await?;
        }
    }
    Ok(Identity::internal(&user))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    #[test]
    fn loopback_users_connect_only_from_this_machine() {
        let listed = ["guest".to_owned()];
        let remote = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
        assert!(is_allowed_from(&listed, "guest", IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(is_allowed_from(&listed, "guest", IpAddr::V6(Ipv6Addr::LOCALHOST)));
        assert!(is_allowed_from(&listed, "guest", IpAddr::V6(Ipv4Addr::LOCALHOST.to_ipv6_mapped())));
        assert!(!is_allowed_from(&listed, "guest", remote));
        assert!(is_allowed_from(&listed, "other", remote));
    }
}
