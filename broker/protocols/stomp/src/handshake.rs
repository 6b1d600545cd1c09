//! Handles `CONNECT`: negotiates the version and the heartbeats, and logs the client in.

use bytes::Bytes;
use rand::distr::{Alphanumeric, SampleString};
use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::channel::Channel;
use warren_client_layer::connection::Connection;
use warren_client_layer::driver::Driver;
use warren_client_layer::handshake::{Handshake, Open, OpenError};
use warren_client_layer::report::Tuning;
use warren_client_layer::sasl::SaslError;
use warren_config::StompConfig;
use warren_fields::{FieldTable, Value};
use warren_stomp::{Command, Frame, Version};

use crate::StompServer;
use crate::fault::Fault;
use crate::heartbeats::Intervals;
use crate::session::MAIN_CHANNEL;
use crate::wire::Wire;

const BAD_CONNECT: &str = "Bad CONNECT";

/// A connection whose client has logged in.
pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) channel: Channel,
    pub(crate) session: String,
    pub(crate) intervals: Intervals,
    /// The first frame, if it was not `CONNECT`.
    pub(crate) first: Option<Frame>,
}

/// Reads the first frame and opens the connection. Returns `None` if the client disconnects first.
pub(crate) async fn negotiate(
    server: &StompServer,
    driver: &mut Driver,
    wire: &mut Wire,
    handshake: &Handshake,
) -> Result<Option<Opened>, Fault> {
    let mut frame = loop {
        if let Some(frame) = wire.frames.next_frame()? {
            break frame;
        }
        if driver.exchange(wire).await.is_err() {
            return Ok(None);
        }
    };
    let is_connect = matches!(frame.command, Command::Connect | Command::Stomp);
    if !is_connect && !server.config.implicit_connect {
        return Err(Fault::fatal("Illegal command", "the first frame must be CONNECT"));
    }
    let version = Version::negotiate(frame.header("accept-version").filter(|_| is_connect))
        .ok_or_else(|| Fault::fatal("Version mismatch", "Supported versions are 1.0,1.1,1.2\n"))?;
    if version == Version::V1_0 {
        frame.trim_values();
    }
    let header = |name| frame.header(name).filter(|_| is_connect);
    let intervals = Intervals::negotiate(header("heart-beat")).map_err(|error| Fault::fatal(BAD_CONNECT, error))?;

    let certificate_user = handshake.peer().and_then(|peer| peer.certificate_user.as_deref());
    let (mechanism, credentials) = credentials(&server.config, header("login"), header("passcode"), certificate_user);
    let user = credentials.as_ref().map(|it| it.user.clone()).unwrap_or_default();
    let login = handshake.authenticate(server.transport.protocol(version), mechanism, credentials).await;
    let login = login.map_err(|error| match error.is_transient() {
        true => Fault::of_code("INTERNAL_ERROR", "the login cannot be checked at present"),
        false => Fault::fatal(BAD_CONNECT, format_args!("Access refused for user '{user}'")),
    })?;

    let max_body_size = server.config.max_frame_size.get().min(handshake.clients().settings().max_message_size);
    let tuning = Tuning {
        heartbeat: u16::try_from(intervals.receive / 1000).unwrap_or(u16::MAX),
        frame_max: u32::try_from(max_body_size).unwrap_or(u32::MAX),
        ..Tuning::default()
    };
    let vhost = header("host").map_or(server.config.default_vhost.as_str().into(), String::from_utf8_lossy);
    let session = format!("session-{}", Alphanumeric.sample_string(&mut rand::rng(), 12));
    let properties =
        FieldTable::from([("product", Value::from("STOMP client")), ("session_id", Value::text(session.clone()))]);
    let opened = handshake.open(login, Open { vhost: &vhost, properties, tuning, visitor: None }).await;
    let mut connection = opened.map_err(|error| match error {
        OpenError::UnknownVhost(_) | OpenError::AccessRefused(_) => {
            Fault::fatal(BAD_CONNECT, format_args!("Virtual host '{vhost}' access denied")).with_cause(error)
        }
        OpenError::BackendUnavailable(_) => Fault::of_code("INTERNAL_ERROR", error),
        OpenError::Limit(_) | OpenError::Redirected(_) => Fault::fatal(BAD_CONNECT, error),
    })?;
    let channel = match open_channel(&mut connection) {
        Ok(channel) => channel,
        Err(fault) => {
            drop(connection.close(Vec::new(), Vec::new()));
            return Err(fault);
        }
    };

    wire.frames.version = version;
    wire.out.version = version;
    wire.frames.max_body_size = tuning.frame_max as usize;
    if is_connect {
        let heartbeat = format!("{},{}", intervals.send, intervals.receive);
        let headers = [("version", version.name()), ("session", &session), ("heart-beat", &heartbeat)];
        let product = (!server.config.hide_server_info).then_some(("server", &*server.product));
        let headers: Vec<_> = headers.into_iter().chain(product).map(|(name, text)| (name, text.as_bytes())).collect();
        wire.out.frame(Command::Connected, &headers, b"");
    }
    let first = (!is_connect).then_some(frame);
    Ok(Some(Opened { connection, channel, session, intervals, first }))
}

fn open_channel(connection: &mut Connection) -> Result<Channel, Fault> {
    let opened = Channel::open(&mut connection.context, MAIN_CHANNEL);
    let mut channel = opened.map_err(|error| Fault::fatal(BAD_CONNECT, error))?;
    channel.enable_confirms()?;
    channel.ignore_deleted_queues();
    Ok(channel)
}

/// The mechanism and the credentials. The default password applies only to the default user.
fn credentials(
    config: &StompConfig,
    login: Option<&[u8]>,
    passcode: Option<&[u8]>,
    certificate_user: Option<&str>,
) -> (&'static str, Result<Credentials, SaslError>) {
    if let Some(user) = certificate_user.filter(|_| config.certificate_login && login.is_none()) {
        return ("EXTERNAL", Ok(Credentials { user: user.to_owned(), proof: Proof::Certificate }));
    }
    let user = login.map_or(Ok(&*config.default_user), std::str::from_utf8).map_err(|_| SaslError::Malformed("PLAIN"));
    let credentials = user.map(|user| {
        let default = if user == config.default_user { config.default_password.expose().as_bytes() } else { b"" };
        Credentials {
            user: user.to_owned(),
            proof: Proof::Password(Bytes::copy_from_slice(passcode.unwrap_or(default))),
        }
    });
    ("PLAIN", credentials)
}
