//! The SASL mechanisms of AMQP 0-9-1: the shared ones, AMQPLAIN and ANONYMOUS.

use bytes::Bytes;
use warren_amqp::FieldTable;
use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::sasl::{self, SaslError};

use super::Settings;

const AMQPLAIN: &str = "AMQPLAIN";
const ANONYMOUS: &str = "ANONYMOUS";

/// The mechanisms for `connection.start`.
pub(super) fn mechanisms(settings: &Settings, certificate_user: Option<&str>) -> Bytes {
    let is_usable =
        |name: &&str| [AMQPLAIN, ANONYMOUS].contains(name) || sasl::mechanisms(certificate_user).contains(name);
    settings.mechanisms.iter().copied().filter(is_usable).collect::<Vec<_>>().join(" ").into()
}

/// Parses the response in `connection.start-ok`.
pub(super) fn credentials(
    settings: &Settings,
    mechanism: &str,
    response: &Bytes,
    certificate_user: Option<&str>,
) -> Result<Credentials, SaslError> {
    match mechanism {
        other if !settings.mechanisms.contains(&other) => Err(SaslError::UnknownMechanism(other.to_owned())),
        ANONYMOUS => {
            let (user, password) = &settings.anonymous;
            Ok(Credentials { user: user.clone(), proof: Proof::Password(password.expose().to_owned().into()) })
        }
        AMQPLAIN => amqplain(response).ok_or(SaslError::Malformed(AMQPLAIN)),
        other => sasl::credentials(other, response, certificate_user),
    }
}

/// The response is a field table without its length, with `LOGIN` and `PASSWORD`.
fn amqplain(response: &Bytes) -> Option<Credentials> {
    let table = FieldTable::from_bytes(response.clone()).ok()?;
    let user = table.get("LOGIN")?.as_str()?.to_owned();
    let password = Bytes::copy_from_slice(table.get("PASSWORD")?.as_str()?.as_bytes());
    Some(Credentials { user, proof: Proof::Password(password) })
}

#[cfg(test)]
mod tests {
    use warren_amqp::Value;

    use super::*;

    #[test]
    fn only_configured_mechanisms_are_offered_and_accepted() {
        let default = Settings::default();
        let settings = Settings { mechanisms: vec![ANONYMOUS, "EXTERNAL"], ..default.clone() };
        assert_eq!(mechanisms(&default, None), "PLAIN AMQPLAIN");
        assert_eq!(mechanisms(&settings, None), "ANONYMOUS");
        assert_eq!(mechanisms(&settings, Some("shop")), "ANONYMOUS EXTERNAL");
        let parse = |settings, mechanism| credentials(settings, mechanism, &Bytes::from_static(b"\0a\0b"), None);
        let guest = Credentials { user: "guest".to_owned(), proof: Proof::Password("guest".into()) };
        assert!(parse(&settings, ANONYMOUS) == Ok(guest));
        assert_eq!(parse(&settings, "PLAIN").err(), Some(SaslError::UnknownMechanism("PLAIN".to_owned())));
        assert_eq!(parse(&default, ANONYMOUS).err(), Some(SaslError::UnknownMechanism(ANONYMOUS.to_owned())));
    }

    #[test]
    fn amqplain_is_a_table_without_its_length() {
        let parse = |mechanism, response: &[u8]| {
            credentials(&Settings::default(), mechanism, &Bytes::copy_from_slice(response), None)
        };
        let table = FieldTable::from([("LOGIN", Value::from("guest")), ("PASSWORD", Value::from("secret"))]);
        let expected = Credentials { user: "guest".to_owned(), proof: Proof::Password("secret".into()) };
        assert!(parse("AMQPLAIN", table.as_bytes()) == Ok(expected));
        assert_eq!(parse("AMQPLAIN", b"\x05LOGIN").err(), Some(SaslError::Malformed("AMQPLAIN")));
        assert_eq!(parse("GSSAPI", b"").err(), Some(SaslError::UnknownMechanism("GSSAPI".to_owned())));
    }
}
