//! A link's stream in plain frames: [`PREFACE`] in both directions, then the messages of `link.proto`,
//! each with a 32-bit length before it and its attachments after it. Empty messages are keep-alives. Each end is one
//! task, where gRPC has three.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split};
use tokio::task::yield_now;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use tokio_stream::StreamExt;
use tonic::Status;
use warren_peer::link::{LinkAnswer, Turn};
use warren_peer::turns::Encoder;
use warren_trust::Stream;

use super::incoming::Incoming;
use super::outgoing::{DialError, Outbound, Outgoing, Turns, hello};
use super::parts::{Joiner, Next, Splitter};
use super::{Inner, LinkConfig, MESSAGE_BYTES};

/// As long as the preface of HTTP/2, and with another first octet.
pub(super) const PREFACE: &[u8; 24] = b"WARREN LINK IN FRAMES\r\n\n";

/// The longest hello or answer, in bytes.
const SHORT: usize = 4 << 10;
/// A buffer for writing is kept unless it has grown beyond this many bytes.
const KEPT: usize = 2 << 20;

/// Whether the other end is heard.
#[derive(Default)]
struct Pulse {
    /// Nothing has come since the last look.
    is_silent: AtomicBool,
    /// Silence counts only while somebody reads.
    is_listening: AtomicBool,
}

impl Pulse {
    /// Ends when the other end has been silent for too long. Looks are counted and not time, so that a
    /// process that was suspended does not blame its peer.
    async fn stopped(&self, config: &LinkConfig) -> io::Error {
        let (mut looks, mut silent) = (beats(config), 0);
        while config.keep_alive * silent < config.keep_alive_timeout {
            looks.tick().await;
            silent = if self.is_silent.swap(true, Relaxed) && self.is_listening.load(Relaxed) { silent + 1 } else { 0 };
        }
        io::Error::new(io::ErrorKind::TimedOut, format!("silent for {:?}", config.keep_alive_timeout))
    }
}

fn beats(config: &LinkConfig) -> Interval {
    let mut beats = interval_at(Instant::now() + config.keep_alive, config.keep_alive);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    beats
}

struct Reader<'a> {
    from: BufReader<ReadHalf<Stream>>,
    pulse: &'a Pulse,
}

impl Reader<'_> {
    async fn has_preface(&mut self) -> bool {
        let mut said = [0; PREFACE.len()];
        self.from.read_exact(&mut said).await.is_ok() && said == *PREFACE
    }

    /// The next message. Each has an allocation of its own, so that what is kept of one keeps no other.
    async fn next<M: Message + Default>(&mut self, longest: usize) -> io::Result<M> {
        self.pulse.is_listening.store(true, Relaxed);
        let length = self.from.read_u32().await? as usize;
        Ok(M::decode(self.bytes(length, longest).await?)?)
    }

    /// The next turn, with its attachments.
    async fn turn(&mut self) -> io::Result<(Turn, Vec<Bytes>)> {
        let turn: Turn = self.next(MESSAGE_BYTES).await?;
        let (mut attachments, mut room) = (Vec::new(), MESSAGE_BYTES);
        for attachment in &turn.attachments {
            let bytes = self.bytes(usize::try_from(attachment.length).unwrap_or(usize::MAX), room).await?;
            room -= bytes.len();
            attachments.push(bytes);
        }
        Ok((turn, attachments))
    }

    async fn bytes(&mut self, length: usize, longest: usize) -> io::Result<Bytes> {
        self.pulse.is_listening.store(true, Relaxed);
        if length > longest {
            return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit of {longest}")));
        }
        let mut frame = BytesMut::with_capacity(length).limit(length);
        self.pulse.is_silent.store(false, Relaxed);
        while frame.has_remaining_mut() {
            if self.from.read_buf(&mut frame).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.pulse.is_silent.store(false, Relaxed);
        }
        self.pulse.is_listening.store(false, Relaxed);
        Ok(frame.into_inner().freeze())
    }
}

struct Writer {
    to: WriteHalf<Stream>,
    buffer: Vec<u8>,
}

impl Writer {
    async fn send(&mut self, message: impl Message) -> io::Result<()> {
        self.send_with(message, &[]).await
    }

    async fn send_with(&mut self, message: impl Message, attachments: &[Bytes]) -> io::Result<()> {
        let length = message.encoded_len();
        self.buffer.reserve(4 + length);
        self.buffer.put_u32(u32::try_from(length).map_err(io::Error::other)?);
        message.encode(&mut self.buffer)?;
        drop(message);
        if attachments.is_empty() {
            self.to.write_all(&self.buffer).await?;
        } else {
            let all = [&self.buffer[..]].into_iter().chain(attachments.iter().map(|bytes| &bytes[..]));
            let mut slices: Vec<IoSlice<'_>> = all.map(IoSlice::new).collect();
            let mut rest = &mut slices[..];
            while !rest.is_empty() {
                match self.to.write_vectored(rest).await? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => IoSlice::advance_slices(&mut rest, written),
                }
            }
        }
        self.buffer.clear();
        self.buffer.shrink_to(KEPT);
        self.to.flush().await
    }
}

/// Both ends of a connection. The preface goes out with the first message.
fn ends(stream: Stream, pulse: &Pulse) -> (Reader<'_>, Writer) {
    let (from, to) = split(stream);
    (Reader { from: BufReader::new(from), pulse }, Writer { to, buffer: PREFACE.to_vec() })
}

/// Runs this node's stream to a peer until it ends.
pub(super) async fn speak(outgoing: &mut Outgoing<'_>) -> Result<Infallible, DialError> {
    let (config, pulse) = (&outgoing.links.config, Pulse::default());
    let silent = |_| DialError::Silent(config.handshake);
    let address = outgoing.address.to_string();
    let stream = timeout(config.handshake, warren_trust::dial(&address, &config.trust)).await.map_err(silent)??;
    let (mut reader, mut writer) = ends(stream, &pulse);
    let welcome = async {
        writer.send(hello(config, outgoing.node)).await?;
        if reader.has_preface().await { answer(&mut reader).await } else { Err(DialError::NoFrames) }
    };
    let welcome = timeout(config.handshake, welcome).await.map_err(silent)??;
    let (waiting, turns) = outgoing.queue();
    let says = send_turns(writer, turns, config, welcome.accepts_attachments);
    let hears = async {
        loop {
            answer(&mut reader).await?;
        }
    };
    let carried = async {
        tokio::select! {
            ended = says => ended,
            ended = hears => ended,
            error = pulse.stopped(config) => Err(error.into()),
        }
    };
    outgoing.run(welcome, waiting, carried).await
}

/// Sends the waiting messages, and a sign of life at every beat.
async fn send_turns(
    mut writer: Writer,
    mut turns: Turns,
    config: &LinkConfig,
    has_attachments: bool,
) -> Result<Infallible, DialError> {
    let (mut beats, mut encoder, mut splitter) = (beats(config), Encoder::default(), Splitter::default());
    loop {
        let (messages, direct) = tokio::select! {
            outbound = turns.next(), if splitter.has_room() => match outbound.ok_or(DialError::Ended)? {
                Outbound { messages, direct, weight } if has_attachments => (splitter.hold(messages, weight), direct),
                plain => {
                    writer.send(plain.into_plain()).await?;
                    continue;
                }
            },
            next = splitter.next() => match next? {
                Next::Released(messages) => (messages, Vec::new()),
                Next::Part(part) => {
                    writer.send(part).await?;
                    // A fast socket would otherwise let this task run for many parts.
                    yield_now().await;
                    continue;
                }
            },
            _ = beats.tick() => {
                encoder.tick();
                (Vec::new(), Vec::new())
            }
        };
        let (turn, attachments) = encoder.encode(messages);
        writer.send_with(Turn { direct, ..turn }, &attachments).await?;
    }
}

async fn answer(reader: &mut Reader<'_>) -> Result<LinkAnswer, DialError> {
    match reader.next::<LinkAnswer>(SHORT).await {
        Ok(answer) if answer.refusal.is_empty() => Ok(answer),
        Ok(answer) => Err(Status::aborted(answer.refusal).into()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(DialError::Ended),
        Err(error) => Err(error.into()),
    }
}

/// Runs a peer's stream to this node until it ends, and tells the peer why.
pub(super) async fn serve(links: Arc<Inner>, stream: Stream) {
    let (config, pulse) = (&links.config, Pulse::default());
    let (mut reader, mut writer) = ends(stream, &pulse);
    let served = async {
        let first = async {
            if reader.has_preface().await { reader.next(SHORT).await } else { Err(io::Error::other("no link")) }
        };
        let first = timeout(config.handshake, first).await.map_err(|_| Status::deadline_exceeded("no hello"))??;
        let (mut incoming, welcome) = Incoming::admit(links.clone(), first)?;
        writer.send(LinkAnswer { accepts_attachments: true, ..welcome }).await?;
        let hears = async {
            let mut joiner = Joiner::default();
            loop {
                let (turn, attachments) = reader.turn().await?;
                if turn.part.is_empty() {
                    incoming.take(turn, attachments).await?;
                } else if let Some(turn) = joiner.add(&turn)? {
                    incoming.take(turn, Vec::new()).await?;
                } else {
                    yield_now().await;
                }
            }
        };
        let says = async {
            let mut beats = beats(config);
            loop {
                beats.tick().await;
                writer.send(LinkAnswer::default()).await?;
            }
        };
        tokio::select! {
            ended = hears => ended,
            ended = says => ended,
            error = pulse.stopped(config) => Err::<Infallible, Status>(error.into()),
        }
    };
    let Err(status) =
        links.stop.run_until_cancelled(served).await.unwrap_or(Err(Status::unavailable("the node is stopping")));
    tracing::debug!(%status, "a peer's stream ended");
    // The peer may be gone.
    let _ = timeout(
        config.handshake,
        writer.send(LinkAnswer { refusal: status.message().to_owned(), ..LinkAnswer::default() }),
    )
    .await;
}
