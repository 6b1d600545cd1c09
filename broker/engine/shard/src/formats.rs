//! The shard's boundary with storage formats 1 and 2 and their releases, whose messages are *bare*: they have no
//! envelope. Every message that a leader handles has one. It gets it here when it arrives from a client, a peer, another
//! site or the log, and loses it here when it leaves for a node that may not read envelopes yet.

use bytes::Bytes;
use warren_message::{Codec, EncodedEnvelope, Message};
use warren_queue::{Capability, Rules};
use warren_queue_messages::{ToEntry, ToLeader};
use warren_replication::record;
use warren_types::{Session, SessionKind};

use crate::step::Transfers;

/// Gives a client's publishes their envelopes on its own node, if all leaders can read them.
pub(crate) fn from_client(session: Session, messages: &mut [(u64, Message)], rules: &Rules, codec: &dyn Codec) {
    if rules.supports(Capability::Envelopes) {
        codec.seal(messages, session.kind != SessionKind::Client);
    }
}

/// Whether a publish that has passed [`from_client`] is a schedule command.
pub(crate) fn is_schedule_command(message: &Message, codec: &dyn Codec) -> bool {
    codec.envelope_of(message).annotations.schedule.is_some()
}

/// Gives the publishes that reach a leader their envelopes.
pub(crate) fn from_entry_node(message: &mut ToLeader, codec: &dyn Codec) {
    if let ToLeader::Publish { session, messages, .. } = message {
        codec.seal(messages, session.kind != SessionKind::Client);
    }
}

/// Gives a message from the active site its envelope. Its properties are a copy, and stay as they are.
pub(crate) fn from_site(message: &mut Message, codec: &dyn Codec) {
    if message.envelope.is_missing() {
        message.envelope = codec.envelope_of(message).encode();
    }
}

/// Gives the messages of entries from the log their envelopes.
pub(crate) fn from_log<'a>(entries: impl IntoIterator<Item = &'a mut Bytes>, codec: &dyn Codec) {
    entries.into_iter().for_each(|entry| record::add_envelopes(entry, codec));
}

/// Removes the envelopes from a leader's message, unless all entry nodes can read them.
pub(crate) fn to_entry_node(message: &mut ToEntry, rules: &Rules) {
    match message {
        _ if rules.supports(Capability::Envelopes) => {}
        ToEntry::Deliver { deliveries, .. } => deliveries.iter_mut().for_each(|it| strip(&mut it.message)),
        ToEntry::Got { delivery, .. } => strip(&mut delivery.message),
        ToEntry::Read { messages, .. } => messages.iter_mut().for_each(|(_, message)| strip(message)),
        // Fetches need format 3, and the other variants have no messages.
        _ => {}
    }
}

/// Removes the envelopes from messages that move to other queues, unless all leaders can read them.
pub(crate) fn to_mover(transfers: &mut Transfers, rules: &Rules) {
    if !rules.supports(Capability::Envelopes)
        && let Transfers::Move(_, batch) = transfers
    {
        batch.iter_mut().for_each(|transfer| strip(&mut transfer.message));
    }
}

/// A message that does not fit was accepted by a node that already knew that all nodes read envelopes.
fn strip(message: &mut Message) {
    if message.fits_bare() {
        message.envelope = EncodedEnvelope::default();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_convert::CODEC;
    use warren_queue_messages::ConsumerKey;
    use warren_replication::record::{Edit, Entry, Layout};
    use warren_types::{Boot, Incarnation, NodeId, Offset, Position, Process};

    use super::*;

    /// An AMQP 0-9-1 message with the expiration 5.
    fn bare(body: &'static str) -> Message {
        Message::bare("x".into(), "k".into(), Bytes::from_static(&[1, 0, 1, b'5']), body.into())
    }

    #[test]
    fn messages_of_an_old_entry_get_envelopes_and_keep_their_offsets() {
        let whole = Entry::encode(Layout::Table, Position::default(), Offset(7), 1, &[], &["a", "b", "c"].map(bare));
        let without_8 = |offset: Offset, _: &Message| if offset.0 == 8 { Edit::Remove } else { Edit::Keep };
        let compacted = record::edit(&whole, without_8).unwrap().unwrap();
        let mut entries = [whole, compacted];
        from_log(&mut entries, CODEC);
        let read = |entry| {
            let messages = record::messages(entry).unwrap().into_iter();
            messages.map(|(offset, it)| (offset.0, it.body[0], it.envelope().ttl.unwrap())).collect::<Vec<_>>()
        };
        assert_eq!(read(&entries[0]), [(7, b'a', 5), (8, b'b', 5), (9, b'c', 5)]);
        assert_eq!(read(&entries[1]), [(7, b'a', 5), (9, b'c', 5)]);
        let before = entries[0].as_ptr();
        from_log(&mut entries, CODEC);
        assert_eq!(entries[0].as_ptr(), before, "an entry with envelopes is not copied");
    }

    #[test]
    fn envelopes_reach_entry_nodes_only_once_all_can_read_them() {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        let consumer = ConsumerKey { process, connection: 1, channel: 1, number: 1 };
        let read = |message| ToEntry::Read { consumer, next: Offset(1), messages: vec![(Offset(0), message)] };
        let mut sealed = bare("a");
        from_site(&mut sealed, CODEC);
        assert_ne!(sealed, bare("a"));
        for (cluster_version, expected) in [(0, bare("a")), (Capability::Envelopes.since(), sealed.clone())] {
            let mut message = read(sealed.clone());
            to_entry_node(&mut message, &Rules { cluster_version, ..Rules::default() });
            assert_eq!(message, read(expected));
        }
    }
}
