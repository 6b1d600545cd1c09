//! An AMQP 0-9-1 client on the broker's own codec, used by links, the load generator, migration and the
//! application library.
//!
//! A [`Client`] is one connection with one channel. It offers synchronous calls, and [`Client::turn`] for
//! loops in which reading and writing never block each other. Callers take received methods and messages with
//! [`Client::next_event`] and append outgoing frames to [`Client::out`], so that IO is done per batch.
//! Clients of other protocols build on the same [`socket`].

mod content;
pub mod socket;
mod transport;

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use warren_amqp::{
    Arguments, FieldTable, Frame, FrameError, FrameReader, Method, OutBuffer, PROTOCOL_HEADER, Payload, ShortStr,
    Value, channel, connection,
};

use content::Reassembler;
pub use content::{Content, Event};
pub use socket::{Connection, Socket, Turn};
pub use transport::Transport;
pub use warren_amqp::uri::{self, Mechanism, ServerName, TlsOptions, Uri, UriError};

/// The one channel of each client.
pub const CHANNEL: u16 = 1;

/// The maximum frame size that the client offers.
const FRAME_MAX: u32 = 128 * 1024;
/// The usual value of [`ConnectOptions::timeout`].
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A network error, or a failure of a protocol other than AMQP 0-9-1.
    #[error("{uri}: {error}")]
    Io {
        /// The broker.
        uri: Box<Uri>,
        /// The system's error.
        error: io::Error,
    },
    /// The broker closed the connection or the channel.
    #[error("{uri}: closed by the broker: {code} {text}")]
    Closed {
        /// The broker.
        uri: Box<Uri>,
        /// Reply code.
        code: u16,
        /// Reply text.
        text: ShortStr,
    },
    /// The broker sent an invalid frame.
    #[error("{uri}: {error}")]
    Frame {
        /// The broker.
        uri: Box<Uri>,
        /// The decoding error.
        error: FrameError,
    },
    /// The broker sent a method that does not match the request.
    #[error("{uri}: unexpected {method}")]
    Unexpected {
        /// The broker.
        uri: Box<Uri>,
        /// A description of the method.
        method: &'static str,
    },
    /// The broker offers no authentication mechanism that the URI allows.
    #[error("{uri}: the broker does not offer the authentication mechanism {wanted}, only: {offered}")]
    NoMechanism {
        /// The broker.
        uri: Box<Uri>,
        /// The mechanisms that the URI allows.
        wanted: &'static str,
        /// The mechanisms that the broker offers.
        offered: String,
    },
    /// A reply or heartbeat did not arrive in time.
    #[error("{uri}: no {what} for {} s", silence.as_secs())]
    Late {
        /// The broker.
        uri: Box<Uri>,
        /// The expected event.
        what: &'static str,
        /// The time waited.
        silence: Duration,
    },
}

/// Client properties and timeouts of a connection.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The client property `product`.
    pub product: &'static str,
    /// The client property `connection_name`, which the broker's connection list shows.
    pub name: Option<String>,
    /// The heartbeat interval in seconds, unless the URI sets one; 0 disables heartbeats. With heartbeats,
    /// [`Client::keep_alive`] must be called regularly.
    pub heartbeat: u16,
    /// The timeout for connecting, and for the reply to each call.
    pub timeout: Duration,
}

/// A connection with one channel.
#[derive(Debug)]
pub struct Client {
    socket: Socket,
    reader: FrameReader,
    reassembler: Reassembler,
    frame_max: u32,
    /// Zero disables heartbeats.
    heartbeat: Duration,
    timeout: Duration,
    server: FieldTable,
    /// The frames that the next turn writes.
    pub out: OutBuffer,
}

impl Client {
    /// Connects over the network, logs in and opens the channel.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn connect(uri: &Uri, options: &ConnectOptions) -> Result<Self, ClientError> {
        Self::open(Socket::connect(uri, options.timeout).await?, options).await
    }

    /// Logs in over an established transport, and opens the channel.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn over(transport: Transport, uri: &Uri, options: &ConnectOptions) -> Result<Self, ClientError> {
        Self::open(Socket::new(transport, uri), options).await
    }

    /// Logs in over a connected socket, and opens the channel.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn open(socket: Socket, options: &ConnectOptions) -> Result<Self, ClientError> {
        let mut client = Self {
            socket,
            reader: FrameReader::new(FRAME_MAX),
            reassembler: Reassembler::default(),
            frame_max: FRAME_MAX,
            heartbeat: Duration::ZERO,
            timeout: options.timeout,
            server: FieldTable::default(),
            out: OutBuffer::new(),
        };
        client.handshake(options).await?;
        Ok(client)
    }

    async fn handshake(&mut self, options: &ConnectOptions) -> Result<(), ClientError> {
        self.out.raw(&PROTOCOL_HEADER);
        let Method::ConnectionStart(start) = self.answer(0).await? else {
            return Err(self.unexpected("reply to the protocol header"));
        };
        self.server = start.server_properties.detached();
        let mechanism = self.mechanism(&start.mechanisms)?;
        let capabilities = FieldTable::from([
            ("publisher_confirms", true.into()),
            ("basic.nack", true.into()),
            ("consumer_cancel_notify", true.into()),
            ("connection.blocked", true.into()),
            ("authentication_failure_close", true.into()),
        ]);
        let mut properties: Vec<(ShortStr, Value)> = vec![
            (ShortStr::truncated("product"), options.product.into()),
            (ShortStr::truncated("version"), env!("CARGO_PKG_VERSION").into()),
            (ShortStr::truncated("capabilities"), capabilities.into()),
        ];
        properties.extend(options.name.clone().map(|name| (ShortStr::truncated("connection_name"), Value::text(name))));
        let start_ok = connection::StartOk {
            client_properties: properties.into_iter().collect(),
            mechanism: ShortStr::truncated(mechanism.name()),
            response: self.sasl_response(mechanism),
            ..Default::default()
        };
        self.out.arguments(0, &start_ok);
        let Method::ConnectionTune(tune) = self.answer(0).await? else {
            return Err(self.unexpected("reply to the login"));
        };
        if tune.frame_max != 0 {
            self.frame_max = tune.frame_max.min(FRAME_MAX);
        }
        let heartbeat = self.uri().heartbeat.unwrap_or(options.heartbeat);
        self.heartbeat = Duration::from_secs(heartbeat.into());
        let tune_ok = connection::TuneOk { channel_max: tune.channel_max, frame_max: self.frame_max, heartbeat };
        self.out.arguments(0, &tune_ok);
        let virtual_host = ShortStr::truncated(&self.uri().vhost);
        let open = connection::Open { virtual_host, ..Default::default() };
        let Method::ConnectionOpenOk(_) = self.call(0, &open).await? else {
            return Err(self.unexpected("reply to connection.open"));
        };
        let Method::ChannelOpenOk(_) = self.call(CHANNEL, &channel::Open::default()).await? else {
            return Err(self.unexpected("reply to channel.open"));
        };
        Ok(())
    }

    /// Selects the first of the URI's mechanisms that the broker offers.
    fn mechanism(&self, offered: &Bytes) -> Result<Mechanism, ClientError> {
        let Some(first) = self.uri().mechanisms.first() else { return Ok(Mechanism::Plain) };
        let is_offered =
            |wanted: &Mechanism| offered.split(|byte| *byte == b' ').any(|one| one == wanted.name().as_bytes());
        let found = self.uri().mechanisms.iter().copied().find(is_offered);
        found.ok_or_else(|| ClientError::NoMechanism {
            uri: self.uri().clone().into(),
            wanted: first.name(),
            offered: String::from_utf8_lossy(offered).into_owned(),
        })
    }

    fn sasl_response(&self, mechanism: Mechanism) -> Bytes {
        let user = &self.uri().username;
        let password = &self.uri().password;
        match mechanism {
            Mechanism::Plain => Bytes::from([&[0], user.as_bytes(), &[0], password.as_bytes()].concat()),
            Mechanism::AmqPlain => {
                let table = [("LOGIN", Value::text(user.clone())), ("PASSWORD", Value::text(password.clone()))];
                Bytes::copy_from_slice(FieldTable::from(table).as_bytes())
            }
            Mechanism::External => Bytes::new(),
        }
    }

    /// Sends a method and waits for the next one on its channel.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call(&mut self, channel: u16, method: &impl Arguments) -> Result<Method, ClientError> {
        self.out.arguments(channel, method);
        self.answer(channel).await
    }

    /// Waits for the next method on a channel, such as the answer to a request that was added to [`Client::out`].
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn answer(&mut self, channel: u16) -> Result<Method, ClientError> {
        socket::reply(self, self.timeout, |client| {
            while let Some(frame) = client.next_frame()? {
                match frame.payload {
                    Payload::Method(method) if frame.channel == channel => return Ok(Some(method)),
                    _ => {}
                }
            }
            Ok(None)
        })
        .await
    }

    /// The broker's server properties: `cluster_name`, `product`, …
    #[must_use]
    pub const fn server_properties(&self) -> &FieldTable {
        &self.server
    }

    /// The URI of this connection.
    #[must_use]
    pub const fn uri(&self) -> &Uri {
        self.socket.uri()
    }

    /// Sends a heartbeat if one is due. Call it at least twice per heartbeat interval.
    ///
    /// # Errors
    /// Nothing was received for two intervals.
    pub fn keep_alive(&mut self) -> Result<(), ClientError> {
        self.socket.check_heartbeat(self.heartbeat)?;
        if !self.heartbeat.is_zero() && self.socket.idle() >= self.heartbeat / 2 && self.out.is_empty() {
            self.out.heartbeat();
        }
        Ok(())
    }

    /// An alias of [`Socket::reset_heartbeat_timeout`].
    #[deprecated(note = "use `socket().reset_heartbeat_timeout()`")]
    pub fn pass_over_silence(&mut self) {
        self.socket.reset_heartbeat_timeout();
    }

    /// Accepts frames of up to this many bytes. Brokers exceed the negotiated size, because they cannot split a header.
    pub fn accept_frames_up_to(&mut self, bytes: u32) {
        self.reader.set_frame_max(bytes);
    }

    /// Makes [`Client::next_event`] fail if a body has more than this many bytes.
    pub fn set_max_body_size(&mut self, bytes: u64) {
        self.reassembler.max_body_size = Some(bytes);
    }

    /// Makes [`Client::next_event`] return each message with its first body frame, and discard the others uncopied.
    pub fn truncate_bodies(&mut self) {
        self.reassembler.truncates = true;
    }

    /// Whether the last message was truncated, and the rest of its body has not arrived yet.
    #[must_use]
    pub const fn is_discarding_body(&self) -> bool {
        self.reassembler.is_discarding()
    }

    /// The negotiated maximum frame size.
    #[must_use]
    pub fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// Waits until data was read, a blocked write made progress, or `wake` completes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn turn(&mut self, wake: impl Future<Output = ()>) -> Result<(), ClientError> {
        socket::turn(self, wake).await
    }

    /// Writes as much as the socket accepts without blocking. Such a write does not end a turn, so a caller
    /// with more to send than it keeps in [`Client::out`] calls this between turns.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn write_some(&mut self) -> Result<(), ClientError> {
        socket::write_some(self).await
    }

    /// Polls a turn, for callers that drive two clients in one task.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        self.socket.poll_turn(turn, cx, &mut self.out, (&mut self.reader, FrameReader::buffer))
    }

    /// The next received method or message, if one is complete.
    ///
    /// # Errors
    /// As for [`Client::next_frame`], or a message is malformed or too large.
    #[inline]
    pub fn next_event(&mut self) -> Result<Option<Event>, ClientError> {
        while let Some(frame) = self.next_frame()? {
            match self.reassembler.add(frame) {
                Ok(None) => {}
                Ok(event) => return Ok(event),
                Err(error) => return Err(self.socket.failed(error)),
            }
        }
        Ok(None)
    }

    /// The next received frame, if one is complete. It bypasses reassembly, so it suits callers that ignore messages.
    ///
    /// # Errors
    /// The data is not a valid frame, or the broker closed the connection or the channel.
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, ClientError> {
        let frame =
            self.reader.next_frame().map_err(|error| ClientError::Frame { uri: self.uri().clone().into(), error })?;
        let (code, text) = match &frame {
            Some(Frame { payload: Payload::Method(Method::ConnectionClose(close)), .. }) => {
                (close.reply_code, &close.reply_text)
            }
            Some(Frame { payload: Payload::Method(Method::ChannelClose(close)), .. }) => {
                (close.reply_code, &close.reply_text)
            }
            _ => return Ok(frame),
        };
        Err(ClientError::Closed { uri: self.uri().clone().into(), code, text: text.clone() })
    }

    /// Flushes all pending frames and closes the connection gracefully.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        let close = connection::Close { reply_code: 200, ..Default::default() };
        self.call(0, &close).await.map(drop)
    }

    /// The body size of the message that has arrived in part, or zero.
    #[must_use]
    pub fn incoming(&self) -> u64 {
        self.reassembler.incoming()
    }

    /// The error for an unexpected reply.
    #[must_use]
    pub fn unexpected(&self, method: &'static str) -> ClientError {
        ClientError::Unexpected { uri: self.uri().clone().into(), method }
    }
}

impl Connection for Client {
    fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn shrink(&mut self) {
        let buffer = self.reader.buffer();
        *buffer = buffer[..].into();
        self.reader.rest();
    }

    fn unsent(&self) -> usize {
        self.out.len()
    }

    fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        Self::poll_turn(self, turn, cx)
    }

    fn keep_alive(&mut self) -> Result<(), ClientError> {
        Self::keep_alive(self)
    }
}
