//! Finds out who clients are: reads what they claim, and has it checked.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_amqp::FieldTable;
use warren_oauth::is_token;
pub use warren_oauth::{Grants, TokenError};

use crate::passwords::{Attempt, PasswordError};
use crate::ports::Broker;

/// The mechanisms offered, best first. As in RabbitMQ, EXTERNAL is only offered to clients that
/// have shown a certificate.
#[must_use]
pub fn mechanisms(certified: bool) -> &'static str {
    if certified { "EXTERNAL PLAIN AMQPLAIN" } else { "PLAIN AMQPLAIN" }
}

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
    /// A TLS certificate that was verified and stands for the user.
    Certificate,
}

/// Who a client is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Identity {
    /// The user's name.
    pub name: String,
    /// What the user may do, if an access token says it. Otherwise the catalog does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants: Option<Arc<Grants>>,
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
}

/// Why a SASL response is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The mechanism was not offered.
    #[error("unknown authentication mechanism '{0}'")]
    Mechanism(String),
    /// The response is malformed.
    #[error("malformed {0} response")]
    Response(&'static str),
}

/// Reads the response in a `start-ok`. `certified` is the user that the client's TLS certificate
/// stands for.
///
/// # Errors
/// The mechanism was not offered or the response is malformed.
pub fn credentials(mechanism: &str, response: &Bytes, certified: Option<String>) -> Result<Credentials, SaslError> {
    match (mechanism, certified) {
        // RFC 4422, appendix A. As in RabbitMQ, the authorization identity is ignored.
        ("EXTERNAL", Some(user)) => Ok(Credentials { user, proof: Proof::Certificate }),
        ("PLAIN", _) => plain(response).ok_or(SaslError::Response("PLAIN")),
        ("AMQPLAIN", _) => amqplain(response).ok_or(SaslError::Response("AMQPLAIN")),
        (other, _) => Err(SaslError::Mechanism(other.to_owned())),
    }
}

/// RFC 4616: authorization identity (ignored), user and password, separated by zeros.
fn plain(response: &Bytes) -> Option<Credentials> {
    let mut parts = response.splitn(3, |&octet| octet == 0);
    let (_, user, password) = (parts.next()?, parts.next()?, parts.next()?);
    let proof = Proof::Password(Bytes::copy_from_slice(password));
    Some(Credentials { user: std::str::from_utf8(user).ok()?.to_owned(), proof })
}

/// A field table without its length, with `LOGIN` and `PASSWORD`.
fn amqplain(response: &Bytes) -> Option<Credentials> {
    let table = FieldTable::from_bytes(response.clone()).ok()?;
    let user = table.get("LOGIN")?.as_str()?.to_owned();
    let password = Bytes::copy_from_slice(table.get("PASSWORD")?.as_str()?.as_bytes());
    Some(Credentials { user, proof: Proof::Password(password) })
}

/// Checks the access token by which a client wants to go on after the present one.
///
/// # Errors
/// The token is not accepted.
pub async fn renew(broker: &dyn Broker, token: &Bytes) -> Result<Grants, TokenError> {
    // Whoever has logged in with a token has met the one that checks them.
    let tokens = broker.tokens().ok_or(TokenError::UnknownKey)?;
    tokens.verify(&String::from_utf8_lossy(token)).await
}

/// Whether a user may connect from this address. Loopback users may only do so from this machine.
#[must_use]
pub fn is_allowed_from(loopback_users: &[String], user: &str, address: IpAddr) -> bool {
    address.to_canonical().is_loopback() || !loopback_users.iter().any(|name| name == user)
}

/// Finds out who a client is. As in RabbitMQ, an access token may stand in place of the password, and
/// then tells the user's name, too.
///
/// # Errors
/// It has not proved that it is anybody.
pub async fn identify(broker: &dyn Broker, credentials: Credentials, from: IpAddr) -> Result<Identity, LoginError> {
    let Credentials { user, proof } = credentials;
    if let (Proof::Password(password), Some(tokens)) = (&proof, broker.tokens())
        && is_token(password)
    {
        let grants = tokens.verify(&String::from_utf8_lossy(password)).await?;
        return Ok(Identity { name: grants.user.clone(), grants: Some(Arc::new(grants)) });
    }
    let hash = broker.catalog().user(&user).map(|user| user.password_hash.clone());
    match proof {
        Proof::Certificate if hash.is_some() => {}
        Proof::Certificate => return Err(PasswordError::Wrong.into()),
        Proof::Password(password) => {
            let attempt = Attempt { user: &user, hash: hash.as_deref(), password: &password, from };
            broker.passwords().verify(attempt).await?;
        }
    }
    Ok(Identity { name: user, grants: None })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use warren_amqp::Value;

    use super::*;

    fn read(mechanism: &str, response: &[u8]) -> Result<Credentials, SaslError> {
        credentials(mechanism, &Bytes::copy_from_slice(response), None)
    }

    fn guest_with(password: &'static [u8]) -> Credentials {
        Credentials { user: "guest".to_owned(), proof: Proof::Password(Bytes::from_static(password)) }
    }

    #[test]
    fn plain_takes_user_and_password_and_ignores_the_identity() {
        let told = read("PLAIN", b"me\0guest\0se\0cret").unwrap();
        assert!(told == guest_with(b"se\0cret"));
        for malformed in [b"".as_slice(), b"guest", b"\0guest", b"\0\xff\0x"] {
            assert!(read("PLAIN", malformed).is_err());
        }
    }

    #[test]
    fn amqplain_is_a_table_without_its_length() {
        let table = FieldTable::from([("LOGIN", Value::from("guest")), ("PASSWORD", Value::from("secret"))]);
        assert!(read("AMQPLAIN", table.as_bytes()).unwrap() == guest_with(b"secret"));
        assert!(read("AMQPLAIN", b"\x05LOGIN").is_err());
        assert_eq!(read("GSSAPI", b"").err(), Some(SaslError::Mechanism("GSSAPI".to_owned())));
    }

    #[test]
    fn external_is_who_the_certificate_says_and_nobody_without_one() {
        let told = credentials("EXTERNAL", &Bytes::from_static(b"somebody else"), Some("shop".to_owned())).unwrap();
        assert!(told == Credentials { user: "shop".to_owned(), proof: Proof::Certificate });
        assert_eq!(read("EXTERNAL", b"").err(), Some(SaslError::Mechanism("EXTERNAL".to_owned())));
        assert!(mechanisms(true).contains("EXTERNAL") && !mechanisms(false).contains("EXTERNAL"));
    }

    #[test]
    fn listed_users_come_from_this_machine_only() {
        let listed = ["guest".to_owned()];
        let far = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
        assert!(is_allowed_from(&listed, "guest", IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(is_allowed_from(&listed, "guest", IpAddr::V6(Ipv6Addr::LOCALHOST)));
        assert!(is_allowed_from(&listed, "guest", IpAddr::V6(Ipv4Addr::LOCALHOST.to_ipv6_mapped())));
        assert!(!is_allowed_from(&listed, "guest", far));
        assert!(is_allowed_from(&listed, "other", far));
    }
}
