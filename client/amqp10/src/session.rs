//! A connection with one session: the login, heartbeats and the session's windows.

use std::hash::{BuildHasher, RandomState};
use std::task::{Context, Poll};
use std::time::Duration;

use warren_amqp_client::{ClientError, ConnectOptions, Connection, Mechanism, Socket, Turn, socket};
use warren_amqp10::messaging::{Source, Target};
use warren_amqp10::transport::{Attach, Begin, Close, End, Flow, Open, Role, sender_settle_mode};
use warren_amqp10::{AMQP_HEADER, Body, Fields, FrameReader, FrameWriter, SASL_HEADER, Symbols, sasl};

use crate::Failure;
use crate::uri::VHOST;

/// The number of the only session, and the handle of its only link.
pub(crate) const CHANNEL: u16 = 0;
pub(crate) const HANDLE: u32 = 0;
/// The maximum size of a frame in either direction, in bytes.
const MAX_FRAME_SIZE: u32 = 128 << 10;
/// The client's session windows, in frames. Link credit and TCP provide the backpressure instead.
const WINDOW: u32 = u32::MAX / 2;

/// An open connection with one session.
#[derive(Debug)]
pub struct Session {
    socket: Socket,
    reader: FrameReader,
    pub(crate) out: FrameWriter,
    /// Unique, because brokers allow each pair of a container and a link name only once.
    container: String,
    timeout: Duration,
    /// The interval at which the broker must send frames; zero for none.
    heartbeat: Duration,
    /// The broker's idle timeout.
    idle_timeout: Option<Duration>,
    next_incoming_id: u32,
    next_outgoing_id: u32,
    /// The number of transfer frames that the broker accepts.
    remote_window: u32,
}

impl Session {
    /// Logs in with the credentials of the socket's URI, and begins the session.
    ///
    /// # Errors
    /// See [`ClientError`] and [`Failure`].
    pub async fn open(socket: Socket, options: &ConnectOptions) -> Result<Self, ClientError> {
        let mut session = Self {
            heartbeat: Duration::from_secs(socket.uri().heartbeat.unwrap_or(options.heartbeat).into()),
            socket,
            reader: FrameReader::new(MAX_FRAME_SIZE),
            out: FrameWriter::default(),
            container: format!("warren-{:016x}", RandomState::new().hash_one(())),
            timeout: options.timeout,
            idle_timeout: None,
            next_incoming_id: 0,
            next_outgoing_id: 0,
            remote_window: 0,
        };
        session.log_in().await?;
        session.begin(options).await?;
        Ok(session)
    }

    async fn exchange_headers(&mut self, header: [u8; 8]) -> Result<(), ClientError> {
        self.out.protocol_header(header);
        let answer = socket::reply(self, self.timeout, |session| Ok(session.reader.protocol_header())).await?;
        if answer == header { Ok(()) } else { Err(self.failed(Failure::Protocol(answer))) }
    }

    async fn log_in(&mut self) -> Result<(), ClientError> {
        self.exchange_headers(SASL_HEADER).await?;
        let Body::SaslMechanisms(offer) = self.reply().await? else { return Err(self.unexpected("SASL greeting")) };
        let uri = self.socket.uri();
        let (wanted, response) = if uri.mechanisms.first() == Some(&Mechanism::External) {
            ("EXTERNAL", String::new())
        } else if uri.username.is_empty() && !uri.is_local() {
            ("ANONYMOUS", String::new())
        } else {
            ("PLAIN", format!("\0{}\0{}", uri.username, uri.password))
        };
        if !offer.mechanisms.contains(wanted) && !uri.is_local() {
            return Err(self.failed(Failure::Mechanism { wanted, offered: offer.mechanisms.0.join(" ") }));
        }
        self.out.sasl(&sasl::Init {
            mechanism: wanted.into(),
            initial_response: Some(response.into()),
            hostname: None,
        });
        match self.reply().await? {
            Body::SaslOutcome(outcome) if outcome.code == sasl::OK => Ok(()),
            Body::SaslOutcome(outcome) => Err(self.failed(Failure::Login(outcome.code))),
            _ => Err(self.unexpected("reply to the login")),
        }
    }

    async fn begin(&mut self, options: &ConnectOptions) -> Result<(), ClientError> {
        self.exchange_headers(AMQP_HEADER).await?;
        let uri = self.socket.uri();
        let is_default = uri.vhost == "/" && !uri.is_local();
        let mut properties =
            Fields::default().with("product", options.product).with("version", env!("CARGO_PKG_VERSION"));
        if let Some(name) = &options.name {
            properties = properties.with("connection_name", name);
        }
        let open = Open {
            container_id: self.container.clone(),
            hostname: Some(if is_default { uri.host().to_owned() } else { format!("{VHOST}{}", uri.vhost) }),
            max_frame_size: Some(MAX_FRAME_SIZE),
            idle_time_out: Some(self.heartbeat.as_millis() as u32).filter(|millis| *millis > 0),
            properties,
            ..Open::default()
        };
        self.out.frame(0, &open);
        let Body::Open(open) = self.reply().await? else { return Err(self.unexpected("reply to open")) };
        self.out.set_max_frame_size(open.max_frame_size.map_or(MAX_FRAME_SIZE, |size| size.min(MAX_FRAME_SIZE)));
        self.idle_timeout = open.idle_time_out.filter(|millis| *millis > 0).map(|it| Duration::from_millis(it.into()));

        self.out.frame(CHANNEL, &Begin { incoming_window: WINDOW, outgoing_window: WINDOW, ..Begin::default() });
        let Body::Begin(begin) = self.reply().await? else { return Err(self.unexpected("reply to begin")) };
        self.next_incoming_id = begin.next_outgoing_id;
        self.remote_window = begin.incoming_window;
        Ok(())
    }

    /// Attaches the link, and returns the broker's end of it.
    pub(crate) async fn attach(
        &mut self,
        role: Role,
        address: &str,
        settled: bool,
        filter: Fields,
    ) -> Result<Attach, ClientError> {
        // Without this capability, Artemis creates a missing address as a topic, which drops the messages.
        let is_queue = !address.starts_with('/') && !address.starts_with("topic://");
        let address = Some(address.to_owned());
        let capabilities = Symbols::from_iter(is_queue.then_some("queue"));
        let (source, target) = match role {
            Role::Sender => (Source::default(), Target { address, capabilities, ..Target::default() }),
            Role::Receiver => (Source { address, capabilities, filter, ..Source::default() }, Target::default()),
        };
        let attach = Attach {
            name: self.container.clone(),
            handle: HANDLE,
            role,
            snd_settle_mode: Some(if settled { sender_settle_mode::SETTLED } else { sender_settle_mode::UNSETTLED }),
            source: Some(source),
            target: Some(target.into()),
            initial_delivery_count: (role == Role::Sender).then_some(0),
            ..Attach::default()
        };
        self.out.frame(CHANNEL, &attach);
        loop {
            match (self.reply().await?, role) {
                (Body::Attach(attach), Role::Sender) if attach.target.is_some() => return Ok(*attach),
                (Body::Attach(attach), Role::Receiver) if attach.source.is_some() => return Ok(*attach),
                // A refusal has no terminus, and its reason follows in a detach.
                (Body::Attach(_) | Body::Flow(_), _) => {}
                _ => return Err(self.unexpected("reply to attach")),
            }
        }
    }

    pub(crate) async fn reply(&mut self) -> Result<Body, ClientError> {
        socket::reply(self, self.timeout, Self::next_frame).await
    }

    /// The next frame that was read, other than a heartbeat. The end of the link, session or connection is an error.
    #[inline]
    pub(crate) fn next_frame(&mut self) -> Result<Option<Body>, ClientError> {
        while let Some(frame) = self.reader.next_frame().map_err(|error| self.failed(error.into()))? {
            match frame.body {
                Body::Heartbeat => continue,
                Body::Detach(detach) => return Err(self.failed(Failure::Closed(detach.error))),
                Body::End(end) => return Err(self.failed(Failure::Closed(end.error))),
                Body::Close(close) => return Err(self.failed(Failure::Closed(close.error))),
                Body::Transfer(..) => self.next_incoming_id = self.next_incoming_id.wrapping_add(1),
                Body::Flow(ref flow) => {
                    let under_way = self.next_outgoing_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
                    self.remote_window = flow.incoming_window.saturating_sub(under_way);
                }
                _ => {}
            }
            return Ok(Some(frame.body));
        }
        Ok(None)
    }

    /// Reports the link's flow state, together with the session's.
    pub(crate) fn flow(&mut self, delivery_count: u32, credit: u32, echo: bool) {
        self.out.frame(CHANNEL, &Flow { echo, ..self.flow_state(delivery_count, credit) });
    }

    pub(crate) fn flow_state(&self, delivery_count: u32, credit: u32) -> Flow {
        Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: WINDOW,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: WINDOW,
            handle: Some(HANDLE),
            delivery_count: Some(delivery_count),
            link_credit: Some(credit),
            ..Flow::default()
        }
    }

    pub(crate) fn has_window(&self) -> bool {
        self.remote_window > 0
    }

    /// Counts a transfer frame that the window has room for.
    pub(crate) fn on_transfer_sent(&mut self) {
        self.remote_window -= 1;
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
    }

    /// Ends the session first, because a broker may discard a session's pending work when its connection closes.
    pub(crate) async fn close(mut self) -> Result<(), ClientError> {
        self.out.frame(CHANNEL, &End::default());
        self.skip_until(|body| matches!(body, Body::End(_) | Body::Close(_))).await?;
        self.out.frame(0, &Close::default());
        self.skip_until(|body| matches!(body, Body::Close(_))).await
    }

    async fn skip_until(&mut self, is_last: fn(&Body) -> bool) -> Result<(), ClientError> {
        socket::reply(self, self.timeout, |session| {
            while let Some(frame) = session.reader.next_frame().map_err(|error| session.failed(error.into()))? {
                if is_last(&frame.body) {
                    return Ok(Some(()));
                }
            }
            Ok(None)
        })
        .await
    }

    pub(crate) fn failed(&self, failure: Failure) -> ClientError {
        self.socket.failed(failure)
    }

    pub(crate) fn unexpected(&self, what: &'static str) -> ClientError {
        self.failed(Failure::Unexpected(what))
    }
}

impl Connection for Session {
    fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn shrink(&mut self) {
        let buffer = self.reader.buffer();
        *buffer = buffer[..].into();
    }

    fn unsent(&self) -> usize {
        self.out.len()
    }

    fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.socket.poll_turn(turn, cx, &mut self.out, (&mut self.reader, FrameReader::buffer))
    }

    fn keep_alive(&mut self) -> Result<(), ClientError> {
        if self.out.is_empty() && self.idle_timeout.is_some_and(|timeout| self.socket.idle() >= timeout / 3) {
            self.out.heartbeat();
        }
        self.socket.check_heartbeat(self.heartbeat)
    }
}
