//! Encodes frames into a write buffer.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BytesMut};

use crate::frame::{Command, Version};

/// Appends a header's name or value with the escapes of a version.
///
/// No input can end the line or the frame: 1.0 has no escapes, but gets them for line breaks, and a NUL byte, which no
/// version can express, becomes U+FFFD. In 1.1, a carriage return is an ordinary byte, and its escape is a fatal error.
#[inline]
pub fn put_escaped(to: &mut BytesMut, version: Version, mut text: &[u8]) {
    let escape = |byte: u8| -> Option<&[u8]> {
        match byte {
            b'\n' => Some(b"\\n"),
            b'\r' if version != Version::V1_1 => Some(b"\\r"),
            0 => Some("\u{fffd}".as_bytes()),
            b':' if version > Version::V1_0 => Some(b"\\c"),
            b'\\' if version > Version::V1_0 => Some(b"\\\\"),
            _ => None,
        }
    };
    while let Some((at, escaped)) = text.iter().enumerate().find_map(|(at, byte)| Some((at, escape(*byte)?))) {
        to.extend_from_slice(&text[..at]);
        to.extend_from_slice(escaped);
        text = &text[at + 1..];
    }
    to.extend_from_slice(text);
}

/// Appends a header line. A header whose name 1.0 cannot express is omitted there.
#[inline]
pub fn put_header(to: &mut BytesMut, version: Version, name: &[u8], value: &[u8]) {
    if version > Version::V1_0 || !name.contains(&b':') {
        put_escaped(to, version, name);
        to.extend_from_slice(b":");
        put_escaped(to, version, value);
        to.extend_from_slice(b"\n");
    }
}

/// Appends a number in decimal.
#[inline]
pub fn put_number(to: &mut BytesMut, mut number: u64) {
    let mut digits = [0; 20];
    let mut start = 20;
    while number > 0 || start == 20 {
        start -= 1;
        digits[start] = b'0' + (number % 10) as u8;
        number /= 10;
    }
    to.extend_from_slice(&digits[start..]);
}

/// Frames to be written. As a [`Buf`], it yields either one slice in all, or one slice per frame.
#[derive(Debug, Default)]
pub struct Output {
    buffer: BytesMut,
    /// The version that decides on escapes.
    pub version: Version,
    /// The unwritten size of each frame, if frames are kept apart.
    frames: Option<VecDeque<usize>>,
}

impl Output {
    /// An output that yields one slice per frame, so that a WebSocket message can carry exactly one.
    #[must_use]
    pub fn with_separate_frames() -> Self {
        Self { frames: Some(VecDeque::new()), ..Self::default() }
    }

    /// Whether it yields one slice per frame.
    #[must_use]
    pub fn has_separate_frames(&self) -> bool {
        self.frames.is_some()
    }

    /// The number of unwritten bytes.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether everything is written.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Adds a frame. A body that is not empty gets a `content-length`.
    #[inline]
    pub fn frame(&mut self, command: Command, headers: &[(&str, &[u8])], body: &[u8]) {
        let version =
            if matches!(command, Command::Connect | Command::Connected) { Version::V1_0 } else { self.version };
        self.frame_with(command, body, |to| {
            headers.iter().for_each(|(name, value)| put_header(to, version, name.as_bytes(), value));
        });
    }

    /// The same with header lines that `headers` appends.
    #[inline]
    pub fn frame_with(&mut self, command: Command, body: &[u8], headers: impl FnOnce(&mut BytesMut)) {
        let start = self.buffer.len();
        let to = &mut self.buffer;
        to.reserve(body.len() + 256);
        to.extend_from_slice(command.name().as_bytes());
        to.extend_from_slice(b"\n");
        headers(to);
        if !body.is_empty() {
            to.extend_from_slice(b"content-length:");
            put_number(to, body.len() as u64);
            to.extend_from_slice(b"\n");
        }
        to.extend_from_slice(b"\n");
        to.extend_from_slice(body);
        // On a byte stream, RabbitMQ ends a frame with a line feed, and clients that read by lines depend on it.
        to.extend_from_slice(if self.frames.is_some() { b"\0" } else { b"\0\n" });
        self.end_frame(start);
    }

    /// Adds a heartbeat.
    pub fn heartbeat(&mut self) {
        self.buffer.extend_from_slice(b"\n");
        self.end_frame(self.buffer.len() - 1);
    }

    #[inline]
    fn end_frame(&mut self, start: usize) {
        if let Some(frames) = &mut self.frames {
            frames.push_back(self.buffer.len() - start);
        }
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            self.buffer = BytesMut::new();
            self.frames.iter_mut().for_each(VecDeque::shrink_to_fit);
        }
    }
}

impl Buf for Output {
    fn remaining(&self) -> usize {
        self.buffer.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.buffer[..self.frames.as_ref().and_then(VecDeque::front).copied().unwrap_or(self.buffer.len())]
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let Some(frames) = &self.frames else { return self.buffer.chunks_vectored(slices) };
        let mut rest = &self.buffer[..];
        for (slice, size) in slices.iter_mut().zip(frames) {
            let (frame, behind) = rest.split_at(*size);
            *slice = IoSlice::new(frame);
            rest = behind;
        }
        slices.len().min(frames.len())
    }

    fn advance(&mut self, mut count: usize) {
        self.buffer.advance(count);
        let Some(frames) = &mut self.frames else { return };
        while let Some(size) = frames.pop_front_if(|size| *size <= count) {
            count -= size;
        }
        if let Some(size) = frames.front_mut() {
            *size -= count;
        }
    }
}
