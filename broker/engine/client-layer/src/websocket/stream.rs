//! The two halves of an open WebSocket connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use warren_websocket::{Decoder, End, Endpoint, Header, Opcode};

use crate::net::{ReadHalf, Socket};

/// The maximum number of messages in one write. Each takes two slices, and Linux accepts 1024.
const BATCH_MESSAGES: usize = 256;
/// No message is added to a write of this many bytes. This bounds the work that is repeated after a partial write.
const BATCH_BYTES: usize = 256 << 10;
const NORMAL_CLOSURE: u16 = 1000;

pub(super) fn wrap(socket: Socket, endpoint: &Endpoint) -> Socket {
    let output = Arc::new(Mutex::new(Output {
        socket: socket.writer,
        prefers_text: endpoint.prefers_text,
        control: Vec::new(),
        current: Message::default(),
        is_closed: false,
    }));
    let decoder = Decoder::new(endpoint.max_frame_size, endpoint.accepts_text);
    let reader = Reader { socket: socket.reader, decoder, end: None, output: Arc::clone(&output) };
    Socket { reader: Box::new(reader), writer: Box::new(Writer(output)) }
}

struct Reader {
    socket: Box<dyn ReadHalf>,
    decoder: Decoder,
    end: Option<End>,
    /// For pongs and the close frame. The lock is uncontended, because one task owns both halves.
    output: Arc<Mutex<Output>>,
}

impl ReadHalf for Reader {
    fn is_disconnected(&self) -> bool {
        self.end.is_some() || self.socket.is_disconnected()
    }
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = into.filled().len();
        loop {
            let mut output = this.output.lock();
            match this.end {
                Some(End::Closed) => output.close(NORMAL_CLOSURE),
                Some(End::Failed(error)) => output.close(error.status()),
                None => {}
            }
            // Input must not wait for output. A failed write is reported by the next write or read.
            let _ = output.poll_control(context);
            drop(output);
            match this.end {
                Some(End::Closed) => return Poll::Ready(Ok(())),
                Some(End::Failed(error)) => return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error))),
                None => {}
            }
            ready!(Pin::new(&mut this.socket).poll_read(context, into))?;
            if into.filled().len() == start {
                return Poll::Ready(Ok(()));
            }
            let decoded = this.decoder.decode(&mut into.filled_mut()[start..]);
            into.set_filled(start + decoded.len);
            this.end = decoded.end;
            if let Some(payload) = decoded.ping {
                this.output.lock().pong(&payload);
            }
            if decoded.len > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// A message, or the part of it that is not written yet.
#[derive(Clone, Copy, Default)]
struct Message {
    header: Header,
    header_written: usize,
    /// The number of payload bytes, which stay in the caller's buffer.
    remaining: usize,
}

impl Message {
    fn header(&self) -> &[u8] {
        &self.header.as_bytes()[self.header_written..]
    }

    /// Takes this message's part from `written`, and returns the number of payload bytes in it.
    fn advance(&mut self, written: &mut usize) -> usize {
        let header = self.header().len().min(*written);
        let payload = self.remaining.min(*written - header);
        self.header_written += header;
        self.remaining -= payload;
        *written -= header + payload;
        payload
    }
}

struct Output {
    socket: Box<dyn AsyncWrite + Send + Unpin>,
    prefers_text: bool,
    /// Control frames that wait for the end of the current message.
    control: Vec<u8>,
    current: Message,
    /// Whether the close frame is queued or sent. No message may follow it.
    is_closed: bool,
}

impl Output {
    fn queue(&mut self, opcode: Opcode, payload: &[u8]) {
        self.control.extend_from_slice(Header::new(opcode, payload.len()).as_bytes());
        self.control.extend_from_slice(payload);
    }

    /// Drops the pong if earlier ones are not written yet, so that a client that does not read cannot fill the buffer.
    fn pong(&mut self, payload: &[u8]) {
        if !self.is_closed && self.control.len() < 256 {
            self.queue(Opcode::Pong, payload);
        }
    }

    fn close(&mut self, status: u16) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.queue(Opcode::Close, &status.to_be_bytes());
        }
    }

    /// Writes the control frames, unless a message is in progress.
    fn poll_control(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.current.remaining == 0 && !self.control.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.control))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.control.drain(..written)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn message(&self, payload: &[u8]) -> Message {
        let is_text = self.prefers_text && std::str::from_utf8(payload).is_ok();
        let header = Header::new(if is_text { Opcode::Text } else { Opcode::Binary }, payload.len());
        Message { header, header_written: 0, remaining: payload.len() }
    }

    /// Writes once, and returns the number of payload bytes, which is 0 if only a header was written.
    fn poll_batch(&mut self, context: &mut Context<'_>, first: &[u8], rest: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        ready!(self.poll_control(context))?;
        if self.current.remaining == 0 {
            if self.is_closed {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, "the WebSocket is closed")));
            }
            self.current = self.message(first);
        }
        let mut batch = vec![(self.current, &first[..first.len().min(self.current.remaining)])];
        if first.len() == self.current.remaining && self.control.is_empty() {
            let mut bytes = first.len();
            let fitting = rest.iter().filter(|slice| !slice.is_empty()).take_while(|slice| {
                bytes += slice.len();
                bytes <= BATCH_BYTES
            });
            batch.extend(fitting.take(BATCH_MESSAGES - 1).map(|slice| (self.message(slice), &**slice)));
        }
        let slices: Vec<_> =
            batch.iter().flat_map(|(message, payload)| [message.header(), payload]).map(IoSlice::new).collect();
        let mut written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, &slices))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        let mut payload = 0;
        for (message, _) in batch {
            self.current = message;
            payload += self.current.advance(&mut written);
            if written == 0 {
                break;
            }
        }
        Poll::Ready(Ok(payload))
    }
}

/// A write that returns `Pending` or is partial must be followed by a write of the remaining bytes.
struct Writer(Arc<Mutex<Output>>);

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(first) = slices.iter().position(|slice| !slice.is_empty()) else { return Poll::Ready(Ok(0)) };
        let mut output = self.0.lock();
        loop {
            let payload = ready!(output.poll_batch(context, &slices[first], &slices[first + 1..]))?;
            if payload > 0 {
                return Poll::Ready(Ok(payload));
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        ready!(output.poll_control(context))?;
        Pin::new(&mut output.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut output = self.0.lock();
        output.close(NORMAL_CLOSURE);
        ready!(output.poll_control(context))?;
        Pin::new(&mut output.socket).poll_shutdown(context)
    }
}
