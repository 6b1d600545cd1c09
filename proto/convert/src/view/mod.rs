//! A message's *view*: the properties that are stored with a message of any format, and that the broker acts on. The
//! submodules define its headers.
//!
//! A view is encoded as AMQP 0-9-1 properties, so messages of that protocol need no conversion. The engine treats the
//! encoding as opaque: it reads [`Metadata`](crate::Metadata), and writes with [`Editor`] and [`Generated`].

pub mod counts;
pub mod delay;
pub mod delivery;
pub mod hidden;
pub mod mark;
pub mod notify;
pub mod origin;
mod publish;
pub mod schedule;

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, ShortStr, Value};
use warren_message::Message;

pub use publish::Publish;
pub use warren_amqp::has_header;

/// A copy of a message of any format that has all of its properties in the view, and only its payload in the body.
#[must_use]
pub fn expanded(message: &Message) -> Message {
    crate::amqp091::converted(message.clone())
}

/// The headers of a view; `None` if it has none or is malformed.
#[must_use]
pub fn headers(view: &Bytes) -> Option<FieldTable> {
    Properties::parse(view).ok()?.headers()
}

/// Replaces the headers of a view, and keeps its other properties.
#[derive(Debug, Default)]
pub struct Editor {
    properties: PropertiesBuilder,
    is_marked: bool,
}

impl Editor {
    /// `None` if the view is malformed.
    #[must_use]
    pub fn parse(view: &Bytes) -> Option<Self> {
        Some(Self { properties: Properties::parse(view).ok()?.to_builder(), is_marked: mark::is_set(view) })
    }

    /// Removes and returns the headers.
    pub fn take_headers(&mut self) -> Option<FieldTable> {
        self.properties.headers.take()
    }

    /// Removes and returns the time to live, as decimal digits.
    pub fn take_expiration(&mut self) -> Option<Bytes> {
        self.properties.expiration.take()
    }

    /// Sets the broker's [`mark`], which a new [`hidden`] header needs.
    pub fn mark(&mut self) {
        self.is_marked = true;
    }

    /// The view with these headers. It keeps its mark only if they need it.
    #[must_use]
    pub fn encode(&mut self, headers: Option<FieldTable>) -> Bytes {
        let is_marked = self.is_marked && headers.as_ref().is_some_and(hidden::needs_mark);
        self.properties.headers = headers;
        let encoded = self.properties.encode();
        if is_marked { mark::set(&encoded) } else { encoded }
    }
}

/// The view of a message that the broker creates, such as an event or a notification.
#[derive(Debug, Default)]
pub struct Generated {
    /// The headers.
    pub headers: FieldTable,
    /// The MIME type of the body.
    pub content_type: Option<Bytes>,
    /// The type of the message.
    pub kind: Option<Bytes>,
    /// The ID of the message that it refers to.
    pub correlation_id: Option<Bytes>,
    /// The creation time, in seconds since 1970.
    pub timestamp: Option<u64>,
    /// Whether consumers see it as persistent.
    pub is_persistent: bool,
}

impl Generated {
    /// Encodes the view.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let Self { headers, content_type, kind, correlation_id, timestamp, is_persistent } = self;
        let headers = Some(headers);
        let delivery_mode = is_persistent.then_some(2);
        let unset = PropertiesBuilder::default();
        PropertiesBuilder { headers, content_type, kind, correlation_id, timestamp, delivery_mode, ..unset }.encode()
    }
}

/// The properties that clients may see, by RabbitMQ's names. The table is empty if the view is malformed.
#[must_use]
pub fn to_table(view: &Bytes) -> FieldTable {
    let visible = Properties::parse(&hidden::visible_unqueued(view)).map(|it| it.to_builder()).unwrap_or_default();
    let number =
        |n: u64| i32::try_from(n).map_or_else(|_| Value::I64(i64::try_from(n).unwrap_or(i64::MAX)), Value::I32);
    let fields = [
        ("content_type", visible.content_type.map(Value::LongStr)),
        ("content_encoding", visible.content_encoding.map(Value::LongStr)),
        ("headers", visible.headers.map(Value::Table)),
        ("delivery_mode", visible.delivery_mode.map(|mode| number(mode.into()))),
        ("priority", visible.priority.map(|priority| number(priority.into()))),
        ("correlation_id", visible.correlation_id.map(Value::LongStr)),
        ("reply_to", visible.reply_to.map(Value::LongStr)),
        ("expiration", visible.expiration.map(Value::LongStr)),
        ("message_id", visible.message_id.map(Value::LongStr)),
        ("timestamp", visible.timestamp.map(number)),
        ("type", visible.kind.map(Value::LongStr)),
        ("user_id", visible.user_id.map(Value::LongStr)),
        ("app_id", visible.app_id.map(Value::LongStr)),
        ("cluster_id", visible.cluster_id.map(Value::LongStr)),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((ShortStr::from_static(name), value?))).collect()
}
