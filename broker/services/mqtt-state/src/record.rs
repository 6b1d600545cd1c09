//! The records of the state stream. They are stored, so add variants only at the end, and change no field.
//!
//! Until all nodes can read snapshots, compaction keeps the last record of each key, and the state must not depend on the
//! others. Each key of a connection therefore has one writer, and its opened record is never rewritten.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_amqp::{FieldTable, PropertiesBuilder, Value, encoded_header};
use warren_broker::authorization::Principal;
use warren_convert::mqtt::Publication;
use warren_message::{Envelope, Message, Producer};
use warren_types::{Process, QueueId};

/// The headers that key compaction reads.
const KEY: &str = "x-kafka-key";
const TOMBSTONE: &str = "x-kafka-tombstone";
/// The header with the [`Lineage`] of the stream that the record was first appended to.
const LINEAGE: &str = "x-lineage";

/// Identifies one state stream of one cluster. Records from a backup or from another site have another lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Lineage(pub(crate) u64);

/// The process that holds a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) lineage: Lineage,
    pub(crate) process: Process,
}

/// The unique ID of a connection, or of a retained message that expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Id {
    pub(crate) owner: Owner,
    pub(crate) number: u64,
}

/// A user. Users of the same name in different backends are unrelated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) name: Box<str>,
    pub(crate) is_in_catalog: bool,
}

impl User {
    /// `None` for the operator.
    pub(crate) fn of(principal: &Principal) -> Option<Self> {
        let Principal::User(identity) = principal else { return None };
        Some(Self { name: identity.name.as_str().into(), is_in_catalog: identity.is_in_catalog() })
    }
}

/// A will with the rights that it is published with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredWill {
    /// An encoded [`Publication`].
    pub(crate) publication: Bytes,
    /// In seconds.
    pub(crate) delay: u32,
    /// The user's `Identity` as JSON, which is its stable form.
    pub(crate) identity: Bytes,
}

/// The start of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opened {
    pub(crate) client_id: Box<str>,
    /// `None` if an operator deletes the session.
    pub(crate) user: Option<User>,
    pub(crate) clean_start: bool,
    /// In seconds; `u32::MAX` means never.
    pub(crate) session_expiry: u32,
    pub(crate) will: Option<Box<StoredWill>>,
}

/// The end of a connection, as its owner records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Ended {
    pub(crate) publishes_will: bool,
    /// Replaces [`Opened::session_expiry`].
    pub(crate) session_expiry: u32,
    /// Stored after the other fields, and only if it is known. Requires storage format 4.
    #[serde(skip)]
    pub(crate) unsent: Option<Unsent>,
}

/// The part of a session's queue that none of the session's connections has sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Unsent {
    pub(crate) queue: QueueId,
    /// The first offset of that part.
    pub(crate) from: u64,
}

/// The sweeper's progress with a connection. The connection has ended, even if its owner has not recorded that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Swept {
    /// In milliseconds since 1970.
    pub(crate) ended_at: u64,
    pub(crate) is_will_published: bool,
}

/// A snapshot, with the offset and the time that its first record had in the stream of its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) id: Id,
    pub(crate) offset: u64,
    /// In milliseconds since 1970.
    pub(crate) time: u64,
}

/// A connection in a snapshot, apart from its [`Opened`]. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct SavedConnection {
    pub(crate) snapshot: Snapshot,
    pub(crate) id: Id,
    pub(crate) epoch: u64,
    pub(crate) opened_at: u64,
    /// With the time of its record.
    pub(crate) ended: Option<(u64, Ended)>,
    /// [`Ended::unsent`], which is not serialized with the other fields.
    pub(crate) unsent: Option<Unsent>,
    pub(crate) swept: Option<Swept>,
}

/// A retained message in a snapshot, apart from its publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct SavedRetained {
    pub(crate) snapshot: Snapshot,
    /// Makes the key unique within the snapshot.
    pub(crate) number: u64,
    /// Set if it expires.
    pub(crate) id: Option<Id>,
    /// When it was stored, in milliseconds since 1970.
    pub(crate) time: u64,
}

/// The key of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Key {
    Opened(Id),
    Ended(Id),
    Swept(Id),
    /// A topic's retained message.
    Retained(Box<str>),
    /// A retained message that expires. Under its topic's key, the deletion could remove a concurrent newer message.
    Expiring(Id),
    /// The records of snapshots require storage format 6. Their bodies are no larger than those of the original records,
    /// which may have the maximum size, so the keys hold all other fields.
    Begun(Id),
    SavedConnection(Box<SavedConnection>),
    SavedRetained(Box<SavedRetained>),
    Completed(Id),
}

/// A record. Retained messages are encoded [`Publication`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Opened(Id, Opened),
    Ended(Id, Ended),
    Swept(Id, Swept),
    Retained(Box<str>, Bytes),
    Expiring(Id, Bytes),
    Deleted(Key),
    /// The first record of a snapshot.
    Begun(Id),
    SavedConnection(Box<SavedConnection>, Opened),
    SavedRetained(Box<SavedRetained>, Bytes),
    /// The last record of a snapshot.
    Completed(Id),
}

/// A record as the stream holds it.
#[derive(Clone, Debug)]
pub(crate) struct Logged {
    pub(crate) offset: u64,
    /// In milliseconds since 1970.
    pub(crate) time: u64,
    pub(crate) lineage: Lineage,
    pub(crate) record: Record,
}

fn to_bytes(value: &impl Serialize) -> Bytes {
    // Serializing these types into a vector cannot fail.
    postcard::to_allocvec(value).unwrap_or_default().into()
}

impl Record {
    /// The records that replace a topic's retained message, or delete it if the payload is empty.
    pub(crate) fn retain(publication: &Publication<'_>, id: Id) -> Vec<Self> {
        let deletion = || Self::Deleted(Key::Retained(publication.topic.into()));
        match publication.expiry {
            _ if publication.payload.is_empty() => vec![deletion()],
            None => vec![Self::Retained(publication.topic.into(), publication.encode())],
            Some(_) => vec![deletion(), Self::Expiring(id, publication.encode())],
        }
    }

    pub(crate) fn key(&self) -> Key {
        match self {
            Self::Opened(id, _) => Key::Opened(*id),
            Self::Ended(id, _) => Key::Ended(*id),
            Self::Swept(id, _) => Key::Swept(*id),
            Self::Retained(topic, _) => Key::Retained(topic.clone()),
            Self::Expiring(id, _) => Key::Expiring(*id),
            Self::Deleted(key) => key.clone(),
            Self::Begun(id) => Key::Begun(*id),
            Self::SavedConnection(saved, _) => Key::SavedConnection(saved.clone()),
            Self::SavedRetained(saved, _) => Key::SavedRetained(saved.clone()),
            Self::Completed(id) => Key::Completed(*id),
        }
    }

    /// The record as a message of the stream.
    pub(crate) fn encode(&self, lineage: Lineage, producer: Option<Producer>) -> Message {
        let body = match self {
            Self::Opened(_, opened) | Self::SavedConnection(_, opened) => to_bytes(opened),
            Self::Ended(_, ended @ Ended { unsent: Some(unsent), .. }) => to_bytes(&(ended, unsent)),
            Self::Ended(_, ended) => to_bytes(ended),
            Self::Swept(_, swept) => to_bytes(swept),
            Self::Retained(_, publication) | Self::Expiring(_, publication) | Self::SavedRetained(_, publication) => {
                publication.clone()
            }
            // An empty body would be a deletion.
            Self::Begun(_) | Self::Completed(_) => Bytes::from_static(&[0]),
            Self::Deleted(_) => Bytes::new(),
        };
        let key = (KEY, Value::LongStr(to_bytes(&self.key())));
        let lineage = (LINEAGE, Value::I64(lineage.0.cast_signed()));
        let headers = match body.is_empty() {
            true => FieldTable::from([key, lineage, (TOMBSTONE, Value::Bool(true))]),
            false => FieldTable::from([key, lineage]),
        };
        let properties = PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode();
        let mut envelope = Envelope::default();
        envelope.annotations.sender.producer = producer;
        Message { envelope: envelope.encode(), properties, body, ..Message::default() }
    }

    /// Whether the publication that the record retains, if any, can be parsed.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Retained(_, encoded) | Self::Expiring(_, encoded) | Self::SavedRetained(_, encoded) => {
                Publication::parse(encoded).is_some()
            }
            _ => true,
        }
    }

    /// The inverse of [`Self::encode`]; `None` for a record of a later version. The result shares no memory with the
    /// message, which is a slice of a whole log entry.
    pub(crate) fn decode(message: &Message) -> Option<(Lineage, Self)> {
        // An encoded value has a type tag, and a string also has a length.
        let key = postcard::from_bytes(encoded_header(&message.properties, KEY)?.get(5..)?).ok()?;
        let lineage = u64::from_be_bytes(encoded_header(&message.properties, LINEAGE)?.get(1..)?.try_into().ok()?);
        let body = &message.body[..];
        let record = match key {
            key if body.is_empty() => Self::Deleted(key),
            Key::Opened(id) => Self::Opened(id, postcard::from_bytes(body).ok()?),
            Key::Ended(id) => {
                let (ended, rest) = postcard::take_from_bytes(body).ok()?;
                Self::Ended(id, Ended { unsent: postcard::from_bytes(rest).ok(), ..ended })
            }
            Key::Swept(id) => Self::Swept(id, postcard::from_bytes(body).ok()?),
            Key::Retained(topic) => Self::Retained(topic, Bytes::copy_from_slice(body)),
            Key::Expiring(id) => Self::Expiring(id, Bytes::copy_from_slice(body)),
            Key::Begun(id) => Self::Begun(id),
            Key::SavedConnection(saved) => Self::SavedConnection(saved, postcard::from_bytes(body).ok()?),
            Key::SavedRetained(saved) => Self::SavedRetained(saved, Bytes::copy_from_slice(body)),
            Key::Completed(id) => Self::Completed(id),
        };
        Some((Lineage(lineage), record))
    }
}
