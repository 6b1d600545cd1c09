//! The handshake, from the protocol header through SASL to `open`.

use std::time::Duration;

use bytes::Bytes;
use tracing::info;
use warren_amqp10::transport::{Close, Open};
use warren_amqp10::{AMQP_HEADER, Body, Fields, MIN_MAX_FRAME_SIZE, SASL_HEADER, Symbols, Value, condition, sasl};
use warren_broker::auth::{Credentials, Proof};
use warren_catalog::Capability;
use warren_client_layer::connection::Connection;
use warren_client_layer::driver::{Driver, Lost};
use warren_client_layer::handshake::{self, Handshake, Login, OpenError};
use warren_client_layer::node_name;
use warren_client_layer::report::Tuning;
use warren_client_layer::sasl::{SaslError, credentials, mechanisms};
use warren_fields::FieldTable;

use super::Wire;
use crate::fault::Fault;
use crate::{Amqp10Server, Settings};

const ANONYMOUS: &str = "ANONYMOUS";
/// RabbitMQ's AMQP 1.0 clients enable their features by the version.
const VERSION: &str = "4.2.0";
const CAPABILITIES: [&str; 2] = ["LINK_PAIR_V1_0", "ANONYMOUS-RELAY"];
/// The shortest idle timeout that a client may ask for, in milliseconds.
const MIN_IDLE_TIMEOUT: u32 = 100;

/// The handshake has failed. The output contains what the client should still receive.
pub(super) struct Failed;

impl From<Lost> for Failed {
    fn from(_: Lost) -> Self {
        Self
    }
}

/// An open connection.
pub(super) struct Opened {
    pub(super) connection: Connection,
    /// The interval in which the client needs a frame; zero if it has no idle timeout.
    pub(super) keepalive: Duration,
    /// The client's `open`.
    pub(super) open: Open,
}

/// Runs the handshake. If it succeeds, the caller must [`answer`] the client's `open`.
pub(super) async fn negotiate(
    server: &Amqp10Server,
    driver: &mut Driver,
    wire: &mut Wire,
    handshake: &Handshake,
) -> Result<Opened, Failed> {
    let settings = &server.settings;
    wire.exchange_header(driver, SASL_HEADER).await?;
    let login = authenticate(server, driver, wire, handshake).await?;
    wire.exchange_header(driver, AMQP_HEADER).await?;
    let opened = match wire.next_body(driver).await? {
        Ok(Body::Open(open)) if is_proton(&open) => {
            let opened = open_connection(settings, wire, handshake, login, *open).await;
            return opened.map_err(|fault| {
                info!(text = fault.error.to_string(), "disconnecting a refused client");
                Failed
            });
        }
        Ok(Body::Open(open)) => open_connection(settings, wire, handshake, login, *open).await,
        Ok(_) => Err(Fault::connection(condition::ILLEGAL_STATE, "expected open")),
        Err(fault) => Err(fault),
    };
    opened.map_err(|fault| {
        answer(settings, wire, handshake, false);
        wire.out.frames.frame(0, &Close { error: Some(*fault.error) });
        Failed
    })
}

/// Whether the client looks like Qpid Proton's C library, which does not name itself. RabbitMQ's Python client is built on
/// it, and reconnects endlessly after any `close`. It reports a refusal only if the socket is closed, as RabbitMQ does it.
fn is_proton(open: &Open) -> bool {
    open.channel_max == Some(0x7fff) && open.properties.0.is_empty() && open.desired_capabilities == Symbols::default()
}

/// Writes the node's `open`. A `close` must follow if the connection is not accepted.
pub(super) fn answer(settings: &Settings, wire: &mut Wire, handshake: &Handshake, is_accepted: bool) {
    let mut own = own_open(settings, handshake);
    if !is_accepted {
        // Qpid's clients wait for the reason in `close` if they see this property.
        own.properties = own.properties.with("amqp:connection-establishment-failed", &true);
    }
    wire.out.frames.frame(0, &own);
}

async fn authenticate(
    server: &Amqp10Server,
    driver: &mut Driver,
    wire: &mut Wire,
    handshake: &Handshake,
) -> Result<Login, Failed> {
    let settings = &server.settings;
    let certificate_user = handshake.peer().and_then(|peer| peer.certificate_user.as_deref());
    let is_usable = |name: &&str| *name == ANONYMOUS || mechanisms(certificate_user).contains(name);
    let offered = sasl::Mechanisms { mechanisms: settings.mechanisms.iter().copied().filter(is_usable).collect() };
    wire.out.frames.sasl(&offered);
    let Ok(Body::SaslInit(init)) = wire.next_body(driver).await? else { return Err(Failed) };
    let mechanism = init.mechanism.0;
    let mut response = init.initial_response;
    if response.is_none() && mechanism == "PLAIN" {
        wire.out.frames.sasl(&sasl::Challenge::default());
        let Ok(Body::SaslResponse(answer)) = wire.next_body(driver).await? else { return Err(Failed) };
        response = Some(answer.response);
    }
    let (user, password) = &settings.anonymous;
    let credentials = match mechanism.as_str() {
        other if !offered.mechanisms.contains(other) => Err(SaslError::UnknownMechanism(other.to_owned())),
        ANONYMOUS => {
            Ok(Credentials { user: user.clone(), proof: Proof::Password(password.expose().to_owned().into()) })
        }
        other => credentials(other, &response.unwrap_or_default(), certificate_user),
    };
    let login = handshake.authenticate(server.protocol, &mechanism, credentials).await;
    let code = match &login {
        Ok(_) => sasl::OK,
        // Several clients stop reconnecting after any failed outcome, including `sys-temp`.
        Err(error) if error.is_transient() => return Err(Failed),
        Err(_) => sasl::AUTH,
    };
    wire.out.frames.sasl(&sasl::Outcome { code, additional_data: None });
    login.map_err(|_| Failed)
}

async fn open_connection(
    settings: &Settings,
    wire: &mut Wire,
    handshake: &Handshake,
    login: Login,
    open: Open,
) -> Result<Opened, Fault> {
    let refuse = |text: String| Err(Fault::connection(condition::NOT_ALLOWED, text));
    if !handshake.clients().broker().catalog().supports(Capability::Envelopes) {
        return refuse("AMQP 1.0 is available when all nodes have been upgraded".to_owned());
    }
    let frame_max = open.max_frame_size.unwrap_or(u32::MAX).min(settings.tuning.frame_max);
    if frame_max < MIN_MAX_FRAME_SIZE {
        return refuse(format!("max-frame-size ({frame_max} bytes) is below the minimum ({MIN_MAX_FRAME_SIZE} bytes)"));
    }
    let idle_timeout = open.idle_time_out.filter(|timeout| *timeout > 0);
    if let Some(timeout) = idle_timeout.filter(|timeout| *timeout < MIN_IDLE_TIMEOUT) {
        return refuse(format!("idle-time-out ({timeout} ms) is below the minimum ({MIN_IDLE_TIMEOUT} ms)"));
    }
    wire.out.frames.set_max_frame_size(frame_max);
    wire.out.container_id = open.container_id.clone().into();
    let vhost = open.hostname.as_ref().and_then(|name| name.strip_prefix("vhost:")).unwrap_or(&settings.default_vhost);
    let tuning = Tuning { frame_max, ..settings.tuning };
    let request = handshake::Open { vhost, properties: client_properties(&open), tuning, visitor: None };
    let connection = handshake.open(login, request).await.map_err(|error| {
        let condition = match error {
            OpenError::UnknownVhost(_) => condition::NOT_FOUND,
            OpenError::Limit(_) => condition::RESOURCE_LIMIT_EXCEEDED,
            OpenError::AccessRefused(_) => condition::UNAUTHORIZED_ACCESS,
            OpenError::BackendUnavailable(_) | OpenError::Redirected(_) => condition::CONNECTION_FORCED,
        };
        Fault::connection(condition, error)
    })?;
    let info = connection.context.info();
    info!(user = info.user, vhost = info.vhost, container = open.container_id, "open");
    Ok(Opened { connection, open, keepalive: Duration::from_millis((idle_timeout.unwrap_or(0) / 2).into()) })
}

/// The client's properties and its container ID, for operators.
fn client_properties(open: &Open) -> FieldTable {
    let own = open.properties.0.iter().map(|(name, value)| (name.as_bytes(), value.value()));
    let all = [(&b"container_id"[..], Value::String(open.container_id.as_bytes()))].into_iter().chain(own);
    let fields = all.filter_map(|entry| warren_convert::amqp10::table([entry].into_iter())?.iter().next());
    fields.collect::<Vec<(Bytes, _)>>().into_iter().collect()
}

fn own_open(settings: &Settings, handshake: &Handshake) -> Open {
    let clients = handshake.clients();
    let Tuning { channel_max, frame_max, heartbeat } = settings.tuning;
    let node = node_name(clients.broker());
    Open {
        max_frame_size: Some(frame_max),
        channel_max: Some(channel_max.saturating_sub(1)),
        // The standard recommends announcing half of the timeout.
        idle_time_out: (heartbeat > 0).then(|| u32::from(heartbeat) * 500),
        offered_capabilities: CAPABILITIES.into_iter().chain(crate::jms::CAPABILITIES).collect(),
        properties: Fields::default()
            .with("product", &settings.product)
            .with("version", VERSION)
            .with("platform", "Warren")
            .with("cluster_name", &clients.settings().cluster_name)
            .with("node", &node),
        container_id: node,
        ..Open::default()
    }
}

impl Wire {
    /// Answers any protocol header with the expected one (part 2.2).
    async fn exchange_header(&mut self, driver: &mut Driver, expected: [u8; 8]) -> Result<(), Failed> {
        loop {
            if let Some(header) = self.frames.protocol_header() {
                self.out.frames.protocol_header(expected);
                return if header == expected { Ok(()) } else { Err(Failed) };
            }
            driver.exchange(self).await?;
        }
    }

    async fn next_body(&mut self, driver: &mut Driver) -> Result<Result<Body, Fault>, Failed> {
        loop {
            match self.frames.next_frame() {
                Ok(Some(frame)) if matches!(frame.body, Body::Heartbeat) => {}
                Ok(Some(frame)) => return Ok(Ok(frame.body)),
                Ok(None) => driver.exchange(self).await?,
                Err(error) => return Ok(Err(error.into())),
            }
        }
    }
}
