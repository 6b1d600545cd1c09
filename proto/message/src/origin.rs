//! Identities by which a queue recognizes a message that is published again over another connection.

use std::hash::Hasher;

use bytes::Bytes;
use fnv::FnvHasher;
use serde::{Deserialize, Serialize};

/// A source of numbered messages outside the queue: a queue of another site, or a publisher's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RemoteQueue {
    /// Its cluster.
    pub cluster: u64,
    /// A hash of its virtual host and name, the same in every version of the broker.
    pub name: u64,
    /// Its ID there. A queue that is deleted and declared again gets another one.
    pub queue: u64,
}

/// The `cluster` of sources that are sessions. It is stored in logs.
const SESSIONS: u64 = u64::from_be_bytes(*b"sessions");

impl RemoteQueue {
    /// The identity of a cluster's queue for other sites and in backups.
    #[must_use]
    pub fn new(cluster: u64, vhost: &str, name: &str, queue: u64) -> Self {
        // The hash is stored in logs, so it must never change. A virtual host's name contains no zero byte.
        let mut hash = FnvHasher::default();
        [vhost.as_bytes(), &[0], name.as_bytes()].into_iter().for_each(|part| hash.write(part));
        Self { cluster, name: hash.finish(), queue }
    }

    /// The source that stands for a publisher's session. A queue forgets it after a time of silence.
    #[must_use]
    pub const fn session(id: u128) -> Self {
        Self { cluster: SESSIONS, name: (id >> 64) as u64, queue: id as u64 }
    }

    /// Whether this is a publisher's session rather than a queue.
    #[must_use]
    pub const fn is_session(&self) -> bool {
        self.cluster == SESSIONS
    }
}

/// A message's position at its source. A queue accepts each position once, in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The source.
    pub queue: RemoteQueue,
    /// The message's position in it, from 1.
    pub sequence: u64,
    /// The source sends nothing below this position again.
    pub floor: u64,
}

/// A message's position in the sequence of a named producer. A queue accepts each position once, in
/// ascending order.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Producer {
    /// The name, which outlives connections and leaders.
    pub name: Bytes,
    /// A higher epoch fences all lower ones, and restarts the sequence.
    pub epoch: u64,
    /// The sequence number of the message, or of a batch's first message.
    pub sequence: u64,
    /// Whether sequence numbers may be skipped. If so, a batch has one number, or
    /// [lists them](crate::Message::has_sequences). If not, each of its messages has one, a new epoch starts at 0, and the
    /// numbers wrap around at 2³¹.
    pub allows_gaps: bool,
}

/// The first byte of a numbered producer's name. No name in UTF-8 has it.
const NUMBERED: u8 = 0xff;

impl Producer {
    /// A producer without gaps that is identified by a number, as Kafka's are. Only these have transactions.
    #[must_use]
    pub fn numbered(number: u64, epoch: u64, sequence: u64) -> Self {
        Self { name: Self::name_of(number), epoch, sequence, allows_gaps: false }
    }

    /// The name of a numbered producer.
    #[must_use]
    pub fn name_of(number: u64) -> Bytes {
        std::iter::once(NUMBERED).chain(number.to_be_bytes()).collect()
    }

    /// The inverse of [`Self::name_of`].
    #[must_use]
    pub fn number_of(name: &[u8]) -> Option<u64> {
        name.strip_prefix(&[NUMBERED])?.try_into().ok().map(u64::from_be_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_name_is_that_of_earlier_releases() {
        assert_eq!(RemoteQueue::new(1, "/", "orders", 2).name, 0x6c40_bc44_a494_a7f3);
    }
}
