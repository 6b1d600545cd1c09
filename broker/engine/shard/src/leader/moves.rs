//! Refuses the messages of an operator's move whose arrival would remove a message, be it an older one or the new one
//! itself. The source keeps a refused message.
//!
//! Only the leader can decide this, because it alone knows the publishes that are not committed yet. Where it does not
//! know a size exactly, it overestimates. A limit that refuses publishes removes nothing, so it needs no rule here.

use warren_message::{Codec, Message};
use warren_queue::{RetentionMode, Rules};
use warren_replication::replica::Replica;
use warren_replication::step::Terms;
use warren_types::Offset;

use crate::leader::Log;

/// Upper bounds for the bytes that the log adds to each message and to each entry.
const MESSAGE_OVERHEAD: u64 = 64;
const ENTRY_OVERHEAD: u64 = 256;

/// Adds the rules of a move to the terms of a queue. `bodies` is the size in bytes of the bodies of all committed
/// messages, if the leader has examined them.
pub(crate) fn into_queue(
    terms: &mut Terms,
    messages: &[(u64, Message)],
    rules: &Rules,
    bodies: Option<u64>,
    codec: &dyn Codec,
    log: &Log<'_>,
) {
    let state = log.queue_state();
    let proposed = log.replica.next_offset().0 - state.next_offset().0;
    // Unacknowledged and delayed messages count, because they displace others when they become ready again.
    let mut length = state.live().len() + proposed;
    let mut bytes = match bodies {
        Some(bodies) if proposed == 0 => bodies,
        Some(bodies) => bodies + uncommitted_bytes(log.replica),
        None => live_log_bytes(log),
    };
    terms.refused_from = messages.iter().position(|(_, message)| {
        length += 1;
        bytes += codec.payload_size(message);
        let is_over_limit = exceeds(length, rules.max_length) || exceeds(bytes, rules.max_bytes);
        let expires_on_arrival = rules.message_ttl == Some(0) || message.envelope().ttl == Some(0);
        rules.drops_when_full() && is_over_limit || expires_on_arrival
    });
}

/// Adds the rules of a move to the terms of a stream.
pub(crate) fn into_stream(terms: &mut Terms, messages: &[(u64, Message)], rules: &Rules, log: &Log<'_>) {
    let stream = rules.stream();
    let now = log.clock.wall;
    let mut bytes = live_log_bytes(log) + ENTRY_OVERHEAD;
    terms.refused_from = messages.iter().position(|(_, message)| {
        bytes += (message.weight() + message.envelope.as_bytes().len()) as u64 + MESSAGE_OVERHEAD;
        let timestamp = message.envelope.max_timestamp().filter(|_| stream.retention == RetentionMode::Kafka);
        let age = timestamp.map_or(0, |timestamp| now.saturating_sub(timestamp));
        let expires_on_arrival = stream.max_age.is_some_and(|max| age >= max);
        // Compaction would remove the earlier records with the message's key.
        exceeds(bytes, rules.max_bytes) || expires_on_arrival || stream.compaction.is_some()
    });
}

fn exceeds(size: u64, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| size > limit)
}

/// The bytes of the log from the part that holds this offset on, including all proposals.
fn bytes_from(replica: &Replica, offset: Offset) -> u64 {
    replica.parts(offset).next().map_or(0, |(_, bytes, _)| bytes) + replica.unsealed_bytes()
}

fn live_log_bytes(log: &Log<'_>) -> u64 {
    let state = log.queue_state();
    bytes_from(log.replica, state.live().first().map_or(state.next_offset(), Offset))
}

fn uncommitted_bytes(replica: &Replica) -> u64 {
    bytes_from(replica, Offset(0)).saturating_sub(replica.log_bytes())
}
