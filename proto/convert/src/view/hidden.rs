//! Headers that are stored, but never shown to clients.
//!
//! A message with such a header carries the broker's [`mark`], so a delivery checks only that bit to find out whether it
//! must hide anything. The mark also covers a request for notifications ([`notify`]).

use bytes::{Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Sequence};

use super::{counts, mark, notify};

/// Further routing keys, by which a dead letter may be routed again.
pub const BCC: &str = "BCC";
/// The broker's own record of the queue in which a message first died.
pub const FIRST_DEATH: &str = "x-warren-first-death";

/// Whether clients never see this header.
fn is_hidden(header: &[u8]) -> bool {
    header == BCC.as_bytes() || header == FIRST_DEATH.as_bytes() || header == counts::HEADER.as_bytes()
}

/// Whether messages with these headers are marked.
pub(super) fn needs_mark(headers: &FieldTable) -> bool {
    headers.iter().any(|(name, _)| is_hidden(&name) || name == notify::HEADER)
}

/// The properties to store for a message from a client. If the client has set the mark itself, it is removed.
#[must_use]
pub fn for_storage(properties: Bytes) -> Bytes {
    let Ok(parsed) = Properties::parse(&properties) else { return properties };
    match (parsed.headers().is_some_and(|headers| needs_mark(&headers)), mark::is_set(&properties)) {
        (true, _) => mark::set(&properties),
        (false, true) => parsed.to_builder().encode(),
        (false, false) => properties,
    }
}

/// The properties to show to clients; `None` if nothing has to be hidden.
#[must_use]
pub fn visible(properties: &Bytes) -> Option<Bytes> {
    if !mark::is_set(properties) {
        return None;
    }
    let parsed = Properties::parse(properties).ok()?;
    let headers = parsed.headers().map(|headers| headers.iter().filter(|(name, _)| !is_hidden(name)).collect());
    Some(PropertiesBuilder { headers, ..parsed.to_builder() }.encode())
}

/// The properties to show of a message that has passed no queue, such as a direct reply or a traced
/// publish. These still have the publisher's session, which a queue would have removed.
#[must_use]
pub fn visible_unqueued(properties: &Bytes) -> Bytes {
    let mut properties = visible(properties).unwrap_or_else(|| properties.clone());
    Sequence::take(&mut properties, &mut BytesMut::new());
    properties
}
