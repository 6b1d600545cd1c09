//! Handles `CONNECT`: logs the client in, claims its client ID, and finds its session.

use std::sync::Arc;

use bytes::Bytes;
use tracing::{debug, warn};
use warren_broker::auth::{Credentials, Proof};
use warren_client_layer::channel::unique_name;
use warren_client_layer::connection::Connection;
use warren_client_layer::driver::Driver;
use warren_client_layer::handshake::{AuthenticationError, Handshake, Open};
use warren_client_layer::report::Tuning;
use warren_convert::mqtt::{Expiry, Publication, publisher_id};
use warren_fields::{FieldTable, Value};
use warren_mqtt::{ConnAck, Connect, MAX_PACKET_SIZE, Packet, Problem, Properties, Property, Reason, Version, topic};
use warren_mqtt_state::{Claim, Ending, queues};

use crate::bindings::Bindings;
use crate::fault::Fault;
use crate::session::Session;
use crate::subscriptions::Options;
use crate::wire::Wire;
use crate::{MqttServer, now_millis};

/// A connection whose client owns its client ID.
pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) connect: Box<Connect>,
    pub(crate) claim: Claim,
    pub(crate) is_persistent: bool,
    /// The session's subscriptions, if it has a queue.
    pub(crate) subscriptions: Option<Resumed>,
}

/// The subscriptions of a resumed session.
pub(crate) struct Resumed {
    pub(crate) permitted: Vec<(String, Options)>,
    /// Whether others were removed, because the user may no longer make them.
    pub(crate) has_revoked: bool,
    /// See [`Bindings::has_foreign_keys`].
    pub(crate) has_foreign_keys: bool,
}

/// Performs the handshake. Returns `None` after a client was rejected or has disconnected.
pub(crate) async fn open(
    server: Arc<MqttServer>,
    mut driver: Driver,
    handshake: Handshake,
) -> Option<(Driver, Box<Session>)> {
    let mut wire = Wire::new(server.config.max_connect_size.get() as usize);
    let result = match handshake.with_timeout(log_in(&server, &mut driver, &mut wire, &handshake)).await? {
        Ok(logged_in) => accept(&server, &mut wire, logged_in?).await,
        Err(fault) => Err(fault),
    };
    match result {
        Ok(opened) => Some((driver, Box::new(Session::new(server, wire, opened)))),
        Err(fault) => {
            debug!(%fault, "connection rejected");
            let reason = fault.reason;
            let is_violation = matches!(
                reason,
                Reason::MALFORMED_PACKET
                    | Reason::PROTOCOL_ERROR
                    | Reason::PACKET_TOO_LARGE
                    | Reason::TOPIC_NAME_INVALID
            );
            // MQTT.js stops reconnecting after any error in a CONNACK, including "server unavailable".
            if !fault.is_unavailable() && (wire.out.is_v5() || !is_violation) {
                wire.out.send(&Packet::ConnAck(ConnAck {
                    session_present: false,
                    reason,
                    properties: fault.properties(),
                }));
            }
            driver.close(&mut wire, handshake.clients().settings().close_timeout).await;
            None
        }
    }
}

/// A client that has logged in, and whether the server has assigned its client ID.
type LoggedIn = (Connection, Box<Connect>, bool);

/// Returns `None` if the client disconnects first.
async fn log_in(
    server: &MqttServer,
    driver: &mut Driver,
    wire: &mut Wire,
    handshake: &Handshake,
) -> Result<Option<LoggedIn>, Fault> {
    let Some(mut connect) = read_connect(driver, wire).await? else { return Ok(None) };
    if let Some(method) = connect.properties.authentication_method() {
        let text = format_args!("the authentication method '{method}' is not supported: use a user name and password");
        return Err(Fault::new(Reason::BAD_AUTHENTICATION_METHOD, text));
    }
    if let Some(will) = &connect.will {
        topic::check_name(&will.topic).map_err(|error| Fault::new(Reason::TOPIC_NAME_INVALID, error))?;
    }
    let is_assigned = connect.client_id.is_empty();
    if is_assigned && connect.version != Version::V5 && !connect.clean_start {
        return Err(Fault::new(Reason::CLIENT_ID_NOT_VALID, "a persistent session needs a client ID"));
    } else if is_assigned {
        connect.client_id = unique_name("mqtt");
    }

    let (vhost, mechanism, credentials) = credentials(server, handshake, &connect)?;
    let login = handshake.authenticate(server.transport.protocol(connect.version), mechanism, Ok(credentials)).await;
    let login = login.map_err(|error| match error {
        AuthenticationError::LoopbackOnly => Fault::new(Reason::NOT_AUTHORIZED, "the login failed"),
        _ if error.is_transient() => Fault::unavailable("the login cannot be checked at present"),
        _ => Fault::new(Reason::BAD_USER_NAME_OR_PASSWORD, "the login failed"),
    })?;
    let max_size = server.config.max_packet_size.get().min(handshake.clients().settings().max_message_size);
    let frame_max = max_size.min(MAX_PACKET_SIZE as u64) as u32;
    wire.packets.max_packet_size = frame_max as usize;
    let tuning = Tuning { heartbeat: connect.keep_alive, frame_max, ..Tuning::default() };
    let properties = FieldTable::from([("client_id", Value::LongStr(connect.client_id.clone().into()))]);
    let mut connection = handshake.open(login, Open { vhost, properties, tuning, visitor: None }).await?;
    connection.context.set_client_id(&connect.client_id);
    Ok(Some((connection, connect, is_assigned)))
}

async fn read_connect(driver: &mut Driver, wire: &mut Wire) -> Result<Option<Box<Connect>>, Fault> {
    loop {
        let packet = wire.packets.next_packet();
        wire.out.version = wire.packets.version().unwrap_or(wire.out.version);
        match packet {
            Ok(Some(Packet::Connect(connect))) => {
                let accepted = connect.properties.maximum_packet_size().map_or(MAX_PACKET_SIZE, |size| size as usize);
                wire.out.max_packet_size = accepted.min(MAX_PACKET_SIZE);
                return Ok(Some(connect));
            }
            Ok(Some(_)) => return Err(Fault::protocol("the first packet must be CONNECT")),
            Ok(None) => {}
            Err(error) if matches!(error.problem, Problem::UnsupportedVersion(_)) => {
                return Err(Fault::new(Reason::UNSUPPORTED_PROTOCOL_VERSION, error));
            }
            Err(error) => return Err(error.into()),
        }
        if driver.exchange(wire).await.is_err() {
            return Ok(None);
        }
    }
}

/// The virtual host, the mechanism and the credentials.
fn credentials<'a>(
    server: &'a MqttServer,
    handshake: &Handshake,
    connect: &'a Connect,
) -> Result<(&'a str, &'static str, Credentials), Fault> {
    let config = &server.config;
    let name = connect.user.as_deref().unwrap_or_default();
    // A colon is part of the user name unless a virtual host precedes it.
    let is_vhost = |(vhost, _): &(&str, &str)| handshake.clients().broker().catalog().vhost(vhost).is_ok();
    let (vhost, user) = name.rsplit_once(':').filter(is_vhost).unwrap_or((&config.default_vhost, name));
    let password = connect.password.as_deref().unwrap_or_default();
    if !user.is_empty() || !password.is_empty() {
        let proof = Proof::Password(Bytes::copy_from_slice(password));
        return Ok((vhost, "PLAIN", Credentials { user: user.to_owned(), proof }));
    }
    match handshake.peer().and_then(|peer| peer.certificate_user.clone()).filter(|_| config.certificate_login) {
        Some(user) => Ok((vhost, "EXTERNAL", Credentials { user, proof: Proof::Certificate })),
        None if config.allow_anonymous => Ok((vhost, "ANONYMOUS", server.anonymous.clone())),
        None => Err(Fault::new(Reason::BAD_USER_NAME_OR_PASSWORD, "anonymous logins are not allowed")),
    }
}

/// Claims the client ID, and adds `CONNACK` to the output.
async fn accept(server: &MqttServer, wire: &mut Wire, logged_in: LoggedIn) -> Result<Opened, Fault> {
    let (mut connection, connect, is_assigned) = logged_in;
    let requested = match connect.version {
        Version::V5 => connect.properties.session_expiry().unwrap_or(0),
        _ if connect.clean_start => 0,
        _ => u32::MAX,
    };
    let expiry = requested.min(server.config.session_expiry_limit());
    let (claim, subscriptions) = match claim(server, &mut connection, &connect, expiry).await {
        Ok(claimed) => claimed,
        Err(fault) => {
            warn!(client_id = connect.client_id, %fault, "cannot open the session");
            drop(connection.close(Vec::new(), Vec::new()));
            return Err(fault);
        }
    };
    let properties = [
        Some(Property::ReceiveMaximum(server.config.receive_maximum)),
        Some(Property::MaximumPacketSize(wire.packets.max_packet_size as u32)),
        Some(Property::TopicAliasMaximum(server.config.topic_alias_maximum)),
        (expiry != requested).then_some(Property::SessionExpiry(expiry)),
        is_assigned.then_some(Property::AssignedClientId(&connect.client_id)),
    ];
    let properties: Properties = properties.into_iter().flatten().collect();
    wire.out.send(&Packet::ConnAck(ConnAck {
        session_present: claim.session_present(),
        reason: Reason::SUCCESS,
        properties,
    }));
    if wire.out.buffer.is_empty() {
        drop(connection.close(Vec::new(), Vec::new()));
        claim.end(Ending { publishes_will: false, session_expiry: None }).await;
        return Err(Fault::new(Reason::PACKET_TOO_LARGE, "CONNACK exceeds the client's Maximum Packet Size"));
    }
    Ok(Opened { connection, connect, claim, is_persistent: expiry > 0, subscriptions })
}

async fn claim(
    server: &MqttServer,
    connection: &mut Connection,
    connect: &Connect,
    session_expiry: u32,
) -> Result<(Claim, Option<Resumed>), Fault> {
    let exchange = server.config.exchange.clone();
    let queue = queues::session_queue(&connect.client_id);
    let mut bindings =
        Bindings { topology: connection.context.topology(false), exchange, queue, has_foreign_keys: false };
    if let Some(will) = &connect.will {
        bindings.topology.check(|operations| operations.check_publication(&bindings.exchange, &will.topic)).await?;
    }
    let client_id = connect.client_id.clone();
    let clean_start = connect.clean_start;
    let request = warren_mqtt_state::Connect { client_id, clean_start, session_expiry, will: will(connect) };
    let claim = server.state.connect(connection.context.access(), request).await?;
    if !claim.session_present() {
        return Ok((claim, None));
    }
    match permitted_subscriptions(&mut bindings, connection).await {
        Ok(subscriptions) => Ok((claim, subscriptions)),
        Err(fault) => {
            claim.end(Ending { publishes_will: false, session_expiry: None }).await;
            Err(fault)
        }
    }
}

/// Loads a session's subscriptions, and removes those that its user may no longer make.
async fn permitted_subscriptions(
    bindings: &mut Bindings,
    connection: &mut Connection,
) -> Result<Option<Resumed>, Fault> {
    let Some(stored) = bindings.load().await? else { return Ok(None) };
    let count = stored.len();
    let mut permitted = Vec::new();
    for (filter, options) in stored {
        let Err(error) = bindings.authorize(&filter, options.path).await else {
            permitted.push((filter, options));
            continue;
        };
        if let Some(failure) = connection.context.access().decisions().and_then(|decisions| decisions.failure()) {
            return Err(Fault::unavailable(failure));
        }
        if connection.context.may_log() {
            warn!(filter, %error, "removing a subscription of a resumed session");
        }
        bindings.unbind(&filter, None).await?;
    }
    Ok(Some(Resumed { has_revoked: permitted.len() < count, permitted, has_foreign_keys: bindings.has_foreign_keys }))
}

fn will(connect: &Connect) -> Option<warren_mqtt_state::Will> {
    let will = connect.will.as_ref()?;
    let publication = Publication {
        topic: &will.topic,
        qos: will.qos as u8,
        retain: will.retain,
        publisher: publisher_id(&connect.client_id),
        expiry: will.properties.message_expiry().map(|seconds| Expiry { seconds, since: now_millis() }),
        properties: &will.properties.forwarded(),
        payload: &will.payload,
    };
    Some(warren_mqtt_state::Will {
        publication: publication.encode(),
        delay: will.properties.will_delay().unwrap_or(0),
    })
}
