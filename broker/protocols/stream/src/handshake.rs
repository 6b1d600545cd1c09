//! The handshake: peer properties, SASL, tuning, and opening a virtual host.

use std::sync::Arc;

use tracing::{debug, info};
use warren_broker::auth::{Credentials, Proof};
use warren_catalog::Capability;
use warren_client_layer::connection::Connection;
use warren_client_layer::driver::Driver;
use warren_client_layer::handshake::{AuthenticationError, Handshake, Open, OpenError};
use warren_client_layer::report::Tuning;
use warren_client_layer::sasl::{self, SaslError};
use warren_fields::{FieldTable, ShortStr, Value};
use warren_stream::{Code, Command, Key, Properties, Request};

use crate::fault::End;
use crate::session::Session;
use crate::wire::Wire;
use crate::{PROTOCOL, Settings, StreamServer};

/// The maximum size of a frame until the connection is open. It leaves room for a large access token.
const MAX_FRAME: u32 = 64 << 10;
const ANONYMOUS: &str = "ANONYMOUS";

/// A connection after its handshake.
pub(crate) struct Opened {
    pub(crate) connection: Connection,
    /// Whether the client accepts version 2 of `Deliver`.
    pub(crate) wants_committed: bool,
}

/// Performs the handshake. Returns `None` after the client was rejected or has disconnected.
pub(crate) async fn open(
    server: Arc<StreamServer>,
    mut driver: Driver,
    handshake: Handshake,
) -> Option<(Driver, Box<Session>)> {
    let mut wire = Wire::new(MAX_FRAME);
    let negotiated = handshake.with_timeout(negotiate(&server.settings, &mut driver, &mut wire, &handshake)).await?;
    let end = match negotiated {
        Ok(opened) => return Some((driver, Box::new(Session::new(server, wire, handshake, opened)))),
        Err(end) => end,
    };
    debug!(?end, "the handshake failed");
    wire.close(driver, &end, handshake.clients().settings().close_timeout).await;
    None
}

async fn negotiate(
    settings: &Settings,
    driver: &mut Driver,
    wire: &mut Wire,
    handshake: &Handshake,
) -> Result<Opened, End> {
    let mut tuning = Tuning { channel_max: 0, frame_max: settings.frame_max, heartbeat: settings.heartbeat };
    let mut properties = FieldTable::default();
    let mut login = None;
    let mut wants_committed = false;
    loop {
        // An unauthenticated client that does not read must not accumulate responses.
        driver.flush(wire).await?;
        let Some(command) = wire.next_command()? else {
            driver.exchange(wire).await?;
            continue;
        };
        let (key, correlation, request) = match command {
            Command::Request { key, correlation, request } => (key, correlation, request),
            Command::Tune { frame_max, heartbeat } if login.is_some() => {
                tuning.frame_max = if frame_max == 0 { settings.frame_max } else { frame_max.min(settings.frame_max) };
                tuning.heartbeat = heartbeat.try_into().unwrap_or(u16::MAX);
                continue;
            }
            Command::Heartbeat => continue,
            _ => return Err(End::unexpected()),
        };
        let mut reject = |code| {
            wire.out.response(key, correlation, code);
            End::Answered
        };
        match request {
            Request::PeerProperties(client) => {
                properties = table(client);
                let cluster = &handshake.clients().settings().cluster_name;
                let information = concat!("Warren ", env!("CARGO_PKG_VERSION"));
                let own = [
                    ("product", settings.product.as_str()),
                    ("version", &settings.version),
                    ("cluster_name", cluster),
                    ("platform", "Rust"),
                    ("information", information),
                ];
                wire.out.properties(key, correlation, &own);
            }
            Request::SaslHandshake => wire.out.names(key, correlation, offered(settings, handshake)),
            Request::SaslAuthenticate { mechanism, response } if login.is_none() => {
                let credentials = credentials(settings, handshake, &mechanism, &response);
                let result = handshake.authenticate(&PROTOCOL, &mechanism, credentials).await;
                login = Some(result.map_err(|error| reject(login_code(&error)))?);
                wire.out.response(key, correlation, Code::Ok);
                wire.out.tune(settings.frame_max, settings.heartbeat.into());
            }
            Request::ExchangeCommandVersions(versions) => {
                wants_committed = accepts_deliver_2(&versions);
                wire.out.command_versions(correlation);
            }
            Request::Open { vhost } => {
                let login = login.ok_or_else(End::unexpected)?;
                let opened = handshake.open(login, Open { vhost: &vhost, properties, tuning, visitor: None }).await;
                let connection = opened.map_err(|error| reject(open_code(&error)))?;
                if !connection.context.broker().catalog().supports(Capability::StreamState) {
                    let reason = "the stream protocol is unavailable until all nodes are upgraded";
                    connection.close(Vec::new(), Vec::new());
                    return Err(End::Fault(Code::PreconditionFailed, reason.to_owned()));
                }
                let host = settings.advertised.host_for(connection.context.info());
                let port = settings.advertised.port.to_string();
                wire.out.properties(key, correlation, &[("advertised_host", &host), ("advertised_port", &port)]);
                wire.frames.set_frame_max(tuning.frame_max);
                info!(user = connection.context.info().user, vhost, "open");
                return Ok(Opened { connection, wants_committed });
            }
            Request::Close { .. } => return Err(reject(Code::Ok)),
            _ => return Err(End::unexpected()),
        }
    }
}

fn certificate_user(handshake: &Handshake) -> Option<&str> {
    handshake.peer()?.certificate_user.as_deref()
}

/// The mechanisms that the client may use.
fn offered(settings: &Settings, handshake: &Handshake) -> Vec<&'static str> {
    let usable = sasl::mechanisms(certificate_user(handshake)).iter().copied().chain([ANONYMOUS]);
    usable.filter(|name| settings.mechanisms.contains(name)).collect()
}

/// The credentials in the response for an offered mechanism.
pub(crate) fn credentials(
    settings: &Settings,
    handshake: &Handshake,
    mechanism: &str,
    response: &[u8],
) -> Result<Credentials, SaslError> {
    let (user, password) = &settings.anonymous;
    match mechanism {
        other if !offered(settings, handshake).contains(&other) => Err(SaslError::UnknownMechanism(other.to_owned())),
        ANONYMOUS => {
            Ok(Credentials { user: user.clone(), proof: Proof::Password(password.expose().to_owned().into()) })
        }
        other => sasl::credentials(other, response, certificate_user(handshake)),
    }
}

/// Whether a client's command versions include version 2 of `Deliver`.
pub(crate) fn accepts_deliver_2(versions: &[(u16, u16, u16)]) -> bool {
    versions.iter().any(|(key, min, max)| *key == Key::Deliver as u16 && (*min..=*max).contains(&2))
}

pub(crate) fn login_code(error: &AuthenticationError) -> Code {
    match error {
        AuthenticationError::Sasl(SaslError::UnknownMechanism(_)) => Code::SaslMechanismNotSupported,
        AuthenticationError::Sasl(_) => Code::SaslError,
        _ if error.is_transient() => Code::InternalError,
        AuthenticationError::Rejected(_) => Code::AuthenticationFailure,
        AuthenticationError::LoopbackOnly => Code::AuthenticationFailureLoopback,
    }
}

fn open_code(error: &OpenError) -> Code {
    match error {
        // Clients try another node after this code, but give up after an access failure.
        OpenError::BackendUnavailable(_) | OpenError::Redirected(_) => Code::InternalError,
        _ => Code::VirtualHostAccessFailure,
    }
}

fn table(properties: Properties) -> FieldTable {
    properties.into_iter().map(|(key, value)| (ShortStr::truncated(&key), Value::text(value))).collect()
}
