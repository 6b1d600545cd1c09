//! Splits a byte stream into frames. Each byte is scanned a bounded number of times, however the input is split.

use bytes::{Buf, Bytes, BytesMut};
use memchr::{memchr, memchr2};

use crate::frame::{Command, Frame, Span, Spans, Version};

/// The maximum size of a frame's command and headers, in bytes.
pub const MAX_HEAD_SIZE: usize = 64 << 10;
/// The maximum number of headers in a frame.
pub const MAX_HEADERS: usize = 256;
/// The bounds of the space for one read. It grows while the peer keeps sending.
const MIN_READ: usize = 1024;
const MAX_READ: usize = 256 << 10;

/// Why the input is not a valid frame. Frame boundaries are lost, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The command and the headers exceed [`MAX_HEAD_SIZE`].
    #[error("the command and the headers exceed {MAX_HEAD_SIZE} bytes")]
    HeadTooLarge,
    /// The frame has more than [`MAX_HEADERS`] headers.
    #[error("the frame has more than {MAX_HEADERS} headers")]
    TooManyHeaders,
    /// The body exceeds this limit.
    #[error("the body exceeds the maximum of {0} bytes")]
    BodyTooLarge(usize),
    /// The line with this number, counted from 1 at the command, has this defect.
    #[error("line {0} of the frame {1}")]
    Line(usize, &'static str),
    /// `content-length` is not a number.
    #[error("content-length is not a number")]
    InvalidLength,
    /// The byte after `content-length` bytes of body is not NUL.
    #[error("the body is longer than its content-length of {0} bytes")]
    Unterminated(usize),
}

/// A connection's read buffer. Read into [`FrameReader::buffer`], then take frames until there are none.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    read_size: usize,
    /// The version that decides on escapes. It applies from the next frame on.
    pub version: Version,
    /// The maximum size of a body, in bytes.
    pub max_body_size: usize,
    /// How much of the buffer was searched for the end of the current line or body.
    scanned: usize,
    /// The start of the current line.
    line: usize,
    /// The number of complete lines.
    lines: usize,
    command: Command,
    spans: Spans,
    /// A frame whose body is incomplete, with its `content-length`.
    waiting: Option<(Frame, Option<usize>)>,
}

impl FrameReader {
    /// Creates a reader that rejects bodies of more than `max_body_size` bytes.
    #[must_use]
    pub fn new(max_body_size: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            read_size: 0,
            version: Version::default(),
            max_body_size,
            scanned: 0,
            line: 0,
            lines: 0,
            command: Command::Unknown,
            spans: Spans::new(),
            waiting: None,
        }
    }

    /// The buffer as it is, for a caller that manages its capacity. The caller may only append to its contents.
    #[inline]
    pub fn unread(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The buffer to read into, with space for a read.
    pub fn buffer(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() <= self.read_size / 4 {
            self.read_size = (self.read_size * 4).clamp(MIN_READ, MAX_READ);
            self.buffer.reserve(self.read_size);
        }
        &mut self.buffer
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
            self.read_size = 0;
        }
    }

    /// The next complete frame. Heartbeats and surplus NUL bytes between frames are skipped.
    ///
    /// # Errors
    /// See [`FrameError`]. A limit is reported as soon as it is known to be exceeded.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let (mut frame, length) = match self.waiting.take() {
            Some(waiting) => waiting,
            None => {
                let Some(frame) = self.head()? else { return Ok(None) };
                let length = frame.header("content-length").filter(|_| frame.command.has_body());
                let length = length.map(parse_length).transpose()?;
                (frame, length)
            }
        };
        let end = length.or_else(|| Some(self.scanned + memchr(0, &self.buffer[self.scanned..])?));
        if end.unwrap_or(self.buffer.len()) > self.max_body_size {
            return Err(FrameError::BodyTooLarge(self.max_body_size));
        }
        let Some(end) = end.filter(|end| *end < self.buffer.len()) else {
            self.scanned = self.buffer.len();
            self.waiting = Some((frame, length));
            return Ok(None);
        };
        if self.buffer[end] != 0 {
            return Err(FrameError::Unterminated(end));
        }
        frame.body = self.buffer.split_to(end).freeze();
        self.buffer.advance(1);
        self.scanned = 0;
        Ok(Some(frame))
    }

    /// Takes the command and the headers from the buffer once they are complete.
    fn head(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.scanned == 0 {
            let padding = self.buffer.iter().take_while(|byte| matches!(byte, b'\r' | b'\n' | 0)).count();
            self.buffer.advance(padding);
        }
        loop {
            let visible = &self.buffer[..self.buffer.len().min(MAX_HEAD_SIZE)];
            let Some(newline) = memchr2(b'\n', 0, &visible[self.scanned..]).map(|at| self.scanned + at) else {
                self.scanned = visible.len();
                return if visible.len() < MAX_HEAD_SIZE { Ok(None) } else { Err(FrameError::HeadTooLarge) };
            };
            self.lines += 1;
            if visible[newline] == 0 {
                return Err(FrameError::Line(self.lines, "contains a NUL byte"));
            }
            let start = self.line;
            let line = &visible[self.line..newline];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            self.line = newline + 1;
            self.scanned = newline + 1;
            if self.lines == 1 {
                self.command = Command::parse(line);
            } else if line.is_empty() {
                return self.finish_head().map(Some);
            } else if self.lines > MAX_HEADERS + 1 {
                return Err(FrameError::TooManyHeaders);
            } else {
                let colon = line.iter().position(|byte| *byte == b':');
                let colon = colon.ok_or(FrameError::Line(self.lines, "is a header without a colon"))?;
                // The positions are below `MAX_HEAD_SIZE`.
                let [start, colon, end] = [start, start + colon, start + line.len()].map(|at| at as u32);
                self.spans.push(Span { start, colon, value: colon + 1, end });
            }
        }
    }

    fn finish_head(&mut self) -> Result<Frame, FrameError> {
        let head = self.buffer.split_to(self.line).freeze();
        self.scanned = 0;
        self.line = 0;
        self.lines = 0;
        let spans = std::mem::take(&mut self.spans);
        let mut frame = Frame { command: self.command, head, spans, body: Bytes::new() };
        if self.version == Version::V1_0 {
            frame.trim_values();
        } else if memchr(b'\\', &frame.head).is_some() {
            frame = unescaped(&frame)?;
        }
        let name = |span: &Span| &frame.head[span.start as usize..span.colon as usize];
        for index in (1..frame.spans.len()).rev() {
            if frame.spans[..index].iter().any(|earlier| name(earlier) == name(&frame.spans[index])) {
                frame.spans.remove(index);
            }
        }
        Ok(frame)
    }
}

fn parse_length(digits: &[u8]) -> Result<usize, FrameError> {
    let digits = Some(digits.trim_ascii()).filter(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit));
    let add = |length: usize, digit: &u8| length.saturating_mul(10).saturating_add(usize::from(digit - b'0'));
    Ok(digits.ok_or(FrameError::InvalidLength)?.iter().fold(0, add))
}

/// The standard has no escapes in `CONNECT`, but RabbitMQ's clients use them. So there a backslash that begins no escape
/// stands for itself.
#[cold]
fn unescaped(frame: &Frame) -> Result<Frame, FrameError> {
    let is_lenient = matches!(frame.command, Command::Connect | Command::Stomp | Command::Connected);
    let mut head = Vec::with_capacity(frame.head.len());
    let mut spans = Spans::new();
    head.extend_from_slice(frame.command_line());
    head.push(b'\n');
    for (index, (name, value)) in frame.headers().enumerate() {
        let start = head.len() as u32;
        let mut is_valid = unescape(name, &mut head);
        let colon = head.len() as u32;
        head.push(b':');
        is_valid &= unescape(value, &mut head);
        if !is_valid && !is_lenient {
            return Err(FrameError::Line(index + 2, "has an undefined escape sequence"));
        }
        spans.push(Span { start, colon, value: colon + 1, end: head.len() as u32 });
    }
    Ok(Frame { command: frame.command, head: head.into(), spans, body: Bytes::new() })
}

/// Returns whether all escapes are defined. Others are copied.
fn unescape(mut text: &[u8], to: &mut Vec<u8>) -> bool {
    let mut is_valid = true;
    while let Some(at) = memchr(b'\\', text) {
        let (byte, size) = match text.get(at + 1) {
            Some(b'n') => (b'\n', 2),
            Some(b'r') => (b'\r', 2),
            Some(b'c') => (b':', 2),
            Some(b'\\') => (b'\\', 2),
            _ => (b'\\', 1),
        };
        is_valid &= size == 2;
        to.extend_from_slice(&text[..at]);
        to.push(byte);
        text = &text[at + size..];
    }
    to.extend_from_slice(text);
    is_valid
}
