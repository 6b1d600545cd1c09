//! Decodes a client's frames in place, and encodes the headers of the server's frames.

const FIN: u8 = 0x80;
const MASKED: u8 = 0x80;
const MAX_CONTROL_PAYLOAD: u64 = 125;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opcode {
    /// A further fragment of a message.
    Continuation = 0,
    /// A message in UTF-8.
    Text = 1,
    /// A message of arbitrary bytes.
    Binary = 2,
    /// The end of the connection.
    Close = 8,
    /// A request for a pong.
    Ping = 9,
    /// The reply to a ping.
    Pong = 10,
}

impl Opcode {
    fn is_control(self) -> bool {
        matches!(self, Self::Close | Self::Ping | Self::Pong)
    }
}

/// The encoded header of an unfragmented frame from the server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Header {
    bytes: [u8; 10],
    len: u8,
}

impl Header {
    /// The header for a payload of `size` bytes.
    #[must_use]
    pub fn new(opcode: Opcode, size: usize) -> Self {
        let (marker, extra) = match size {
            0..=125 => (size as u8, 0),
            126..=0xffff => (126, 2),
            _ => (127, 8),
        };
        let mut bytes = [0; 10];
        bytes[..2].copy_from_slice(&[FIN | opcode as u8, marker]);
        bytes[2..2 + extra].copy_from_slice(&(size as u64).to_be_bytes()[8 - extra..]);
        Self { bytes, len: 2 + extra as u8 }
    }

    /// The header as it is sent.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// A violation of the framing rules, which ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is invalid.
    #[error("invalid WebSocket frame: {0}")]
    Invalid(&'static str),
    /// The frame has text, but the protocol is binary.
    #[error("this protocol requires binary WebSocket frames")]
    Text,
    /// The payload exceeds the limit.
    #[error("a WebSocket frame of {size} bytes exceeds the limit of {max} bytes")]
    TooLarge {
        /// The announced size of the payload.
        size: u64,
        /// The listener's limit.
        max: u64,
    },
}

impl FrameError {
    /// The status code for the close frame.
    #[must_use]
    pub fn status(self) -> u16 {
        match self {
            Self::Invalid(_) => 1002,
            Self::Text => 1003,
            Self::TooLarge { .. } => 1009,
        }
    }
}

/// The end of a client's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The client sent a close frame.
    Closed,
    /// The client violated the framing rules.
    Failed(FrameError),
}

/// The result of [`Decoder::decode`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// The number of payload bytes that are now at the start of the buffer.
    pub len: usize,
    /// The payload of the last ping. Earlier pings need no reply.
    pub ping: Option<Vec<u8>>,
    /// Set if the input ends after the payload. The decoder must not be called again.
    pub end: Option<End>,
}

/// The frame whose payload is being read.
#[derive(Debug)]
struct Payload {
    opcode: Opcode,
    remaining: u64,
    /// Rotated so that its first byte applies to the next byte of the payload.
    mask: [u8; 4],
}

/// Turns a client's frames into the concatenation of their payloads. Text is passed on without a check for UTF-8.
#[derive(Debug)]
pub struct Decoder {
    max_frame_size: u64,
    accepts_text: bool,
    header: [u8; 14],
    header_len: usize,
    payload: Option<Payload>,
    /// The payload of the current control frame.
    control: Vec<u8>,
    /// Whether a fragmented message is incomplete.
    is_in_message: bool,
}

impl Decoder {
    /// A decoder that rejects payloads above `max_frame_size` bytes, and text frames unless `accepts_text` is set.
    #[must_use]
    pub fn new(max_frame_size: u64, accepts_text: bool) -> Self {
        let control = Vec::new();
        Self {
            max_frame_size,
            accepts_text,
            header: [0; 14],
            header_len: 0,
            payload: None,
            control,
            is_in_message: false,
        }
    }

    /// Consumes all of `buffer`, which may begin and end anywhere in a frame, and moves the payloads to its start.
    pub fn decode(&mut self, buffer: &mut [u8]) -> Decoded {
        let mut decoded = Decoded::default();
        let mut at = 0;
        while decoded.end.is_none() {
            let Some(payload) = &mut self.payload else {
                let Some(byte) = buffer.get(at) else { break };
                at += 1;
                decoded.end = self.push_header(*byte).err().map(End::Failed);
                continue;
            };
            let size = usize::try_from(payload.remaining).unwrap_or(usize::MAX).min(buffer.len() - at);
            unmask(&mut buffer[at..at + size], &mut payload.mask);
            if payload.opcode.is_control() {
                self.control.extend_from_slice(&buffer[at..at + size]);
            } else {
                buffer.copy_within(at..at + size, decoded.len);
                decoded.len += size;
            }
            at += size;
            payload.remaining -= size as u64;
            if payload.remaining > 0 {
                break;
            }
            match payload.opcode {
                Opcode::Ping => decoded.ping = Some(std::mem::take(&mut self.control)),
                Opcode::Close => decoded.end = Some(End::Closed),
                _ => self.control.clear(),
            }
            self.payload = None;
        }
        decoded
    }

    fn push_header(&mut self, byte: u8) -> Result<(), FrameError> {
        self.header[self.header_len] = byte;
        self.header_len += 1;
        let [first, second, rest @ ..] = &self.header[..self.header_len] else { return Ok(()) };
        if second & MASKED == 0 {
            return Err(FrameError::Invalid("a client must mask its frames"));
        }
        let extra = match second & !MASKED {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let Some((length, &[a, b, c, d])) = rest.split_at_checked(extra) else { return Ok(()) };
        let short = if extra == 0 { u64::from(second & !MASKED) } else { 0 };
        let size = length.iter().fold(short, |size, byte| size << 8 | u64::from(*byte));
        let opcode = self.check(*first, size)?;
        self.header_len = 0;
        self.payload = Some(Payload { opcode, remaining: size, mask: [a, b, c, d] });
        Ok(())
    }

    fn check(&mut self, first: u8, size: u64) -> Result<Opcode, FrameError> {
        let opcode = match first & !FIN {
            0 => Opcode::Continuation,
            1 if self.accepts_text => Opcode::Text,
            1 => return Err(FrameError::Text),
            2 => Opcode::Binary,
            8 => Opcode::Close,
            9 => Opcode::Ping,
            10 => Opcode::Pong,
            _ => return Err(FrameError::Invalid("unknown opcode or extension")),
        };
        let is_final = first & FIN != 0;
        if opcode.is_control() {
            let is_valid = is_final && size <= MAX_CONTROL_PAYLOAD;
            return is_valid.then_some(opcode).ok_or(FrameError::Invalid("a control frame is fragmented or too long"));
        }
        if (opcode == Opcode::Continuation) != self.is_in_message {
            return Err(FrameError::Invalid("fragments are out of order"));
        }
        if size > self.max_frame_size {
            return Err(FrameError::TooLarge { size, max: self.max_frame_size });
        }
        self.is_in_message = !is_final;
        Ok(opcode)
    }
}

fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut::<4>();
    let key = u32::from_ne_bytes(*mask);
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ key).to_ne_bytes();
    }
    rest.iter_mut().zip(*mask).for_each(|(byte, key)| *byte ^= key);
    mask.rotate_left(rest.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = Header::new(Opcode::Binary, payload.len()).as_bytes().to_vec();
        frame[0] = first;
        frame[1] |= MASKED;
        let mask = [1, 22, 133, 244];
        frame.extend(mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
        frame
    }

    #[test]
    fn the_result_does_not_depend_on_how_the_input_is_split() {
        let long: Vec<u8> = (0..70_000_u32).map(|number| (number % 251) as u8).collect();
        let frames: [(u8, &[u8]); 7] =
            [(0x01, b"abc"), (0x89, b"ping"), (0x8a, b"x"), (0, b""), (0x80, &long[..300]), (0x82, &long), (0x88, b"")];
        let input: Vec<u8> = frames.iter().flat_map(|(first, payload)| frame(*first, payload)).collect();
        for step in [1, 3, 7, 1000, input.len()] {
            let mut decoder = Decoder::new(70_000, true);
            let mut data = Vec::new();
            let mut pings = Vec::new();
            let mut end = None;
            for chunk in input.clone().chunks_mut(step) {
                let decoded = decoder.decode(chunk);
                data.extend_from_slice(&chunk[..decoded.len]);
                pings.extend(decoded.ping);
                end = decoded.end;
            }
            assert!(data == [b"abc", &long[..300], &long].concat(), "step {step}");
            assert_eq!((pings, end), (vec![b"ping".to_vec()], Some(End::Closed)));
        }
    }

    #[test]
    fn invalid_frames_fail_at_their_header() {
        let status = |mut input: Vec<u8>| match Decoder::new(200, true).decode(&mut input).end {
            Some(End::Failed(error)) => error.status(),
            _ => 0,
        };
        assert_eq!(status(frame(0x82, &[0; 200])), 0);
        assert_eq!(status(frame(0x82, &[0; 201])[..8].to_vec()), 1009);
        assert_eq!(Decoder::new(200, false).decode(&mut frame(0x81, b"a")).end, Some(End::Failed(FrameError::Text)));
        let unmasked = vec![0x82, 1];
        let interrupted = [frame(0x01, b"a"), frame(0x81, b"b")].concat();
        let others = [(0xc1, 1), (0x83, 1), (0x80, 1), (0x09, 1), (0x89, 126)];
        for input in others.map(|(first, size)| frame(first, &vec![0; size])).into_iter().chain([unmasked, interrupted])
        {
            assert_eq!(status(input.clone()), 1002, "{input:?}");
        }
    }

    #[test]
    fn headers_use_the_shortest_length() {
        assert_eq!(Header::new(Opcode::Text, 125).as_bytes(), [0x81, 125]);
        assert_eq!(Header::new(Opcode::Binary, 126).as_bytes(), [0x82, 126, 0, 126]);
        assert_eq!(Header::new(Opcode::Binary, 0x1_0000).as_bytes(), [0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]);
    }
}
