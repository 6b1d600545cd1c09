//! The SASL mechanisms of AMQP 0-9-1: the shared ones and AMQPLAIN.

use bytes::Bytes;
use warren_amqp::FieldTable;
use warren_broker::auth::{Credentials, Proof};
use warren_clients::sasl::{self, SaslError};

const AMQPLAIN: &str = "AMQPLAIN";

/// The mechanisms for `connection.start`.
pub(super) fn mechanisms(certificate_user: Option<&str>) -> Bytes {
    format!("{} {AMQPLAIN}", sasl::mechanisms(certificate_user).join(" ")).into()
}

/// Parses the response in `connection.start-ok`.
pub(super) fn credentials(
    mechanism: &str,
    response: &Bytes,
    certificate_user: Option<&str>,
) -> Result<Credentials, SaslError> {
    match mechanism {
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
    fn amqplain_is_a_table_without_its_length() {
        let parse = |mechanism, response: &[u8]| credentials(mechanism, &Bytes::copy_from_slice(response), None);
        let table = FieldTable::from([("LOGIN", Value::from("guest")), ("PASSWORD", Value::from("secret"))]);
        let expected = Credentials { user: "guest".to_owned(), proof: Proof::Password("secret".into()) };
        assert!(parse("AMQPLAIN", table.as_bytes()) == Ok(expected));
        assert_eq!(parse("AMQPLAIN", b"\x05LOGIN").err(), Some(SaslError::Malformed("AMQPLAIN")));
        assert_eq!(parse("GSSAPI", b"").err(), Some(SaslError::UnknownMechanism("GSSAPI".to_owned())));
    }
}
