//! The two ends of a run, independent of their protocols.

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use warren_amqp::{FieldTable, ShortStr, Value};
use warren_amqp_client::{Client, ClientError, Connection, Uri};

use super::connector::Connector;
use super::error::LinkError;
use super::headers::Marks;
use super::plan::LinkPlan;
use super::position::Position;
use super::spool::Spooled;
use super::{amqp10, source, target};

/// Publishing pauses while this many bytes are unsent.
pub(super) const MAX_UNSENT: usize = 512 * 1024;

/// An orderly close, after which all acknowledgements have taken effect.
pub(super) type Closing = Pin<Box<dyn Future<Output = Result<(), ClientError>> + Send>>;

/// A message taken from the source.
#[derive(Clone, Debug, Default)]
pub(super) struct Delivery {
    pub(super) tag: u64,
    pub(super) redelivered: bool,
    pub(super) exchange: ShortStr,
    pub(super) routing_key: ShortStr,
    /// Whether `properties` and `body` together are the sections of an AMQP 1.0 message.
    pub(super) is_amqp10: bool,
    /// Whether they carry a message in its stored form (`warren_convert::stored`).
    pub(super) is_stored: bool,
    pub(super) properties: Bytes,
    pub(super) body: Bytes,
    /// Replaces `properties` and `body` once they are on disk.
    pub(super) spooled: Option<Arc<Spooled>>,
    /// Its offset, if a stream is read from a given offset.
    pub(super) offset: Option<u64>,
    /// The checksum of its body at the source, if it has an offset.
    pub(super) checksum: u32,
}

impl Delivery {
    /// The position after it in its stream.
    pub(super) fn position(&self) -> Option<Position> {
        self.offset.map(|offset| Position { next: offset + 1, checksum: Some(self.checksum) })
    }

    /// Its approximate size in bytes.
    pub(super) fn size(&self) -> u64 {
        self.spooled.as_ref().map_or(self.properties.len() + self.body.len(), |spooled| spooled.size()) as u64
    }

    /// A copy that does not keep the read buffer alive, for messages that may wait long.
    pub(super) fn detached(&self) -> Self {
        Self {
            tag: self.tag,
            redelivered: self.redelivered,
            is_amqp10: self.is_amqp10,
            is_stored: self.is_stored,
            exchange: self.exchange.detached(),
            routing_key: self.routing_key.detached(),
            properties: Bytes::copy_from_slice(&self.properties),
            body: Bytes::copy_from_slice(&self.body),
            spooled: self.spooled.clone(),
            offset: self.offset,
            checksum: self.checksum,
        }
    }
}

/// The target's confirm or refusal of consecutive messages.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    /// Publishes count from 1. The range may include messages that were answered before.
    pub(super) sequences: RangeInclusive<u64>,
    pub(super) taken: bool,
}

/// The consuming end. It delivers nothing before [`Source::consume`].
pub(super) trait Source: Send {
    fn connection(&mut self) -> &mut dyn Connection;

    /// The properties of an AMQP 0-9-1 broker; otherwise empty.
    fn server_properties(&self) -> FieldTable {
        FieldTable::default()
    }

    /// The offset from which a stream is read, if known.
    fn begin(&self) -> Option<u64> {
        None
    }

    /// The ready messages in the queue, as last reported.
    fn ready(&self) -> Option<u64>;

    /// Asks the broker to update [`Source::ready`].
    fn request_length(&mut self);

    /// Starts consuming, unless it does already. The run takes at most `limit` messages.
    fn consume(&mut self, limit: Option<u64>);

    /// Stops consuming. Messages in flight still arrive.
    fn pause(&mut self);

    fn is_consuming(&self) -> bool;

    /// Starts with a new prefetch window. The messages that were delivered stay unacknowledged.
    fn renew(&mut self);

    /// The next message among the frames that were read.
    fn next(&mut self) -> Result<Option<Delivery>, LinkError>;

    /// The expected size of a message that has arrived in part, or zero.
    fn incoming(&self) -> usize;

    /// Acknowledges a message, or all up to it.
    fn acknowledge(&mut self, tag: u64, multiple: bool);

    /// Returns a message to its queue.
    fn requeue(&mut self, tag: u64);

    fn close(self: Box<Self>) -> Closing;
}

/// The publishing end.
pub(super) trait Target: Send {
    fn connection(&mut self) -> &mut dyn Connection;

    /// Converts a message to this end's protocol, and applies the marks and the destination. `None` drops it.
    fn prepare(&mut self, delivery: Delivery, marks: &Marks) -> Option<Delivery>;

    /// Whether it accepts more messages for now.
    fn has_room(&self) -> bool;

    /// Whether all published messages are written to the socket.
    fn is_flushed(&self) -> bool;

    /// Why the broker accepts no messages, if it has given a reason. `is_stalled`: messages wait and none has moved.
    fn blocked(&self, is_stalled: bool) -> Option<String>;

    fn publish(&mut self, delivery: &Delivery) -> Result<(), LinkError>;

    /// The next answer among the frames that were read.
    fn next(&mut self) -> Result<Option<Answer>, LinkError>;

    /// How many messages [`Target::next`] has found dropped for lack of a route, since the last call.
    fn take_unroutable(&mut self) -> u64 {
        0
    }

    fn close(self: Box<Self>) -> Closing;
}

/// The URI for an attempt to connect to the end with this name.
fn nth_uri<'a>(uris: &'a [Uri], attempt: usize, end: &'static str) -> Result<&'a Uri, LinkError> {
    uris.get(attempt % uris.len().max(1)).ok_or(LinkError::NoUri(end))
}

/// The source's URI for an attempt, with the credentials of a site.
pub(super) fn source_uri(plan: &LinkPlan, attempt: usize) -> Result<Uri, LinkError> {
    let uri = nth_uri(&plan.source.uris, attempt, "source")?;
    plan.source.site.as_ref().map_or_else(|| Ok(uri.clone()), |site| site.complete(uri))
}

/// The name that a broker reports for its cluster.
pub(super) fn cluster_name(client: &Client) -> String {
    client.server_properties().get("cluster_name").as_ref().and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Connects to the source. `begin` overrides the plan's offset at which to start reading a stream.
pub(super) async fn open_source(
    plan: &LinkPlan,
    connector: &Connector,
    attempt: usize,
    begin: Option<Value>,
) -> Result<Box<dyn Source>, LinkError> {
    let uri = &source_uri(plan, attempt)?;
    Ok(match &plan.source.address {
        Some(address) => Box::new(amqp10::Consumer::open(plan, connector, uri, address, begin).await?),
        None => Box::new(source::Consumer::open(plan, connector, uri, begin).await?),
    })
}

pub(super) async fn open_target(
    plan: &LinkPlan,
    connector: &Connector,
    attempt: usize,
) -> Result<Box<dyn Target>, LinkError> {
    let uri = nth_uri(&plan.target.uris, attempt, "target")?;
    Ok(match &plan.target.address {
        Some(address) => Box::new(amqp10::Amqp10Target::open(plan, connector, uri, address).await?),
        None => Box::new(target::Amqp091Target::open(plan, connector, uri).await?),
    })
}
