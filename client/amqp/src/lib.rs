//! An AMQP 0-9-1 client on the broker's own codec, used by links, the load generator, migration and the
//! application library.
//!
//! A [`Client`] is one connection with one channel. It offers synchronous calls, and [`Client::turn`] for
//! loops in which reading and writing never block each other. Callers take received frames with
//! [`Client::next_frame`] and append outgoing ones to [`Client::out`], so that IO is done per batch.

mod transport;

use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time;
use warren_amqp::{
    Arguments, FieldTable, Frame, FrameError, FrameReader, Method, OutBuffer, PROTOCOL_HEADER, Payload, ShortStr,
    Value, channel, connection,
};

pub use transport::Transport;
pub use warren_amqp::uri::{self, Mechanism, ServerName, TlsOptions, Uri, UriError};

/// The one channel of each client.
pub const CHANNEL: u16 = 1;

/// The maximum frame size that the client offers.
const FRAME_MAX: u32 = 128 * 1024;
/// The usual value of [`ConnectOptions::timeout`].
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of reads per turn, so that a fast sender cannot starve writes.
const MAX_READS: usize = 4;

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// A network error.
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

/// One wait for a client's socket.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    only_writes: bool,
    waited: bool,
}

impl Turn {
    /// Creates a wait. With `only_writes`, nothing is read, for callers that apply backpressure.
    #[must_use]
    pub const fn new(only_writes: bool) -> Self {
        Self { only_writes, waited: false }
    }
}

/// A connection with one channel.
#[derive(Debug)]
pub struct Client {
    uri: Uri,
    transport: Transport,
    reader: FrameReader,
    frame_max: u32,
    /// Zero disables heartbeats.
    heartbeat: Duration,
    timeout: Duration,
    last_read: Instant,
    last_write: Instant,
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
        let silence = options.timeout;
        match time::timeout(silence, Transport::connect(uri)).await {
            Ok(Ok(transport)) => Self::over(transport, uri, options).await,
            Ok(Err(error)) => Err(ClientError::Io { uri: uri.clone().into(), error }),
            Err(_) => Err(ClientError::Late { uri: uri.clone().into(), what: "connection", silence }),
        }
    }

    /// Logs in over an established transport, and opens the channel.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn over(transport: Transport, uri: &Uri, options: &ConnectOptions) -> Result<Self, ClientError> {
        let now = Instant::now();
        let mut client = Self {
            uri: uri.clone(),
            transport,
            reader: FrameReader::new(FRAME_MAX),
            frame_max: FRAME_MAX,
            heartbeat: Duration::ZERO,
            timeout: options.timeout,
            last_read: now,
            last_write: now,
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
            response: self.proof(mechanism),
            ..Default::default()
        };
        self.out.arguments(0, &start_ok);
        let Method::ConnectionTune(tune) = self.answer(0).await? else {
            return Err(self.unexpected("reply to the login"));
        };
        if tune.frame_max != 0 {
            self.frame_max = tune.frame_max.min(FRAME_MAX);
        }
        let heartbeat = self.uri.heartbeat.unwrap_or(options.heartbeat);
        self.heartbeat = Duration::from_secs(heartbeat.into());
        let tune_ok = connection::TuneOk { channel_max: tune.channel_max, frame_max: self.frame_max, heartbeat };
        self.out.arguments(0, &tune_ok);
        let virtual_host = ShortStr::truncated(&self.uri.vhost);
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
        let Some(first) = self.uri.mechanisms.first() else { return Ok(Mechanism::Plain) };
        let is_offered =
            |wanted: &Mechanism| offered.split(|octet| *octet == b' ').any(|one| one == wanted.name().as_bytes());
        let found = self.uri.mechanisms.iter().copied().find(is_offered);
        found.ok_or_else(|| ClientError::NoMechanism {
            uri: self.uri.clone().into(),
            wanted: first.name(),
            offered: String::from_utf8_lossy(offered).into_owned(),
        })
    }

    fn proof(&self, mechanism: Mechanism) -> Bytes {
        let (user, password) = (&self.uri.username, &self.uri.password);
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

    async fn answer(&mut self, channel: u16) -> Result<Method, ClientError> {
        let silence = self.timeout;
        let wait = async {
            loop {
                while let Some(frame) = self.next_frame()? {
                    match frame.payload {
                        Payload::Method(method) if frame.channel == channel => return Ok(method),
                        _ => {}
                    }
                }
                self.turn(std::future::pending()).await?;
            }
        };
        match time::timeout(silence, wait).await {
            Ok(method) => method,
            Err(_) => Err(ClientError::Late { uri: self.uri.clone().into(), what: "answer", silence }),
        }
    }

    /// The broker's server properties: `cluster_name`, `product`, …
    #[must_use]
    pub const fn server_properties(&self) -> &FieldTable {
        &self.server
    }

    /// The URI of this connection.
    #[must_use]
    pub const fn uri(&self) -> &Uri {
        &self.uri
    }

    /// Sends a heartbeat if one is due. Call it at least twice per heartbeat interval.
    ///
    /// # Errors
    /// Nothing was received for two intervals.
    pub fn keep_alive(&mut self) -> Result<(), ClientError> {
        if self.heartbeat.is_zero() {
            return Ok(());
        }
        let silence = self.last_read.elapsed();
        if silence > 2 * self.heartbeat {
            return Err(ClientError::Late { uri: self.uri.clone().into(), what: "heartbeat", silence });
        }
        if self.last_write.elapsed() >= self.heartbeat / 2 && self.out.is_empty() {
            self.out.heartbeat();
        }
        Ok(())
    }

    /// Resets the heartbeat timeout. Call it while reading is paused, since silence means nothing then.
    pub fn pass_over_silence(&mut self) {
        self.last_read = Instant::now();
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
        let mut turn = Turn::new(false);
        tokio::select! {
            biased;
            moved = poll_fn(|cx| self.poll_turn(&mut turn, cx)) => moved,
            () = wake => Ok(()),
        }
    }

    /// Writes as much as the socket accepts without blocking. Such a write does not end a turn, so a caller
    /// with more to send than it keeps in [`Client::out`] calls this between turns.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn write_some(&mut self) -> Result<(), ClientError> {
        poll_fn(|cx| match self.poll_turn(&mut Turn::new(true), cx) {
            Poll::Pending => Poll::Ready(Ok(())),
            ready => ready,
        })
        .await
    }

    /// Polls a turn, for callers that drive two clients in one task.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn poll_turn(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        match self.exchange(turn, cx) {
            Ok(true) => Poll::Ready(Ok(())),
            Ok(false) => Poll::Pending,
            Err(error) => Poll::Ready(Err(ClientError::Io { uri: self.uri.clone().into(), error })),
        }
    }

    /// True if there is something new for the caller to do.
    fn exchange(&mut self, turn: &mut Turn, cx: &mut Context<'_>) -> io::Result<bool> {
        let wrote = self.write_now(cx)?;
        let read = !turn.only_writes && self.read_now(cx)?;
        // Only a write that had been blocked ends the turn, because it frees space that the caller waits for.
        let room = wrote && turn.waited;
        turn.waited = true;
        Ok(room || read)
    }

    /// True if anything was written.
    fn write_now(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut any = false;
        while !self.out.is_empty() {
            let mut slices = [IoSlice::new(&[]); 64];
            let count = self.out.chunks_vectored(&mut slices);
            let write = pin!(self.transport.write_vectored(slices.get(..count).unwrap_or_default()));
            match write.poll(cx) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(written)) => self.out.advance(written),
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
            any = true;
        }
        if any {
            self.last_write = Instant::now();
        }
        // TLS buffers records until it is flushed.
        if let Poll::Ready(Err(error)) = pin!(self.transport.flush()).poll(cx) {
            return Err(error);
        }
        Ok(any)
    }

    /// True if anything was read.
    fn read_now(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut any = false;
        for _ in 0..MAX_READS {
            let read = pin!(self.transport.read_buf(self.reader.buffer()));
            match read.poll(cx) {
                // Data received before the end of the stream is handled first: it may contain the reply.
                Poll::Ready(Ok(0)) if any => break,
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Poll::Ready(Ok(_)) => any = true,
                Poll::Ready(Err(_)) if any => break,
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
        }
        if any {
            self.last_read = Instant::now();
        }
        Ok(any)
    }

    /// The next received frame, if one is complete.
    ///
    /// # Errors
    /// The data is not a valid frame, or the broker closed the connection or the channel.
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Frame>, ClientError> {
        let frame =
            self.reader.next_frame().map_err(|error| ClientError::Frame { uri: self.uri.clone().into(), error })?;
        let (code, text) = match &frame {
            Some(Frame { payload: Payload::Method(Method::ConnectionClose(close)), .. }) => {
                (close.reply_code, &close.reply_text)
            }
            Some(Frame { payload: Payload::Method(Method::ChannelClose(close)), .. }) => {
                (close.reply_code, &close.reply_text)
            }
            _ => return Ok(frame),
        };
        Err(ClientError::Closed { uri: self.uri.clone().into(), code, text: text.clone() })
    }

    /// Flushes all pending frames and closes the connection gracefully.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        let close = connection::Close { reply_code: 200, ..Default::default() };
        self.call(0, &close).await.map(drop)
    }

    /// The error for an unexpected reply.
    #[must_use]
    pub fn unexpected(&self, method: &'static str) -> ClientError {
        ClientError::Unexpected { uri: self.uri.clone().into(), method }
    }
}
