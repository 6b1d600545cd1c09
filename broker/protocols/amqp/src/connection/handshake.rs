//! The handshake of a connection, from the client's first octets to the open vhost.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tracing::{debug, info};
use warren_amqp::{Arguments, FieldTable, Frame, Method, OutBuffer, PROTOCOL_HEADER, Payload, Value, connection};
use warren_broker::auth::{self, Identity};
use warren_broker::authorization::Principal;
use warren_broker::clients::{Encryption, Introduction};
use warren_broker::identity::LINK_PRODUCT;
use warren_broker::refused;
use warren_broker::sites;

use super::fault::Fault;
use super::registry::ConnectionSlot;
use super::{AmqpServer, Wire, closing, greeting};
use warren_broker::operations::{Access, Visitor};

/// The smallest frame-max that may be negotiated.
const FRAME_MIN: u32 = 4096;
/// Like RabbitMQ, accept frames that exceed frame-max by the size of an empty frame, because some clients send them.
const FRAME_GRACE: u32 = 8;

/// The result of a handshake.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) access: Access,
    pub(super) slot: ConnectionSlot,
    pub(super) capabilities: Capabilities,
    pub(super) channel_max: u16,
    pub(super) frame_max: u32,
    /// The heartbeat interval in seconds; 0 means none.
    pub(super) heartbeat: u16,
    /// The client, for operators.
    pub(super) who: Arc<Introduction>,
}

/// The optional features that a client supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// `basic.cancel` from the broker.
    pub consumer_cancel_notify: bool,
    /// `connection.blocked`.
    pub connection_blocked: bool,
    /// `connection.close` when the login is refused.
    pub authentication_failure_close: bool,
}

impl Capabilities {
    fn of(client: &FieldTable) -> Self {
        let Some(Value::Table(table)) = client.get("capabilities") else { return Self::default() };
        let says = |name| table.get(name).and_then(|value| value.as_bool()) == Some(true);
        Self {
            consumer_cancel_notify: says("consumer_cancel_notify"),
            connection_blocked: says("connection.blocked"),
            authentication_failure_close: says("authentication_failure_close"),
        }
    }
}

/// Why a handshake failed.
#[derive(Debug)]
pub(super) enum Refused {
    /// The client has disconnected.
    Gone,
    /// The client asked to close.
    Closed,
    /// The client speaks another protocol.
    Header,
    /// An error that the client is told.
    Fault(Fault),
    /// The login failed, and the client would not understand a `connection.close`.
    Silent,
}

impl From<io::Error> for Refused {
    fn from(_: io::Error) -> Self {
        Self::Gone
    }
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// A client that connects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The client's address.
    pub address: SocketAddr,
    /// The address that it connected to.
    pub local: SocketAddr,
    /// The negotiated encryption, if the connection uses TLS.
    pub tls: Option<Encryption>,
    /// The user that its TLS certificate stands for, if it has a valid one.
    pub certified: Option<String>,
}

impl Caller {
    /// A client without TLS.
    #[must_use]
    pub fn plain(address: SocketAddr, local: SocketAddr) -> Self {
        Self { address, local, tls: None, certified: None }
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(super) enum Peer {
    /// A client from outside, which has to log in.
    Client(Caller),
    /// One of the node's own links. It comes over a socket pair to which nobody else has access, so it needs no login.
    /// It has the rights of its owner.
    Link(Principal),
}

pub(super) async fn handshake<R, W>(
    server: &AmqpServer,
    wire: &mut Wire<R, W>,
    number: u64,
    peer: Peer,
) -> Result<Opened, Refused>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    while wire.frames.protocol_header().map_err(|_| Refused::Header)?.is_none() {
        wire.read().await?;
    }
    let (start, drained) = start(server, &peer);
    wire.send(&start).await?;
    let start_ok = match wire.next_method().await? {
        Method::ConnectionStartOk(start_ok) => start_ok,
        other => return Err(unexpected(&other, "starting")),
    };
    let capabilities = Capabilities::of(&start_ok.client_properties);
    let (addresses, tls) = match &peer {
        Peer::Client(caller) => (Some((caller.address, caller.local)), caller.tls.clone()),
        Peer::Link(_) => (None, None),
    };
    let address = addresses.map(|(peer, _)| peer.ip().to_canonical());
    let (principal, is_own_link) = match peer {
        Peer::Client(caller) => {
            let address = caller.address.ip();
            let user = authenticate(server, &start_ok, capabilities, caller).await?;
            server.early_links.met(&start_ok.client_properties, address);
            (Principal::User(user), false)
        }
        Peer::Link(owner) => (owner, true),
    };

    let settings = &server.settings;
    let tune = connection::Tune {
        channel_max: settings.channel_max,
        frame_max: settings.frame_max,
        heartbeat: settings.heartbeat,
    };
    wire.send(&tune).await?;
    let tuned = match wire.next_method().await? {
        Method::ConnectionTuneOk(tuned) => tuned,
        other => return Err(unexpected(&other, "tuning")),
    };
    negotiated("frame_max", FRAME_MIN, settings.frame_max, tuned.frame_max)?;
    negotiated("channel_max", 1, u32::from(settings.channel_max), u32::from(tuned.channel_max))?;
    wire.frames.set_frame_max(tuned.frame_max.saturating_add(FRAME_GRACE));

    let open = match wire.next_method().await? {
        Method::ConnectionOpen(open) => open,
        other => return Err(unexpected(&other, "opening")),
    };
    let visitor = is_link(&start_ok.client_properties).then_some(Visitor { drained });
    let vhost = open.virtual_host.as_str();
    let access = match principal {
        Principal::User(user) if !is_own_link => {
            let mut access = Access::of(user, vhost);
            access.visitor = visitor;
            access
        }
        owner => Access::link(owner, vhost),
    };
    let name = connection_name(number, addresses);
    let entered = enter(server, number, &name, &access);
    if let (Err(fault), Some(address)) = (&entered, address) {
        refused::log(Some(&access.user), address, &fault.text);
    }
    let slot = entered.map_err(|fault| fault.in_method(connection::Open::ID))?;
    wire.send(&connection::OpenOk::default()).await?;
    info!(user = access.user, vhost = access.vhost, client = said_name(&start_ok.client_properties), "open");
    let who = Introduction {
        name,
        user: access.user.clone(),
        vhost: access.vhost.clone(),
        addresses,
        mechanism: start_ok.mechanism.as_str().to_owned(),
        tls,
        // A copy keeps no read buffer alive.
        properties: start_ok.client_properties.detached(),
        since: SystemTime::now(),
        channel_max: tuned.channel_max,
        frame_max: tuned.frame_max,
        heartbeat: tuned.heartbeat,
    };
    Ok(Opened {
        who: Arc::new(who),
        access,
        slot,
        capabilities,
        channel_max: tuned.channel_max,
        frame_max: tuned.frame_max,
        heartbeat: tuned.heartbeat,
    })
}

/// Tells the client why it is refused, in a form that it understands, and lets it close.
pub(super) async fn refuse<R, W>(server: &AmqpServer, wire: &mut Wire<R, W>, refused: Refused)
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut out = OutBuffer::new();
    match refused {
        Refused::Gone => return,
        Refused::Closed => out.arguments(0, &connection::CloseOk),
        Refused::Header => {
            debug!("invalid AMQP 0-9-1 protocol header");
            out.raw(&PROTOCOL_HEADER);
        }
        Refused::Fault(fault) => {
            debug!(text = fault.text, "refused");
            out.arguments(0, &closing::close(&fault));
            closing::say_farewell(wire, &mut out, true, server.settings.close_timeout).await;
            return;
        }
        Refused::Silent => {}
    }
    closing::say_farewell(wire, &mut out, false, server.settings.close_timeout).await;
}

impl<R, W> Wire<R, W>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    async fn read(&mut self) -> Result<(), Refused> {
        match self.reader.read_buf(self.frames.buffer()).await? {
            0 => Err(Refused::Gone),
            _ => Ok(()),
        }
    }

    async fn send<M: Arguments>(&mut self, method: &M) -> Result<(), Refused> {
        let mut out = OutBuffer::new();
        out.arguments(0, method);
        Ok(self.writer.write_all_buf(&mut out).await?)
    }

    /// Waits for the next method on channel 0 and skips heartbeats.
    async fn next_method(&mut self) -> Result<Method, Refused> {
        loop {
            match self.frames.next_frame().map_err(Fault::from)? {
                None => self.read().await?,
                Some(Frame { channel: 0, payload: Payload::Heartbeat }) => {}
                Some(Frame { channel: 0, payload: Payload::Method(Method::ConnectionClose(_)) }) => {
                    return Err(Refused::Closed);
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

fn unexpected(method: &Method, state: &str) -> Refused {
    Fault::channel_error(format_args!("unexpected method in connection state {state}")).in_method(method.id()).into()
}

/// The `connection.start` for this client, and whether it says that this site is drained.
fn start(server: &AmqpServer, peer: &Peer) -> (connection::Start, bool) {
    let drained = !sites::drained(&server.broker.catalog()).is_empty();
    let resumes = server.broker.catalog().resumes_sessions();
    let (certified, early_link) = match peer {
        Peer::Client(caller) => (caller.certified.is_some(), server.early_links.may_be(caller.address.ip())),
        Peer::Link(_) => (false, false),
    };
    let start = connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: greeting::server_properties(&server.settings, drained, resumes, early_link),
        mechanisms: Bytes::from_static(auth::mechanisms(certified).as_bytes()),
        locales: Bytes::from_static(b"en_US"),
    };
    (start, drained)
}

/// The connection's name in RabbitMQ's format.
fn connection_name(number: u64, addresses: Option<(SocketAddr, SocketAddr)>) -> String {
    let shown = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    match addresses {
        Some((peer, local)) => format!("{} -> {}", shown(peer), shown(local)),
        None => format!("<link.{number}>"),
    }
}

/// The name that a client gives itself, for the log.
fn said_name(client: &FieldTable) -> String {
    let said = |key| client.get(key).and_then(|value| value.as_str().map(str::to_owned));
    said("connection_name").or_else(|| said("product")).unwrap_or_default()
}

/// Whether a client says that it is a link of another cluster, of Warren or RabbitMQ. A drained
/// site lets links in, with the rights of their user.
fn is_link(client: &FieldTable) -> bool {
    let is =
        |key, fits: &dyn Fn(&str) -> bool| client.get(key).and_then(|value| value.as_str().map(fits)) == Some(true);
    is("product", &|product| product == LINK_PRODUCT)
        || is("connection_name", &|name| name.starts_with("Federation link"))
}

async fn authenticate(
    server: &AmqpServer,
    start_ok: &connection::StartOk,
    capabilities: Capabilities,
    caller: Caller,
) -> Result<Identity, Refused> {
    let mechanism = start_ok.mechanism.as_str();
    let from = caller.address.ip();
    let (user, why) = match auth::credentials(mechanism, &start_ok.response, caller.certified.clone()) {
        Err(unknown @ auth::SaslError::Mechanism(_)) => {
            return Err(Fault::command_invalid(unknown).in_method(connection::StartOk::ID).into());
        }
        Err(malformed) => (String::new(), malformed.to_string()),
        Ok(credentials) => {
            let claimed = credentials.user.clone();
            match auth::identify(&*server.broker, credentials, from).await {
                Err(refused) => (claimed, refused.to_string()),
                Ok(user) if auth::is_allowed_from(&server.settings.loopback_users, &user.name, from) => {
                    server.tell_login(&user.name, mechanism, &caller, None);
                    return Ok(user);
                }
                Ok(user) => (user.name, "the user may only connect from localhost (users.loopback-only)".to_owned()),
            }
        }
    };
    refused::log(Some(&user), from.to_canonical(), &why);
    server.tell_login(&user, mechanism, &caller, Some(&why));
    if !capabilities.authentication_failure_close {
        return Err(Refused::Silent);
    }
    Err(Fault::access_refused(format_args!(
        "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
    ))
    .into())
}

fn negotiated(field: &str, min: u32, max: u32, told: u32) -> Result<(), Fault> {
    let detail = if told == 0 { " (no limit)" } else { "" };
    if told != 0 && told < min {
        return Err(Fault::not_allowed(format_args!(
            "negotiated {field} = {told}{detail} is lower than the minimum allowed value ({min})"
        ))
        .in_method(connection::Tune::ID));
    }
    if max != 0 && (told == 0 || told > max) {
        return Err(Fault::not_allowed(format_args!(
            "negotiated {field} = {told}{detail} is higher than the maximum allowed value ({max})"
        ))
        .in_method(connection::Tune::ID));
    }
    Ok(())
}

/// Registers the connection and checks access to the vhost. As in RabbitMQ, limits are checked before permissions.
fn enter(server: &AmqpServer, number: u64, name: &str, access: &Access) -> Result<ConnectionSlot, Fault> {
    let slot = server.registry.enter(&*server.broker, server.settings.max_connections, (number, name), access)?;
    let catalog = server.broker.catalog();
    access.check_vhost(&catalog).map_err(Fault::not_allowed)?;
    let (cluster, node) = (&server.settings.cluster_name, server.broker.process().node);
    if let Some(whither) = access.turned_away(&catalog, cluster, node) {
        return Err(Fault::new(warren_amqp::ReplyCode::ConnectionForced, whither));
    }
    drop(catalog);
    Ok(slot)
}
