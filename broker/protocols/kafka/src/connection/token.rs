//! Sessions with an access token: SASL OAUTHBEARER, and the reauthentication that replaces the token (KIP-368).

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::connection::{Connection, RenewalError};
use warren_kafka::frame::{self, Header};
use warren_kafka::messages::{sasl_authenticate, sasl_handshake};
use warren_kafka::{Api, ErrorCode};

use super::login::single_step_credentials;
use super::wire::Wire;
use crate::dispatch;
use crate::error::Fault;

/// The SASL name of the mechanism that carries only a token.
pub(super) const MECHANISM: &str = "OAUTHBEARER";
/// The longest session lifetime that is announced. Clients convert it to nanoseconds, which a distant expiry overflows.
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Parses the client's message of RFC 7628. The token determines the user, so the name has only the virtual host, which
/// the extension `vhost` selects.
pub(super) fn credentials(message: &[u8]) -> Option<Credentials> {
    let (header, pairs) = std::str::from_utf8(message).ok()?.strip_suffix("\x01\x01")?.split_once('\x01')?;
    let value = |key: &str| pairs.split('\x01').find_map(|pair| pair.strip_prefix(key));
    let (scheme, token) = value("auth=")?.split_once(' ')?;
    (header.starts_with("n,") && scheme.eq_ignore_ascii_case("bearer")).then(|| Credentials {
        user: value("vhost=").map(|vhost| format!("{vhost}:")).unwrap_or_default(),
        proof: Proof::Password(Bytes::copy_from_slice(token.trim().as_bytes())),
    })
}

/// The time within which the client must reauthenticate, in milliseconds; 0 if it has no token.
pub(super) fn session_lifetime(connection: &Connection) -> i64 {
    connection.context.access().token().map_or(0, |grants| {
        let remaining = grants.until.duration_since(SystemTime::now()).unwrap_or_default();
        remaining.clamp(Duration::from_millis(1), MAX_LIFETIME).as_millis() as i64
    })
}

/// The progress of a reauthentication. As in Kafka, only a session with a lifetime can have one.
#[derive(Default)]
pub(super) enum Reauthentication {
    #[default]
    Idle,
    /// SaslHandshake is answered, and the token must follow.
    Begun,
    /// The connection is paused while it verifies the token of this request.
    Verifying(Header),
}

impl Reauthentication {
    /// Whether the next request in the input is for [`Self::on_request`].
    pub(super) fn is_next(&self, connection: &Connection, wire: &Wire) -> bool {
        let key = sasl_handshake::Request::KEY.to_be_bytes();
        !matches!(self, Self::Idle)
            || (wire.requests.get(frame::PREFIX..).is_some_and(|frame| frame.starts_with(&key))
                && connection.context.access().token().is_some())
    }

    /// Processes a request. All earlier requests must have been answered.
    pub(super) fn on_request(
        &mut self,
        frame: Bytes,
        connection: &mut Connection,
        wire: &mut Wire,
    ) -> Result<(), Fault> {
        let (header, rest) = Header::parse(frame)?;
        let info = connection.context.info();
        match (std::mem::take(self), header.key) {
            (Self::Idle, sasl_handshake::Request::KEY) => {
                let error_code = match dispatch::decode::<sasl_handshake::Request>(&header, rest)?.mechanism {
                    _ if header.version == 0 => ErrorCode::ILLEGAL_SASL_STATE,
                    mechanism if mechanism == info.mechanism => ErrorCode::NONE,
                    _ => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
                };
                let response = sasl_handshake::Response { error_code, mechanisms: vec![info.mechanism.clone()] };
                wire.send(header.response::<sasl_handshake::Request>(&response));
                if error_code != ErrorCode::NONE {
                    return Err(failed("it needs version 1 of SaslHandshake, and the mechanism of the login"));
                }
                *self = Self::Begun;
            }
            (Self::Begun, sasl_authenticate::Request::KEY) => {
                let message = dispatch::decode::<sasl_authenticate::Request>(&header, rest)?.auth_bytes;
                let Some(Credentials { user, proof: Proof::Password(token) }) =
                    single_step_credentials(&info.mechanism, &message)
                else {
                    return Err(refuse(&header, wire, "the message is malformed"));
                };
                if user.split_once(':').is_some_and(|(vhost, _)| vhost != info.vhost) {
                    return Err(refuse(&header, wire, "the virtual host cannot change"));
                }
                if connection.renew_token(token) {
                    *self = Self::Verifying(header);
                }
            }
            _ => return Err(failed("the client did not complete the SASL exchange")),
        }
        Ok(())
    }

    /// Answers the request whose token the connection has verified.
    pub(super) fn on_verified(
        &mut self,
        result: Result<(), RenewalError>,
        connection: &Connection,
        wire: &mut Wire,
    ) -> Result<(), Fault> {
        let Self::Verifying(header) = std::mem::take(self) else { return Ok(()) };
        // The client layer has logged the precise reason. Clients give up after an answer, but reconnect without one.
        result.map_err(|error| match error.is_transient() {
            true => Fault::Rejected,
            false => refuse(&header, wire, "expected a valid token for the same user and virtual host"),
        })?;
        let session_lifetime_ms = session_lifetime(connection);
        let response = sasl_authenticate::Response { session_lifetime_ms, ..Default::default() };
        wire.send(header.response::<sasl_authenticate::Request>(&response));
        Ok(())
    }
}

fn failed(reason: &str) -> Fault {
    Fault::Login(format!("reauthentication failed: {reason}"))
}

/// Answers SaslAuthenticate with a failure, after which the connection is closed.
fn refuse(header: &Header, wire: &mut Wire, reason: &str) -> Fault {
    let fault = failed(reason);
    let error_code = ErrorCode::SASL_AUTHENTICATION_FAILED;
    let error_message = Some(fault.to_string());
    let response = sasl_authenticate::Response { error_code, error_message, ..Default::default() };
    wire.send(header.response::<sasl_authenticate::Request>(&response));
    fault
}
