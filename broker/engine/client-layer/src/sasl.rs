//! The SASL mechanisms that several protocols share.

use bytes::Bytes;
use warren_broker::auth::{Credentials, Proof};

/// Why a SASL response cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The mechanism was not offered.
    #[error("unknown authentication mechanism '{0}'")]
    UnknownMechanism(String),
    /// The response for this mechanism is malformed.
    #[error("malformed {0} response")]
    Malformed(&'static str),
}

/// The mechanisms to offer, best first. As in RabbitMQ, EXTERNAL is offered only to a client with a certificate.
#[must_use]
pub fn mechanisms(certificate_user: Option<&str>) -> &'static [&'static str] {
    if certificate_user.is_some() { &["EXTERNAL", "PLAIN"] } else { &["PLAIN"] }
}

/// Parses the response for one of the [`mechanisms`].
///
/// # Errors
/// The mechanism was not offered, or the response is malformed.
pub fn credentials(mechanism: &str, response: &[u8], certificate_user: Option<&str>) -> Result<Credentials, SaslError> {
    match (mechanism, certificate_user) {
        // RFC 4422, appendix A. As in RabbitMQ, the authorization identity is ignored.
        ("EXTERNAL", Some(user)) => Ok(Credentials { user: user.to_owned(), proof: Proof::Certificate }),
        ("PLAIN", _) => plain(response).ok_or(SaslError::Malformed("PLAIN")),
        (other, _) => Err(SaslError::UnknownMechanism(other.to_owned())),
    }
}

/// RFC 4616: the authorization identity (ignored), the user and the password, separated by NUL bytes.
fn plain(response: &[u8]) -> Option<Credentials> {
    let mut parts = response.splitn(3, |&byte| byte == 0);
    let _authorization_identity = parts.next()?;
    let user = parts.next()?;
    let password = parts.next()?;
    let proof = Proof::Password(Bytes::copy_from_slice(password));
    Some(Credentials { user: std::str::from_utf8(user).ok()?.to_owned(), proof })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_ignores_the_authorization_identity() {
        let expected = Credentials { user: "guest".to_owned(), proof: Proof::Password("se\0cret".into()) };
        assert!(credentials("PLAIN", b"me\0guest\0se\0cret", None) == Ok(expected));
        for malformed in [b"".as_slice(), b"guest", b"\0guest", b"\0\xff\0x"] {
            assert_eq!(credentials("PLAIN", malformed, None).err(), Some(SaslError::Malformed("PLAIN")));
        }
    }

    #[test]
    fn external_requires_a_certificate_and_uses_its_name() {
        let expected = Credentials { user: "shop".to_owned(), proof: Proof::Certificate };
        assert!(credentials("EXTERNAL", b"somebody else", Some("shop")) == Ok(expected));
        assert_eq!(credentials("EXTERNAL", b"", None).err(), Some(SaslError::UnknownMechanism("EXTERNAL".to_owned())));
        assert!(mechanisms(Some("shop")).contains(&"EXTERNAL") && !mechanisms(None).contains(&"EXTERNAL"));
    }
}
