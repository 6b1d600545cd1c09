//! Headers that state a message's origin: its position in a queue of another site, or in its publisher's
//! session. They move to the envelope when the message is sealed, and are never stored.

use bytes::{Bytes, BytesMut};
use warren_amqp::{BadSequence, FieldTable, Properties, Sequence, Value};
use warren_message::{Origin, RemoteQueue};

use super::mark;

/// The name of the header with the position, and of the argument by which a consumer requests it.
pub const HEADER: &str = "x-warren-origin";

/// Checks the position in the publisher's session, if the message states one.
///
/// # Errors
/// The header is malformed.
#[inline]
pub fn check_sequence(properties: &[u8]) -> Result<(), BadSequence> {
    Sequence::read(properties).map(drop)
}

pub(crate) fn take_sequence(properties: &mut Bytes, scratch: &mut BytesMut) -> Option<Origin> {
    let Sequence { session, number, floor } = Sequence::take(properties, scratch)?;
    Some(Origin { queue: RemoteQueue::session(session), sequence: number, floor })
}

/// The properties of this queue's message at `offset`, with the header added. No message below
/// `floor` will be delivered any more. Properties that cannot be read stay as they are.
#[must_use]
pub fn write(queue: &RemoteQueue, properties: &Bytes, offset: u64, floor: u64) -> Bytes {
    let Ok(parsed) = Properties::parse(properties) else { return properties.clone() };
    let RemoteQueue { cluster, name, queue } = queue;
    let text = format!("{cluster:x}-{name:x}-{queue:x}-{offset:x}-{floor:x}");
    let mut builder = parsed.to_builder();
    let others = builder.headers.unwrap_or_default();
    let others = others.iter().filter(|(key, _)| key != HEADER.as_bytes());
    let own = (Bytes::from_static(HEADER.as_bytes()), Value::text(text));
    builder.headers = Some(others.chain([own]).collect());
    builder.encode()
}

/// The origin in a message's header; `None` if the header is missing or invalid.
#[must_use]
pub fn read(headers: &FieldTable) -> Option<Origin> {
    let text = headers.get(HEADER)?;
    let mut numbers = text.as_str()?.split('-').map(|number| u64::from_str_radix(number, 16).ok());
    let mut next = || numbers.next().flatten();
    let cluster = next()?;
    let name = next()?;
    let queue = next()?;
    let offset = next()?;
    let floor = next()?;
    // Sequences count from 1.
    let sequence = offset.checked_add(1)?;
    let queue = RemoteQueue { cluster, name, queue };
    Some(Origin { queue, sequence, floor: floor.min(offset) + 1 })
}

/// Removes the position in the queue of another site from the properties.
pub fn take_position(properties: &mut Bytes) -> Option<Origin> {
    let parsed = Properties::parse(properties).ok()?;
    let headers = parsed.headers()?;
    headers.get(HEADER)?;
    let mut builder = parsed.to_builder();
    let others: FieldTable = headers.iter().filter(|(key, _)| key != HEADER.as_bytes()).collect();
    builder.headers = (!others.as_bytes().is_empty()).then_some(others);
    *properties = mark::carry_over(properties, builder.encode());
    read(&headers)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::PropertiesBuilder;

    use super::*;

    #[test]
    fn the_last_position_is_read_and_removed() {
        let headers = FieldTable::from([("k", Value::from("v"))]);
        let bare = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..Default::default() }.encode();
        let home = RemoteQueue { cluster: u64::MAX, name: 3, queue: 7 };
        let mut properties = write(&home, &write(&home, &bare, 1, 0), 41, 40);
        assert_eq!(take_position(&mut properties), Some(Origin { queue: home, sequence: 42, floor: 41 }));
        assert_eq!(properties, bare);
        assert_eq!(take_position(&mut properties), None);
    }

    #[test]
    fn an_invalid_header_is_no_origin() {
        for text in ["", "1-2-3-4", "1-2-3-x-5", "1-2-3-ffffffffffffffff-0"] {
            assert_eq!(read(&FieldTable::from([(HEADER, Value::from(text))])), None, "{text}");
        }
        assert_eq!(read(&FieldTable::from([(HEADER, Value::from(7))])), None);
        // A floor above the message itself would cut it off.
        let read = read(&FieldTable::from([(HEADER, Value::from("1-2-3-4-9"))])).unwrap();
        assert_eq!((read.sequence, read.floor), (5, 5));
    }
}
