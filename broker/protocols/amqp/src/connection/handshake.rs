//! The handshake, from the protocol header to `connection.open`.

use std::time::Duration;

use bytes::Bytes;
use tracing::{debug, info};
use warren_amqp::{Arguments, FieldTable, Frame, Method, PROTOCOL_HEADER, Payload, Value, connection};
use warren_broker::operations::Visitor;
use warren_broker::sites;
use warren_broker::sites::identity::LINK_PRODUCT;
use warren_catalog::Capability;
use warren_client_layer::connection::Connection;
use warren_client_layer::driver::{Driver, Lost};
use warren_client_layer::handshake::{Handshake, Login, Open};
use warren_client_layer::report::Tuning;
use warren_client_layer::sasl::SaslError;

use super::{AmqpServer, PROTOCOL, Wire, sasl, server_properties};
use crate::fault::Fault;

/// The smallest frame size that may be negotiated.
const FRAME_MIN: u32 = 4096;
/// Like RabbitMQ, accept frames that exceed frame-max by the size of an empty frame, because some clients send them.
const FRAME_GRACE: u32 = 8;

/// The optional features that a client supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Capabilities {
    /// `basic.cancel` from the broker.
    pub(super) consumer_cancel_notify: bool,
    /// `connection.blocked`.
    pub(super) connection_blocked: bool,
    /// `connection.close` after a failed login.
    authentication_failure_close: bool,
}

impl Capabilities {
    fn of(client: &FieldTable) -> Self {
        let Some(Value::Table(table)) = client.get("capabilities") else { return Self::default() };
        let has = |name| table.get(name).and_then(|value| value.as_bool()) == Some(true);
        Self {
            consumer_cancel_notify: has("consumer_cancel_notify"),
            connection_blocked: has("connection.blocked"),
            authentication_failure_close: has("authentication_failure_close"),
        }
    }
}

/// Why a handshake failed.
#[derive(Debug)]
pub(super) enum Failure {
    Disconnected,
    /// The client sent `connection.close`.
    Closed,
    /// The client speaks another protocol.
    WrongHeader,
    /// An error that is reported to the client.
    Fault(Fault),
    /// The login failed, and the client would not understand `connection.close`.
    Silent,
}

impl From<Lost> for Failure {
    fn from(_: Lost) -> Self {
        Self::Disconnected
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Runs the handshake, and leaves `connection.open-ok` in the output.
pub(super) async fn negotiate(
    server: &AmqpServer,
    driver: &mut Driver,
    wire: &mut Wire,
    handshake: &Handshake,
) -> Result<(Connection, Capabilities), Failure> {
    while wire.frames.protocol_header().map_err(|_| Failure::WrongHeader)?.is_none() {
        driver.exchange(wire).await?;
    }
    let (start, drained) = start(server, handshake);
    wire.out.send(0, &start);
    let start_ok = match wire.next_method(driver).await? {
        Method::ConnectionStartOk(start_ok) => start_ok,
        other => return Err(unexpected(&other, "starting")),
    };
    let capabilities = Capabilities::of(&start_ok.client_properties);
    let Some(login) = authenticate(server, handshake, &start_ok, capabilities).await? else {
        skip_to_open(driver, wire, server.settings.tuning).await?;
        return Err(Fault::internal_error("the login cannot be checked at present")
            .in_method(connection::Open::ID)
            .into());
    };
    let properties = start_ok.client_properties;
    if let Some(peer) = handshake.peer() {
        server.early_links.record(&properties, peer.address.ip());
    }
    let tuning = tune(driver, wire, server.settings.tuning).await?;
    if handshake.peer().is_none() {
        // The node's own links add to headers that may already fill a frame.
        wire.frames.set_frame_max(u32::MAX);
    }
    let open = match wire.next_method(driver).await? {
        Method::ConnectionOpen(open) => open,
        other => return Err(unexpected(&other, "opening")),
    };
    let client = client_name(&properties);
    let visitor = is_link(&properties).then_some(Visitor { drained });
    let opened = handshake.open(login, Open { vhost: open.virtual_host.as_str(), properties, tuning, visitor }).await;
    let connection = opened.map_err(|error| Fault::from(error).in_method(connection::Open::ID))?;
    let info = connection.context.info();
    info!(user = info.user, vhost = info.vhost, client, "open");
    wire.out.send(0, &connection::OpenOk::default());
    Ok((connection, capabilities))
}

/// Reports a failure in a form that the client understands, and closes the socket.
pub(super) async fn reject(driver: Driver, wire: &mut Wire, failure: Failure, timeout: Duration) {
    match failure {
        Failure::Disconnected => return,
        Failure::Closed => wire.out.send(0, &connection::CloseOk),
        Failure::WrongHeader => {
            debug!("invalid AMQP 0-9-1 protocol header");
            wire.out.frames.raw(&PROTOCOL_HEADER);
        }
        Failure::Fault(fault) => {
            debug!(text = fault.text, "refused");
            return wire.close_with(driver, &fault, timeout).await;
        }
        Failure::Silent => {}
    }
    driver.close(wire, timeout).await;
}

impl Wire {
    /// Waits for the next method on channel 0 and skips heartbeats.
    async fn next_method(&mut self, driver: &mut Driver) -> Result<Method, Failure> {
        loop {
            match self.frames.next_frame().map_err(Fault::from)? {
                None => driver.exchange(self).await?,
                Some(Frame { channel: 0, payload: Payload::Heartbeat }) => {}
                Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionClose(_)) }) => {
                    return Err(Failure::Closed);
                }
                Some(Frame { channel: 0, payload: Payload::Method(method) }) => return Ok(method),
                Some(frame) => {
                    let text = format_args!("frame on channel {} before connection.open", frame.channel);
                    return Err(Fault::unexpected_frame(text).into());
                }
            }
        }
    }
}

fn unexpected(method: &Method, state: &str) -> Failure {
    Fault::channel_error(format_args!("unexpected method in connection state {state}")).in_method(method.id()).into()
}

fn certificate_user(handshake: &Handshake) -> Option<&str> {
    handshake.peer()?.certificate_user.as_deref()
}

/// The `connection.start` for this client, and whether it announces that this site is drained.
fn start(server: &AmqpServer, handshake: &Handshake) -> (connection::Start, bool) {
    let broker = handshake.clients().broker();
    let cluster = &handshake.clients().settings().cluster_name;
    let drained = !sites::drained(&broker.catalog()).is_empty();
    let features = {
        let catalog = broker.catalog();
        (catalog.supports(Capability::ResumedSessions), catalog.supports(Capability::Taps))
    };
    let is_early_link = handshake.peer().is_some_and(|peer| server.early_links.contains(peer.address.ip()));
    let start = connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: server_properties::build(&server.settings, cluster, drained, features, is_early_link),
        mechanisms: match handshake.peer() {
            Some(_) => sasl::mechanisms(&server.settings, certificate_user(handshake)),
            // The node's own links send PLAIN, and their credentials are ignored.
            None => Bytes::from_static(b"PLAIN"),
        },
        locales: Bytes::from_static(b"en_US"),
    };
    (start, drained)
}

/// Returns `None` if the credentials cannot be checked at present.
async fn authenticate(
    server: &AmqpServer,
    handshake: &Handshake,
    start_ok: &connection::StartOk,
    capabilities: Capabilities,
) -> Result<Option<Login>, Failure> {
    let mechanism = start_ok.mechanism.as_str();
    let credentials = sasl::credentials(&server.settings, mechanism, &start_ok.response, certificate_user(handshake));
    if let (Err(error @ SaslError::UnknownMechanism(_)), Some(_)) = (&credentials, handshake.peer()) {
        return Err(Fault::command_invalid(error).in_method(connection::StartOk::ID).into());
    }
    match handshake.authenticate(&PROTOCOL, mechanism, credentials).await {
        Ok(login) => Ok(Some(login)),
        Err(error) if error.is_transient() => Ok(None),
        Err(_) if !capabilities.authentication_failure_close => Err(Failure::Silent),
        Err(_) => Err(Failure::Fault(Fault::access_refused(format_args!(
            "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
        )))),
    }
}

/// Lets a client that will be rejected proceed to `connection.open`, without raising its frame limit. The Java client
/// takes any earlier close for wrong credentials, after which Spring's listeners stop permanently.
async fn skip_to_open(driver: &mut Driver, wire: &mut Wire, proposed: Tuning) -> Result<(), Failure> {
    let Tuning { channel_max, frame_max, heartbeat } = proposed;
    wire.out.send(0, &connection::Tune { channel_max, frame_max, heartbeat });
    let _tune_ok = wire.next_method(driver).await?;
    let _open = wire.next_method(driver).await?;
    Ok(())
}

async fn tune(driver: &mut Driver, wire: &mut Wire, proposed: Tuning) -> Result<Tuning, Failure> {
    let Tuning { channel_max, frame_max, heartbeat } = proposed;
    wire.out.send(0, &connection::Tune { channel_max, frame_max, heartbeat });
    let connection::TuneOk { channel_max, frame_max, heartbeat } = match wire.next_method(driver).await? {
        Method::ConnectionTuneOk(tune_ok) => tune_ok,
        other => return Err(unexpected(&other, "tuning")),
    };
    check_range("frame_max", FRAME_MIN, proposed.frame_max, frame_max)?;
    check_range("channel_max", 1, proposed.channel_max.into(), channel_max.into())?;
    wire.frames.set_frame_max(frame_max.saturating_add(FRAME_GRACE));
    Ok(Tuning { channel_max, frame_max, heartbeat })
}

/// Checks a value in `connection.tune-ok`, where 0 means no limit.
fn check_range(field: &str, min: u32, max: u32, value: u32) -> Result<(), Fault> {
    let violation = if value != 0 && value < min {
        format!("lower than the minimum allowed value ({min})")
    } else if max != 0 && (value == 0 || value > max) {
        format!("higher than the maximum allowed value ({max})")
    } else {
        return Ok(());
    };
    let detail = if value == 0 { " (no limit)" } else { "" };
    let fault = Fault::not_allowed(format_args!("negotiated {field} = {value}{detail} is {violation}"));
    Err(fault.in_method(connection::Tune::ID))
}

fn text_property(client: &FieldTable, key: &str) -> Option<String> {
    client.get(key)?.as_str().map(str::to_owned)
}

/// The name that a client gives itself, for the log.
fn client_name(client: &FieldTable) -> String {
    text_property(client, "connection_name").or_else(|| text_property(client, "product")).unwrap_or_default()
}

/// Whether a client identifies itself as a link of another Warren or RabbitMQ cluster. A drained site admits links,
/// with the permissions of their user.
fn is_link(client: &FieldTable) -> bool {
    text_property(client, "product").is_some_and(|product| product == LINK_PRODUCT)
        || text_property(client, "connection_name").is_some_and(|name| name.starts_with("Federation link"))
}
