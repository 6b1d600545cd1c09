//! Versions, commands and decoded frames.

use bytes::Bytes;
use smallvec::SmallVec;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// STOMP 1.0, which has no escapes in headers.
    V1_0,
    /// STOMP 1.1.
    V1_1,
    /// STOMP 1.2.
    #[default]
    V1_2,
}

impl Version {
    /// The version as headers state it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::V1_0 => "1.0",
            Self::V1_1 => "1.1",
            Self::V1_2 => "1.2",
        }
    }

    /// The highest supported version in an `accept-version` header. Only clients of 1.0 omit the header.
    #[must_use]
    pub fn negotiate(accepted: Option<&[u8]>) -> Option<Self> {
        let accepted = accepted.unwrap_or(b"1.0").split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        let is_accepted = |version: &Self| accepted.clone().any(|name| name == version.name().as_bytes());
        [Self::V1_2, Self::V1_1, Self::V1_0].into_iter().find(is_accepted)
    }
}

macro_rules! commands {
    ($($variant:ident $name:literal,)*) => {
        /// The first line of a frame.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Command {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
            /// Any other word.
            Unknown,
        }

        impl Command {
            /// The command as it is sent.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Unknown => "UNKNOWN",
                }
            }

            pub(crate) fn parse(line: &[u8]) -> Self {
                $(if line == $name.as_bytes() {
                    return Self::$variant;
                })*
                Self::Unknown
            }
        }
    };
}

commands! {
    Send "SEND",
    Ack "ACK",
    Message "MESSAGE",
    Receipt "RECEIPT",
    Nack "NACK",
    Subscribe "SUBSCRIBE",
    Unsubscribe "UNSUBSCRIBE",
    Begin "BEGIN",
    Commit "COMMIT",
    Abort "ABORT",
    Connect "CONNECT",
    Stomp "STOMP",
    Connected "CONNECTED",
    Disconnect "DISCONNECT",
    Error "ERROR",
}

impl Command {
    /// Whether the standard allows a body. Other frames end at their first NUL byte, whatever `content-length` says:
    /// some clients acknowledge a message by repeating its headers.
    pub(crate) fn has_body(self) -> bool {
        matches!(self, Self::Send | Self::Message | Self::Error)
    }
}

/// The position of a header: its name is `start..colon`, and its value `value..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) colon: u32,
    pub(crate) value: u32,
    pub(crate) end: u32,
}

pub(crate) type Spans = SmallVec<[Span; 6]>;

/// A decoded frame. It shares the read buffer, unless its headers contained escapes.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The command.
    pub command: Command,
    pub(crate) head: Bytes,
    pub(crate) spans: Spans,
    /// The body.
    pub body: Bytes,
}

impl Frame {
    /// The names and values of the headers in order, without escapes. Only the first of a repeated header is included.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.spans.iter().map(|span| {
            let [start, colon, value, end] = [span.start, span.colon, span.value, span.end].map(|at| at as usize);
            (&self.head[start..colon], &self.head[value..end])
        })
    }

    /// The value of a header.
    #[must_use]
    #[inline]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().find(|(found, _)| *found == name.as_bytes()).map(|(_, value)| value)
    }

    /// The command as it was sent, also if it is unknown.
    #[must_use]
    pub fn command_line(&self) -> &[u8] {
        let line = self.head.split(|byte| *byte == b'\n').next().unwrap_or_default();
        line.strip_suffix(b"\r").unwrap_or(line)
    }

    /// Removes the spaces after each header's colon, which the examples of STOMP 1.0 have.
    pub fn trim_values(&mut self) {
        for span in &mut self.spans {
            let value = &self.head[span.value as usize..span.end as usize];
            span.value += value.iter().take_while(|byte| **byte == b' ').count() as u32;
        }
    }

    /// The size of the command, the headers and the body, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.head.len() + self.body.len()
    }
}
