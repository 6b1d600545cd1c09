//! A link's stream in plain frames: [`PREFACE`] in both directions, then the messages of `link.proto`, each preceded by
//! a 32-bit length and followed by its attachments. Empty messages are keep-alives. A turn passes through one task
//! at each end, whereas gRPC needs three.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, Interval, timeout};
use tokio_stream::StreamExt;
use tonic::Status;
use warren_membership::clock::ticks;
use warren_peer::link::LinkAnswer;
use warren_peer::turns::{Encoder, Frame};
use warren_trust::Stream;

use super::incoming::Incoming;
use super::outgoing::{DialError, Outbound, Outgoing, Turns, hello};
use super::parts::{Joiner, Next, Splitter};
use super::{Inner, LinkConfig, MAX_MESSAGE_BYTES};

/// Has the same length as the HTTP/2 preface, but a different first byte.
pub(super) const PREFACE: &[u8; 24] = b"WARREN LINK IN FRAMES\r\n\n";

/// The maximum size of a hello or its response, in bytes.
const MAX_HANDSHAKE_BYTES: usize = 4 << 10;
/// The maximum capacity that the write buffer retains, in bytes.
const MAX_RETAINED_BYTES: usize = 2 << 20;

/// A stream is stalled after this many checks without data.
const STALL_CHECKS: u32 = 2;

/// Detects a silent peer.
#[derive(Default)]
struct Watchdog {
    /// Nothing was received since the last check.
    is_silent: AtomicBool,
    /// Silence counts only while a read is pending.
    is_listening: AtomicBool,
}

impl Watchdog {
    /// Returns when the peer has been silent for the keep-alive timeout. It counts checks instead of elapsed time, so
    /// that a process that was suspended does not blame its peer. It reports when a shorter silence begins and ends.
    async fn expired(
        &self,
        config: &LinkConfig,
        allowance: impl Fn() -> Duration,
        report_stall: impl Fn(bool),
    ) -> io::Error {
        let mut checks = ticks(config.keep_alive);
        let mut checked = Instant::now();
        let mut silent = 0;
        while config.keep_alive * silent < config.keep_alive_timeout + allowance() {
            checks.tick().await;
            // The first tick is immediate, and a late one may be followed closely by the next.
            if checked.elapsed() < config.keep_alive / 2 {
                continue;
            }
            checked = Instant::now();
            let was_stalled = silent >= STALL_CHECKS;
            silent = if self.is_silent.swap(true, Relaxed) && self.is_listening.load(Relaxed) { silent + 1 } else { 0 };
            if was_stalled != (silent >= STALL_CHECKS) {
                report_stall(!was_stalled);
            }
        }
        io::Error::new(io::ErrorKind::TimedOut, format!("silent for {:?}", config.keep_alive * silent))
    }
}

struct Reader<'a> {
    from: BufReader<ReadHalf<Stream>>,
    watchdog: &'a Watchdog,
}

impl Reader<'_> {
    async fn has_preface(&mut self) -> bool {
        let mut preface = [0; PREFACE.len()];
        self.from.read_exact(&mut preface).await.is_ok() && preface == *PREFACE
    }

    async fn next<M: Message + Default>(&mut self, max_len: usize) -> io::Result<M> {
        Ok(M::decode(self.frame(max_len).await?)?)
    }

    /// Reads the next message. Each message has its own allocation, so that retaining a slice of it keeps no other
    /// message in memory.
    async fn frame(&mut self, max_len: usize) -> io::Result<Bytes> {
        self.watchdog.is_listening.store(true, Relaxed);
        let length = self.from.read_u32().await? as usize;
        self.bytes(length, max_len).await
    }

    /// The next turn, with its attachments.
    async fn turn(&mut self) -> io::Result<(Frame, Vec<Bytes>)> {
        let turn = Frame::parse(self.frame(MAX_MESSAGE_BYTES).await?)?;
        let mut attachments = Vec::new();
        let mut remaining = MAX_MESSAGE_BYTES;
        for attachment in &turn.rest.attachments {
            let bytes = self.bytes(usize::try_from(attachment.length).unwrap_or(usize::MAX), remaining).await?;
            remaining -= bytes.len();
            attachments.push(bytes);
        }
        Ok((turn, attachments))
    }

    async fn bytes(&mut self, length: usize, max_len: usize) -> io::Result<Bytes> {
        self.watchdog.is_listening.store(true, Relaxed);
        if length > max_len {
            return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit of {max_len}")));
        }
        let mut frame = BytesMut::with_capacity(length).limit(length);
        self.watchdog.is_silent.store(false, Relaxed);
        while frame.has_remaining_mut() {
            if self.from.read_buf(&mut frame).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.watchdog.is_silent.store(false, Relaxed);
        }
        self.watchdog.is_listening.store(false, Relaxed);
        Ok(frame.into_inner().freeze())
    }
}

struct Writer {
    to: WriteHalf<Stream>,
    buffer: Vec<u8>,
}

impl Writer {
    async fn send(&mut self, message: impl Message) -> io::Result<()> {
        self.send_with(move |buffer| {
            buffer.reserve(message.encoded_len());
            message.encode(buffer)?;
            Ok(Vec::new())
        })
        .await
    }

    /// Sends the message that `encode` appends to the buffer, and the attachments that it returns.
    async fn send_with(&mut self, encode: impl FnOnce(&mut Vec<u8>) -> io::Result<Vec<Bytes>>) -> io::Result<()> {
        self.buffer.put_u32(0);
        let start = self.buffer.len();
        let attachments = encode(&mut self.buffer)?;
        let length = u32::try_from(self.buffer.len() - start).map_err(io::Error::other)?;
        self.buffer[start - 4..start].copy_from_slice(&length.to_be_bytes());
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
        self.buffer.shrink_to(MAX_RETAINED_BYTES);
        self.to.flush().await
    }
}

/// Splits a connection into its reader and writer. The preface is sent with the first message.
fn split_stream(stream: Stream, watchdog: &Watchdog) -> (Reader<'_>, Writer) {
    let (from, to) = split(stream);
    (Reader { from: BufReader::new(from), watchdog }, Writer { to, buffer: PREFACE.to_vec() })
}

/// Runs this node's stream to a peer until it ends.
pub(super) async fn run_outgoing(outgoing: &mut Outgoing<'_>) -> Result<Infallible, DialError> {
    let config = &outgoing.links.config;
    let watchdog = Watchdog::default();
    let silent = |_| DialError::Silent(config.handshake);
    let address = outgoing.address.to_string();
    let stream = timeout(config.handshake, warren_trust::dial(&address, &config.trust)).await.map_err(silent)??;
    let (mut reader, mut writer) = split_stream(stream, &watchdog);
    let welcome = async {
        writer.send(hello(config, outgoing.node)).await?;
        if reader.has_preface().await { read_answer(&mut reader).await } else { Err(DialError::NoFrames) }
    };
    let events = &outgoing.links.peers.events;
    let welcome = timeout(config.handshake + events.allowance(), welcome).await.map_err(silent)??;
    let (waiting, turns) = outgoing.queue();
    let sending =
        send_turns(writer, turns, ticks(config.keep_alive), Encoder::new(config.window), welcome.accepts_attachments);
    let receiving = async {
        loop {
            read_answer(&mut reader).await?;
        }
    };
    let transport = async {
        // In its own task, a turn polls neither the reader nor the watchdog and the signals that end the stream.
        // Dropping the set aborts the task.
        let mut sender = JoinSet::from_iter([warren_tasks::inherited(sending)]);
        tokio::select! {
            Some(ended) = sender.join_next() => ended.map_err(io::Error::from)?,
            ended = receiving => ended,
            error = watchdog.expired(config, || events.allowance(), |_| {}) => Err(error.into()),
        }
    };
    outgoing.run(welcome, waiting, transport).await
}

/// Sends the queued messages, and a keep-alive at every interval.
async fn send_turns(
    mut writer: Writer,
    mut turns: Turns,
    mut keep_alives: Interval,
    mut encoder: Encoder,
    has_attachments: bool,
) -> Result<Infallible, DialError> {
    let mut splitter = Splitter::default();
    loop {
        let (messages, direct) = tokio::select! {
            outbound = turns.next(), if splitter.has_room() => match outbound.ok_or(DialError::Ended)? {
                Outbound { messages, direct, weight, deliveries } if has_attachments => {
                    (splitter.hold(messages, weight, deliveries), direct)
                }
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
            _ = keep_alives.tick() => {
                encoder.tick();
                (Vec::new(), Vec::new())
            }
        };
        writer.send_with(|buffer| Ok(encoder.encode(messages, direct, buffer))).await?;
    }
}

async fn read_answer(reader: &mut Reader<'_>) -> Result<LinkAnswer, DialError> {
    match reader.next::<LinkAnswer>(MAX_HANDSHAKE_BYTES).await {
        Ok(answer) if answer.refusal.is_empty() => Ok(answer),
        Ok(answer) => Err(Status::aborted(answer.refusal).into()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(DialError::Ended),
        Err(error) => Err(error.into()),
    }
}

/// Serves a peer's stream to this node until it ends, and sends the reason to the peer.
pub(super) async fn serve(links: Arc<Inner>, stream: Stream) {
    let config = &links.config;
    let watchdog = Watchdog::default();
    let (mut reader, mut writer) = split_stream(stream, &watchdog);
    let served = async {
        let first = async {
            if reader.has_preface().await {
                reader.next(MAX_HANDSHAKE_BYTES).await
            } else {
                Err(io::Error::other("no link"))
            }
        };
        let first = timeout(config.handshake, first).await.map_err(|_| Status::deadline_exceeded("no hello"))??;
        let (mut incoming, welcome) = Incoming::admit(links.clone(), first)?;
        writer.send(LinkAnswer { accepts_attachments: true, ..welcome }).await?;
        let report_stall = incoming.stall_reporter();
        let receiving = async {
            let mut joiner = Joiner::default();
            loop {
                let (turn, attachments) = reader.turn().await?;
                if turn.rest.part.is_empty() {
                    incoming.take(turn, attachments).await?;
                } else if let Some(turn) = joiner.add(&turn.rest)? {
                    incoming.take(turn.into(), Vec::new()).await?;
                } else {
                    yield_now().await;
                }
            }
        };
        let sending = async {
            let mut keep_alives = ticks(config.keep_alive);
            loop {
                keep_alives.tick().await;
                writer.send(LinkAnswer::default()).await?;
            }
        };
        tokio::select! {
            ended = receiving => ended,
            ended = sending => ended,
            error = watchdog.expired(config, || links.peers.events.allowance(), report_stall) => Err::<Infallible, Status>(error.into()),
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
