//! The frames that clients send.

use bytes::Bytes;

use crate::code::{Key, RESPONSE};
use crate::entry::Entry;
use crate::wire::{DecodeError, Problem, Reader};

/// Keys and values in the order in which they were sent.
pub type Properties = Vec<(String, String)>;

/// A frame from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the protocol")]
pub enum Command {
    /// A command that the server answers with the same key and correlation ID.
    Request {
        key: Key,
        correlation: u32,
        request: Request,
    },
    Publish(Publish),
    /// Allows `credit` more chunks.
    Credit {
        subscription: u8,
        credit: u16,
    },
    StoreOffset {
        reference: String,
        stream: String,
        offset: u64,
    },
    /// The client's choice of the maximum frame size in bytes and the heartbeat in seconds; 0 means none.
    Tune {
        frame_max: u32,
        heartbeat: u32,
    },
    Heartbeat,
    CloseResponse,
    /// `offset` is where an activated consumer starts; `None` keeps the offset of its subscription.
    ConsumerUpdateResponse {
        correlation: u32,
        offset: Option<OffsetSpec>,
    },
}

/// The contents of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the protocol")]
pub enum Request {
    PeerProperties(Properties),
    SaslHandshake,
    SaslAuthenticate {
        mechanism: String,
        response: Bytes,
    },
    Open {
        vhost: String,
    },
    Close {
        code: u16,
        reason: String,
    },
    /// The client's keys, each with its lowest and highest version.
    ExchangeCommandVersions(Vec<(u16, u16, u16)>),
    /// `reference` is empty for a publisher without deduplication.
    DeclarePublisher {
        publisher: u8,
        reference: String,
        stream: String,
    },
    DeletePublisher {
        publisher: u8,
    },
    QueryPublisherSequence {
        reference: String,
        stream: String,
    },
    Subscribe(Subscribe),
    Unsubscribe {
        subscription: u8,
    },
    QueryOffset {
        reference: String,
        stream: String,
    },
    ResolveOffsetSpec {
        stream: String,
        offset: OffsetSpec,
    },
    StreamStats {
        stream: String,
    },
    Create {
        stream: String,
        arguments: Properties,
    },
    Delete {
        stream: String,
    },
    CreateSuperStream {
        name: String,
        partitions: Vec<String>,
        binding_keys: Vec<String>,
        arguments: Properties,
    },
    DeleteSuperStream {
        name: String,
    },
    Metadata {
        streams: Vec<String>,
    },
    Route {
        routing_key: String,
        super_stream: String,
    },
    Partitions {
        super_stream: String,
    },
}

/// A request to read a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// The client's ID for the subscription.
    pub subscription: u8,
    /// The stream's name.
    pub stream: String,
    /// Where to start.
    pub offset: OffsetSpec,
    /// The initial credit, in chunks.
    pub credit: u16,
    /// The consumer's name, group and filter, and any other properties.
    pub properties: Properties,
}

/// Where a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The oldest message.
    First,
    /// The newest chunk.
    Last,
    /// The next message that is published.
    Next,
    /// This offset.
    Offset(u64),
    /// The first chunk that was stored at or after this time, in milliseconds since 1970.
    Timestamp(i64),
}

/// A publish frame whose entries are well-formed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The publisher's ID.
    pub publisher: u8,
    has_filter_values: bool,
    has_compressed: bool,
    count: usize,
    entries: Bytes,
}

/// An entry of a publish frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published<'a> {
    /// The ID that confirms name, and by which a named publisher's messages are deduplicated.
    pub publishing_id: u64,
    /// The value that filters match; empty if there is none.
    pub filter_value: &'a [u8],
    /// The message or sub-batch.
    pub entry: Entry<'a>,
}

impl<'a> Published<'a> {
    #[inline]
    fn read(from: &mut Reader<'a>, has_filter_value: bool) -> Result<Self, DecodeError> {
        let publishing_id = from.u64()?;
        let filter_value = if has_filter_value { from.raw_string()? } else { &[] };
        Ok(Self { publishing_id, filter_value, entry: Entry::read(from)? })
    }
}

impl Publish {
    fn read(frame: &Bytes, from: &mut Reader<'_>, version: u16) -> Result<Self, DecodeError> {
        let publisher = from.u8()?;
        let count = from.u32()? as usize;
        let has_filter_values = version >= 2;
        let entries = frame.slice_ref(from.rest());
        let mut has_compressed = false;
        for _ in 0..count {
            has_compressed |= Published::read(from, has_filter_values)?.entry.is_compressed();
        }
        if !from.rest().is_empty() {
            return Err(from.error(Problem::Trailing));
        }
        Ok(Self { publisher, has_filter_values, has_compressed, count, entries })
    }

    /// Whether any entry is a compressed sub-batch.
    #[must_use]
    pub fn has_compressed(&self) -> bool {
        self.has_compressed
    }

    /// The number of entries.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The size of the entries with their publishing IDs, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.entries.len()
    }

    /// The entries in order.
    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = Published<'_>> {
        let mut from = Reader::new(&self.entries);
        std::iter::from_fn(move || Published::read(&mut from, self.has_filter_values).ok())
    }
}

impl Command {
    /// Decodes a frame from [`FrameReader::next_frame`](crate::FrameReader::next_frame). Data after the last known field
    /// is ignored, because some clients send an offset with offset types that have none.
    ///
    /// # Errors
    /// The frame is malformed, or clients do not send this command or version.
    pub fn decode(frame: &Bytes) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(frame);
        let number = from.u16()?;
        let version = from.u16()?;
        let unknown = DecodeError { position: 0, problem: Problem::UnknownCommand { key: number, version } };
        let key =
            Key::of(number & !RESPONSE).filter(|key| (1..=key.max_version()).contains(&version)).ok_or(unknown)?;
        Ok(match (key, number & RESPONSE != 0) {
            (Key::Publish, false) => Self::Publish(Publish::read(frame, from, version)?),
            (Key::Credit, false) => Self::Credit { subscription: from.u8()?, credit: from.u16()? },
            (Key::StoreOffset, false) => {
                Self::StoreOffset { reference: from.string()?, stream: from.string()?, offset: from.u64()? }
            }
            // Clients differ in whether they mark this as a response.
            (Key::Tune, _) => Self::Tune { frame_max: from.u32()?, heartbeat: from.u32()? },
            (Key::Heartbeat, false) => Self::Heartbeat,
            (Key::Close, true) => Self::CloseResponse,
            (Key::ConsumerUpdate, true) => {
                let correlation = from.u32()?;
                let _code = from.u16()?;
                Self::ConsumerUpdateResponse { correlation, offset: optional_offset(from)? }
            }
            (_, true) => return Err(unknown),
            (key, false) => {
                Self::Request { key, correlation: from.u32()?, request: request(key, from)?.ok_or(unknown)? }
            }
        })
    }
}

/// Reads the contents of a request; `None` if clients send no request with this key.
fn request(key: Key, from: &mut Reader<'_>) -> Result<Option<Request>, DecodeError> {
    Ok(Some(match key {
        Key::PeerProperties => Request::PeerProperties(properties(from)?),
        Key::SaslHandshake => Request::SaslHandshake,
        Key::SaslAuthenticate => {
            Request::SaslAuthenticate { mechanism: from.string()?, response: Bytes::copy_from_slice(from.bytes()?) }
        }
        Key::Open => Request::Open { vhost: from.string()? },
        Key::Close => Request::Close { code: from.u16()?, reason: from.string()? },
        Key::ExchangeCommandVersions => {
            Request::ExchangeCommandVersions(from.array(|from| Ok((from.u16()?, from.u16()?, from.u16()?)))?)
        }
        Key::DeclarePublisher => {
            Request::DeclarePublisher { publisher: from.u8()?, reference: from.string()?, stream: from.string()? }
        }
        Key::DeletePublisher => Request::DeletePublisher { publisher: from.u8()? },
        Key::QueryPublisherSequence => {
            Request::QueryPublisherSequence { reference: from.string()?, stream: from.string()? }
        }
        Key::Subscribe => Request::Subscribe(Subscribe {
            subscription: from.u8()?,
            stream: from.string()?,
            offset: offset(from)?,
            credit: from.u16()?,
            properties: properties(from)?,
        }),
        Key::Unsubscribe => Request::Unsubscribe { subscription: from.u8()? },
        Key::QueryOffset => Request::QueryOffset { reference: from.string()?, stream: from.string()? },
        Key::ResolveOffsetSpec => Request::ResolveOffsetSpec { stream: from.string()?, offset: offset(from)? },
        Key::StreamStats => Request::StreamStats { stream: from.string()? },
        Key::Create => Request::Create { stream: from.string()?, arguments: properties(from)? },
        Key::Delete => Request::Delete { stream: from.string()? },
        Key::CreateSuperStream => Request::CreateSuperStream {
            name: from.string()?,
            partitions: from.array(Reader::string)?,
            binding_keys: from.array(Reader::string)?,
            arguments: properties(from)?,
        },
        Key::DeleteSuperStream => Request::DeleteSuperStream { name: from.string()? },
        Key::Metadata => Request::Metadata { streams: from.array(Reader::string)? },
        Key::Route => Request::Route { routing_key: from.string()?, super_stream: from.string()? },
        Key::Partitions => Request::Partitions { super_stream: from.string()? },
        _ => return Ok(None),
    }))
}

/// Reads the properties at the end of a frame. Clients omit an empty list.
fn properties(from: &mut Reader<'_>) -> Result<Properties, DecodeError> {
    if from.rest().is_empty() {
        return Ok(Vec::new());
    }
    from.array(|from| Ok((from.string()?, from.string()?)))
}

fn offset(from: &mut Reader<'_>) -> Result<OffsetSpec, DecodeError> {
    optional_offset(from)?.ok_or_else(|| from.error(Problem::OffsetType(0)))
}

fn optional_offset(from: &mut Reader<'_>) -> Result<Option<OffsetSpec>, DecodeError> {
    Ok(Some(match from.u16()? {
        0 => return Ok(None),
        1 => OffsetSpec::First,
        2 => OffsetSpec::Last,
        3 => OffsetSpec::Next,
        4 => OffsetSpec::Offset(from.u64()?),
        5 => OffsetSpec::Timestamp(from.u64()?.cast_signed()),
        other => return Err(from.error(Problem::OffsetType(other))),
    }))
}
