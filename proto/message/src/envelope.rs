//! The envelope and its encoding.
//!
//! ```text
//! format    u8
//! marks     u8, so that the replication core decodes nothing else
//! fields    each a tag (u8), a length (varint) and a value
//! ```
//!
//! Fields with default values are omitted, and unknown tags are skipped, so a later version can add fields
//! without a new storage format. The fields of [`Sender`] come last.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::history::{History, MessageState};
use crate::origin::{Origin, Producer, RemoteQueue};
use crate::transaction::{Part, Transactional};
use crate::varint;

/// The encoding of a message's properties and body. Each protocol has its own tag, which is stored in logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Format(pub u8);

impl Format {
    /// The property flags and property list of an AMQP 0-9-1 content header, and the content body.
    pub const AMQP_091: Self = Self(0);
    /// The sections of an AMQP 1.0 message, in the body.
    pub const AMQP_10: Self = Self(1);
    /// A Kafka record batch, in the body.
    pub const KAFKA_BATCH: Self = Self(2);
    /// Entries of a chunk of RabbitMQ's stream protocol, in the body.
    pub const STREAM_BATCH: Self = Self(3);
    /// The topic, flags, properties and payload of an MQTT message, in the body.
    pub const MQTT: Self = Self(4);
}

/// The attributes of a message that the engine acts on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelope {
    /// The encoding of the properties and the body.
    pub format: Format,
    /// Set if the body is a batch of this many messages, at most [`Envelope::MAX_BATCH`]. Only streams
    /// accept batches.
    pub batch: Option<u32>,
    /// The time to live in a queue, in milliseconds.
    pub ttl: Option<u64>,
    /// Higher values are delivered first.
    pub priority: u8,
    /// The publisher's ID for the message.
    pub id: Option<Bytes>,
    /// The message group.
    pub group: Option<Bytes>,
    /// The publisher's timestamp, in seconds since 1970.
    pub timestamp: Option<u64>,
    /// The highest timestamp in a batch, in milliseconds since 1970. Streams can be searched by it.
    pub max_timestamp: Option<u64>,
    /// Set if the message is part of a transaction in a stream.
    pub transaction: Option<Transactional>,
    /// Instructions for the broker.
    pub annotations: Annotations,
}

/// Instructions for the broker that accompany a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Annotations {
    /// The time in a delay queue, in milliseconds.
    pub delay: Option<u32>,
    /// Set if the message changes the delayed messages with its ID, instead of being delayed itself.
    pub schedule: Option<ScheduleCommand>,
    /// The value by which queues and exchanges deduplicate.
    pub deduplication_value: Option<Bytes>,
    /// How long an exchange remembers that value, in milliseconds.
    pub deduplication_ttl: Option<u64>,
    /// Set if the publisher is notified of the message's outcome.
    pub notify: Option<Notify>,
    /// The value that stream filters match.
    pub filter_value: Option<Bytes>,
    /// The time before which a queue does not deliver the message, in milliseconds since 1970.
    pub delivery_time: Option<u64>,
    /// The publisher's client ID, by which a subscription can exclude its own client's messages.
    pub client: Option<Bytes>,
    /// Set if a former active site hands the message over. It then supersedes no record of a compacted stream that was
    /// written since the takeover.
    pub is_late: bool,
    /// Set if an AMQP 1.0 client has published the message. Stream clients use the same format, but no exchange.
    pub is_routed: bool,
    /// Removed by the queue's leader before it stores the message.
    pub sender: Sender,
}

/// The identities by which a queue recognizes a repeated publish, and the history of a copied message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sender {
    /// The position in a session or in another queue.
    pub origin: Option<Origin>,
    /// The position in a named producer's sequence.
    pub producer: Option<Producer>,
    /// Set if a restore or a standby site copies the message from another queue, or a link moves it from there.
    pub history: Option<Box<History>>,
}

/// A change to delayed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleCommand {
    /// Removes them.
    Cancel,
    /// Makes them due this many milliseconds after the command, at least 1.
    Move(u32),
}

impl ScheduleCommand {
    /// The command as it is stored: the new delay, or 0 to cancel.
    #[must_use]
    pub const fn code(self) -> u32 {
        match self {
            Self::Cancel => 0,
            Self::Move(delay) => delay,
        }
    }

    /// The inverse of [`Self::code`].
    #[must_use]
    pub const fn from_code(code: u32) -> Self {
        if code == 0 { Self::Cancel } else { Self::Move(code) }
    }
}

/// A publisher's request for notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notify {
    /// The milliseconds after which the publisher is also notified that the message is still queued.
    pub check_after: Option<u64>,
}

const SPECIAL: u8 = 1;
const BATCH: u8 = 2;
const TIMED: u8 = 4;
const TRANSACTIONAL: u8 = 8;
const ROUTED: u8 = 16;
const SKIPS: u8 = 32;
/// The length of the format and the marks.
const HEAD: usize = 2;

mod tag {
    pub(super) const BATCH: u8 = 1;
    pub(super) const TTL: u8 = 2;
    pub(super) const PRIORITY: u8 = 3;
    pub(super) const ID: u8 = 4;
    pub(super) const GROUP: u8 = 5;
    pub(super) const TIMESTAMP: u8 = 6;
    pub(super) const MAX_TIMESTAMP: u8 = 7;
    pub(super) const TRANSACTION: u8 = 8;
    pub(super) const SKIPPED: u8 = 9;
    pub(super) const DELAY: u8 = 32;
    pub(super) const SCHEDULE: u8 = 33;
    pub(super) const DEDUPLICATION_VALUE: u8 = 34;
    pub(super) const DEDUPLICATION_TTL: u8 = 35;
    pub(super) const NOTIFY: u8 = 36;
    pub(super) const FILTER_VALUE: u8 = 37;
    pub(super) const DELIVERY_TIME: u8 = 38;
    pub(super) const CLIENT: u8 = 39;
    pub(super) const LATE: u8 = 40;
    /// This and all higher tags belong to the sender.
    pub(super) const ORIGIN: u8 = 128;
    pub(super) const PRODUCER: u8 = 129;
    pub(super) const HISTORY: u8 = 130;
}

impl Envelope {
    /// The most messages in a batch.
    pub const MAX_BATCH: u32 = 1 << 20;

    /// Encodes the envelope.
    #[must_use]
    pub fn encode(&self) -> EncodedEnvelope {
        self.encode_into(&mut BytesMut::new())
    }

    /// Encodes the envelope into `scratch`, so that many envelopes share an allocation.
    pub fn encode_into(&self, scratch: &mut BytesMut) -> EncodedEnvelope {
        if *self == Self::default() {
            return EncodedEnvelope::PLAIN;
        }
        let Self { format, batch, ttl, priority, id, group, timestamp, max_timestamp, transaction, annotations } = self;
        let Annotations {
            delay,
            schedule,
            deduplication_value,
            deduplication_ttl,
            notify,
            filter_value,
            delivery_time,
            client,
            is_late,
            is_routed,
            sender,
        } = annotations;
        // Quorum queues deliver priorities above 4 first, without any argument.
        let is_special = ttl.is_some() || *priority > 4 || notify.is_some() || delivery_time.is_some();
        scratch.reserve(64);
        let marks = (u8::from(is_special) * SPECIAL)
            | (u8::from(batch.is_some()) * BATCH)
            | (u8::from(max_timestamp.is_some()) * TIMED)
            | (u8::from(transaction.is_some()) * TRANSACTIONAL)
            | (u8::from(*is_routed) * ROUTED);
        scratch.put_slice(&[format.0, marks]);
        for (tag, number) in [
            (tag::BATCH, batch.map(u64::from)),
            (tag::TTL, *ttl),
            (tag::PRIORITY, (*priority > 0).then_some((*priority).into())),
            (tag::TIMESTAMP, *timestamp),
            (tag::MAX_TIMESTAMP, *max_timestamp),
            (tag::DELAY, delay.map(u64::from)),
            (tag::SCHEDULE, schedule.map(|command| command.code().into())),
            (tag::DEDUPLICATION_TTL, *deduplication_ttl),
            (tag::DELIVERY_TIME, *delivery_time),
        ] {
            number.into_iter().for_each(|number| put_field(scratch, tag, &[number], &[]));
        }
        for (tag, bytes) in [
            (tag::ID, id),
            (tag::GROUP, group),
            (tag::DEDUPLICATION_VALUE, deduplication_value),
            (tag::FILTER_VALUE, filter_value),
            (tag::CLIENT, client),
        ] {
            bytes.iter().for_each(|bytes| put_field(scratch, tag, &[], bytes));
        }
        if let Some(Transactional { producer, epoch, part }) = *transaction {
            put_field(scratch, tag::TRANSACTION, &[producer, epoch, part as u64], &[]);
        }
        if let Some(notify) = notify {
            put_field(scratch, tag::NOTIFY, notify.check_after.as_slice(), &[]);
        }
        if *is_late {
            put_field(scratch, tag::LATE, &[], &[]);
        }
        if let Some(Origin { queue: RemoteQueue { cluster, name, queue }, sequence, floor }) = sender.origin {
            put_field(scratch, tag::ORIGIN, &[cluster, name, queue, sequence, floor], &[]);
        }
        if let Some(Producer { name, epoch, sequence, allows_gaps }) = &sender.producer {
            put_field(scratch, tag::PRODUCER, &[*epoch, *sequence, u64::from(*allows_gaps)], name);
        }
        if let Some(history) = &sender.history {
            let mut state = BytesMut::new();
            history.state.encode(&mut state);
            put_field(scratch, tag::HISTORY, &[history.time], &state);
        }
        EncodedEnvelope(scratch.split().freeze())
    }
}

/// Writes a field whose value consists of varints followed by bytes.
fn put_field(out: &mut BytesMut, tag: u8, numbers: &[u64], bytes: &[u8]) {
    let lengths = numbers.iter().map(|number| (number | 1).ilog2() as usize / 7 + 1);
    out.put_u8(tag);
    varint::put(out, (lengths.sum::<usize>() + bytes.len()) as u64);
    numbers.iter().for_each(|number| varint::put(out, *number));
    out.put_slice(bytes);
}

/// The fields of an encoded envelope, up to the first malformed one: position, tag and value.
fn fields(encoded: &[u8]) -> impl Iterator<Item = (usize, u8, &[u8])> {
    let mut rest = encoded.get(HEAD..).unwrap_or_default();
    std::iter::from_fn(move || {
        let position = encoded.len() - rest.len();
        let tag = *rest.split_off_first()?;
        Some((position, tag, varint::take_bytes(&mut rest).ok()?))
    })
}

/// Removes `N` varints from the front of a value.
fn numbers<const N: usize>(value: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = varint::take(value).ok()?;
    }
    Some(numbers)
}

fn number<T: TryFrom<u64>>(mut value: &[u8]) -> Option<T> {
    varint::take(&mut value).ok()?.try_into().ok()
}

fn batch_size(value: &[u8]) -> Option<u32> {
    number(value).filter(|size| (1..=Envelope::MAX_BATCH).contains(size))
}

fn transaction(mut value: &[u8]) -> Option<Transactional> {
    let [producer, epoch, part] = numbers(&mut value)?;
    Some(Transactional { producer, epoch, part: Part::from_code(part)? })
}

/// The value of a field that is present only if the envelope has this mark.
#[inline]
fn marked(encoded: &[u8], mark: u8, wanted: u8) -> Option<&[u8]> {
    encoded.get(1).filter(|marks| *marks & mark != 0)?;
    fields(encoded).find(|(_, tag, _)| *tag == wanted).map(|(.., value)| value)
}

/// The number of offsets that a message with this encoded envelope occupies.
#[inline]
pub(crate) fn span(encoded: &[u8]) -> u32 {
    marked(encoded, BATCH, tag::BATCH).and_then(batch_size).unwrap_or(1)
}

/// See [`EncodedEnvelope::is_special`].
#[inline]
pub(crate) fn is_special(encoded: &[u8]) -> bool {
    encoded.get(1).is_some_and(|marks| marks & SPECIAL != 0)
}

/// Whether an encoded envelope has a [`Sender`].
#[inline]
pub(crate) fn has_sender(encoded: &[u8]) -> bool {
    fields(encoded).any(|(_, tag, _)| tag >= tag::ORIGIN)
}

impl Format {
    /// The format in an encoded envelope.
    #[inline]
    #[must_use]
    pub fn of(encoded: &[u8]) -> Self {
        encoded.first().map_or(Self::AMQP_091, |tag| Self(*tag))
    }
}

/// The group in an encoded envelope.
pub(crate) fn group(encoded: &[u8]) -> Option<&[u8]> {
    fields(encoded).find(|(_, tag, _)| *tag == tag::GROUP).map(|(.., value)| value)
}

/// An [`Envelope`] as it is stored and sent. The default is the missing envelope of a bare message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EncodedEnvelope(Bytes);

impl EncodedEnvelope {
    /// The envelope of most messages. Cloning it touches no reference count.
    #[allow(clippy::declare_interior_mutable_const, reason = "static bytes are never written")]
    const PLAIN: Self = Self(Bytes::from_static(&[0; HEAD]));

    /// Wraps the result of [`Self::as_bytes`]. Malformed fields are ignored when they are read.
    #[inline]
    #[must_use]
    pub fn from_bytes(bytes: Bytes) -> Self {
        if bytes[..] == [0; HEAD] { Self::PLAIN } else { Self(bytes) }
    }

    #[inline]
    pub(crate) fn from_slice_of(buffer: &Bytes, bytes: &[u8]) -> Self {
        if bytes == [0; HEAD] { Self::PLAIN } else { Self(buffer.slice_ref(bytes)) }
    }

    /// The encoding; empty if the envelope is missing.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether the message is bare.
    #[inline]
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.0.is_empty()
    }

    /// The format of the message's properties and body.
    #[inline]
    #[must_use]
    pub fn format(&self) -> Format {
        Format::of(&self.0)
    }

    /// Whether a leader has to read this envelope whatever the queue's rules are: it has a time to live, a
    /// high priority, a delivery time or a request for notifications.
    #[inline]
    #[must_use]
    pub fn is_special(&self) -> bool {
        is_special(&self.0)
    }

    /// Whether [`Envelope::batch`] is set.
    #[inline]
    #[must_use]
    pub fn is_batch(&self) -> bool {
        self.0.get(1).is_some_and(|marks| marks & BATCH != 0)
    }

    /// Decodes only [`Envelope::max_timestamp`].
    #[inline]
    #[must_use]
    pub fn max_timestamp(&self) -> Option<u64> {
        number(marked(&self.0, TIMED, tag::MAX_TIMESTAMP)?)
    }

    /// Decodes only [`Envelope::transaction`].
    #[inline]
    #[must_use]
    pub fn transaction(&self) -> Option<Transactional> {
        transaction(marked(&self.0, TRANSACTIONAL, tag::TRANSACTION)?)
    }

    /// Decodes only [`Annotations::is_routed`].
    #[inline]
    #[must_use]
    pub fn is_routed(&self) -> bool {
        self.0.get(1).is_some_and(|marks| marks & ROUTED != 0)
    }

    /// The number of offsets at the start of a batch that its reader must not receive, because they are deleted or precede
    /// the reader's position. Only a reader's copy of a batch has this field; see [`crate::Message::skip_to`].
    #[inline]
    #[must_use]
    pub fn skipped(&self) -> u32 {
        marked(&self.0, SKIPS, tag::SKIPPED).and_then(number).unwrap_or(0)
    }

    /// Raises [`Self::skipped`]. The new field comes first, and so hides an earlier one.
    #[cold]
    pub(crate) fn skip(&mut self, count: u32) {
        let Some((&[format, marks], rest)) = self.0.split_first_chunk().filter(|_| count > self.skipped()) else {
            return;
        };
        let mut out = BytesMut::from(&[format, marks | SKIPS][..]);
        put_field(&mut out, tag::SKIPPED, &[count.into()], &[]);
        out.put_slice(rest);
        self.0 = out.freeze();
    }

    #[inline]
    pub(crate) fn span(&self) -> u32 {
        span(&self.0)
    }

    /// Decodes the envelope; `None` if it is missing.
    #[must_use]
    pub fn decode(&self) -> Option<Envelope> {
        let mut envelope = Envelope { format: Format(*self.0.first()?), ..Envelope::default() };
        let annotations = &mut envelope.annotations;
        annotations.is_routed = self.is_routed();
        for (_, tag, value) in fields(&self.0) {
            let bytes = || Some(self.0.slice_ref(value));
            match tag {
                tag::BATCH => envelope.batch = batch_size(value),
                tag::TTL => envelope.ttl = number(value),
                tag::PRIORITY => envelope.priority = number(value).unwrap_or(0),
                tag::ID => envelope.id = bytes(),
                tag::GROUP => envelope.group = bytes(),
                tag::TIMESTAMP => envelope.timestamp = number(value),
                tag::MAX_TIMESTAMP => envelope.max_timestamp = number(value),
                tag::TRANSACTION => envelope.transaction = transaction(value),
                tag::DELAY => annotations.delay = number(value),
                tag::SCHEDULE => annotations.schedule = number(value).map(ScheduleCommand::from_code),
                tag::DEDUPLICATION_VALUE => annotations.deduplication_value = bytes(),
                tag::DEDUPLICATION_TTL => annotations.deduplication_ttl = number(value),
                tag::NOTIFY => annotations.notify = Some(Notify { check_after: number(value) }),
                tag::FILTER_VALUE => annotations.filter_value = bytes(),
                tag::DELIVERY_TIME => annotations.delivery_time = number(value),
                tag::CLIENT => annotations.client = bytes(),
                tag::LATE => annotations.is_late = true,
                _ => self.read_sender(tag, value, &mut annotations.sender),
            }
        }
        Some(envelope)
    }

    /// Removes and returns the sender, without copying the rest. `None` if there is none.
    #[inline]
    pub fn take_sender(&mut self) -> Option<Sender> {
        let (start, ..) = fields(&self.0).find(|(_, tag, _)| *tag >= tag::ORIGIN)?;
        let mut sender = Sender::default();
        fields(&self.0).for_each(|(_, tag, value)| self.read_sender(tag, value, &mut sender));
        self.0.truncate(start);
        Some(sender)
    }

    fn read_sender(&self, tag: u8, mut value: &[u8], sender: &mut Sender) {
        if tag == tag::ORIGIN
            && let Some([cluster, name, queue, sequence, floor]) = numbers(&mut value)
        {
            sender.origin = Some(Origin { queue: RemoteQueue { cluster, name, queue }, sequence, floor });
        } else if tag == tag::PRODUCER
            && let Some([epoch, sequence, gaps]) = numbers(&mut value)
        {
            sender.producer = Some(Producer { name: self.0.slice_ref(value), epoch, sequence, allows_gaps: gaps != 0 });
        } else if tag == tag::HISTORY
            && let Some([time]) = numbers(&mut value)
            && let Ok(state) = MessageState::decode(&mut value)
        {
            sender.history = Some(Box::new(History { time, state }));
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
