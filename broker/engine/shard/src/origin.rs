//! The origin of a message from another site, as it travels between sites: in a header that the
//! sending site adds for links that ask for it. The leader of the receiving queue removes the
//! header before it stores the message (§4.8). A publisher's session is an origin, too.

use bytes::{Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties, Sequence, Value};
use warren_replication::message::{Message, marked};
use warren_replication::step::Origin;
use warren_replication::types::{Offset, QueueId, RemoteQueue};

/// The name of the header, and of the argument by which a consumer asks for it.
pub const HEADER: &str = "x-warren-origin";

/// What stands for the cluster in origins that are publishers' sessions. It is stored in logs.
const PUBLISHERS: u64 = u64::from_be_bytes(*b"sessions");

/// Whether this origin is a publisher's session, and no queue.
pub(crate) const fn is_publisher(origin: &RemoteQueue) -> bool {
    origin.cluster == PUBLISHERS
}

/// Removes the numbers that publishers gave these messages, and returns them as origins; nothing if no
/// message has one.
pub(crate) fn take_sequences(messages: &mut [(u64, Message)]) -> Vec<Option<Origin>> {
    if messages.iter().all(|(_, message)| Sequence::read(&message.properties) == Ok(None)) {
        return Vec::new();
    }
    let mut scratch = BytesMut::with_capacity(messages.iter().map(|(_, message)| message.properties.len()).sum());
    let take = |(_, message): &mut (u64, Message)| {
        let Sequence { session, number, floor } = Sequence::take(&mut message.properties, &mut scratch)?;
        let queue = RemoteQueue { cluster: PUBLISHERS, name: (session >> 64) as u64, queue: QueueId(session as u64) };
        Some(Origin { queue, sequence: number, floor })
    };
    messages.iter_mut().map(take).collect()
}

/// The identity of a queue of this cluster for other sites.
#[must_use]
pub fn queue(cluster: u64, vhost: &str, name: &str, queue: QueueId) -> RemoteQueue {
    // FNV-1a. The hash is stored in logs, so it must never change. A vhost's name contains no zero
    // octet.
    let octets = vhost.bytes().chain([0]).chain(name.bytes());
    let name =
        octets.fold(0xcbf2_9ce4_8422_2325, |hash, octet| (hash ^ u64::from(octet)).wrapping_mul(0x0000_0100_0000_01b3));
    RemoteQueue { cluster, name, queue }
}

/// The properties of this queue's message at `offset`, with the header added. No message below
/// `floor` will be delivered any more. Properties that cannot be read stay as they are.
#[must_use]
pub fn mark(queue: &RemoteQueue, properties: &Bytes, offset: Offset, floor: Offset) -> Bytes {
    let Ok(parsed) = Properties::parse(properties) else { return properties.clone() };
    let RemoteQueue { cluster, name, queue } = queue;
    let said = format!("{cluster:x}-{name:x}-{:x}-{:x}-{:x}", queue.0, offset.0, floor.0);
    let mut builder = parsed.to_builder();
    let others = builder.headers.unwrap_or_default();
    let others = others.iter().filter(|(key, _)| key != HEADER.as_bytes());
    let own = (Bytes::from_static(HEADER.as_bytes()), Value::text(said));
    builder.headers = Some(others.chain([own]).collect());
    builder.encode()
}

/// The origin in a message's header; `None` if the header is missing or invalid.
#[must_use]
pub fn read(headers: &FieldTable) -> Option<Origin> {
    let said = headers.get(HEADER)?;
    let mut numbers = said.as_str()?.split('-').map(|number| u64::from_str_radix(number, 16).ok());
    let mut next = || numbers.next().flatten();
    let (cluster, name, queue, offset, floor) = (next()?, next()?, next()?, next()?, next()?);
    // Sequences count from 1.
    let sequence = offset.checked_add(1)?;
    let queue = RemoteQueue { cluster, name, queue: QueueId(queue) };
    Some(Origin { queue, sequence, floor: floor.min(offset) + 1 })
}

/// Removes the header from each of these messages, and returns the origins.
pub(crate) fn take(messages: &mut [(u64, Message)]) -> Vec<Option<Origin>> {
    messages
        .iter_mut()
        .map(|(_, message)| {
            let parsed = Properties::parse(&message.properties).ok()?;
            let headers = parsed.headers()?;
            headers.get(HEADER)?;
            let mut builder = parsed.to_builder();
            let others: FieldTable = headers.iter().filter(|(key, _)| key != HEADER.as_bytes()).collect();
            builder.headers = (!others.as_bytes().is_empty()).then_some(others);
            let bare = builder.encode();
            message.properties = if message.is_marked() { marked(&bare) } else { bare };
            read(&headers)
        })
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::PropertiesBuilder;

    use super::*;

    #[test]
    fn a_mark_is_read_and_taken_off_and_the_rest_stays() {
        let headers = FieldTable::from([("k", Value::from("v"))]);
        let bare = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..Default::default() }.encode();
        let home = queue(u64::MAX, "/", "federation: x -> b", QueueId(7));
        // A later mark replaces an earlier one.
        let marked = mark(&home, &mark(&home, &bare, Offset(1), Offset(0)), Offset(41), Offset(40));
        let mut messages = vec![(1, Message { properties: marked, ..Message::default() })];
        let origins = take(&mut messages);
        assert_eq!(origins, [Some(Origin { queue: home, sequence: 42, floor: 41 })]);
        assert_eq!(messages[0].1.properties, bare);
        assert_eq!(take(&mut messages), [None]);
        assert_ne!(home.name, queue(1, "/", "other", QueueId(7)).name);
    }

    #[test]
    fn what_makes_no_sense_is_no_origin() {
        for said in ["", "1-2-3-4", "1-2-3-x-5", "1-2-3-ffffffffffffffff-0"] {
            assert_eq!(read(&FieldTable::from([(HEADER, Value::from(said))])), None, "{said}");
        }
        assert_eq!(read(&FieldTable::from([(HEADER, Value::from(7))])), None);
        // A floor above the message itself would cut it off.
        let read = read(&FieldTable::from([(HEADER, Value::from("1-2-3-4-9"))])).unwrap();
        assert_eq!((read.sequence, read.floor), (5, 5));
    }
}
