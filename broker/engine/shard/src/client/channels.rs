//! What each channel of this node has under way with a queue. So the cost of closing a channel
//! depends only on what that channel has.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue_messages::ConsumerKey;

/// A channel's list of messages is not cleaned up while it is shorter than this.
const FEW: usize = 64;

/// A channel, by its connection and number.
pub(super) type ChannelKey = (u64, u16);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Channels(FxHashMap<ChannelKey, Channel>);

/// One channel's consumers, gets and questions, by their numbers, and messages.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Channel {
    pub(super) consumers: BTreeSet<u64>,
    pub(super) gets: BTreeSet<u64>,
    pub(super) questions: BTreeSet<u64>,
    /// Offsets of the messages that it got and may still have.
    given: Vec<u64>,
    /// At this length the list is cleaned up.
    full: usize,
}

impl Channels {
    pub(super) fn of(&mut self, channel: ChannelKey) -> &mut Channel {
        self.0.entry(channel).or_default()
    }

    /// Removes something that a channel had. A channel with nothing left is forgotten, as the queue
    /// is not told when a channel closes that only asked questions.
    pub(super) fn end(&mut self, channel: ChannelKey, remove: impl FnOnce(&mut Channel)) {
        let Some(known) = self.0.get_mut(&channel) else { return };
        remove(known);
        if known.is_idle() {
            self.0.remove(&channel);
        }
    }

    /// The channel is closed. Returns what it had.
    pub(super) fn close(&mut self, channel: ChannelKey) -> Channel {
        self.0.remove(&channel).unwrap_or_default()
    }

    /// A message is on its way to a channel. `holds` says whether the channel still has a given
    /// message.
    pub(super) fn give(&mut self, key: ConsumerKey, offset: u64, holds: impl Fn(u64) -> bool) {
        let channel = self.of((key.connection, key.channel));
        if channel.given.len() >= channel.full.max(FEW) {
            channel.given.retain(|offset| holds(*offset));
            channel.full = channel.given.len() * 2;
        }
        channel.given.push(offset);
    }

    /// The messages that a channel may still have, by ascending offset.
    pub(super) fn given(&self, channel: ChannelKey) -> Vec<u64> {
        self.0.get(&channel).map(Channel::given).unwrap_or_default()
    }
}

impl Channel {
    fn is_idle(&self) -> bool {
        self.consumers.is_empty() && self.gets.is_empty() && self.questions.is_empty() && self.given.is_empty()
    }

    pub(super) fn given(&self) -> Vec<u64> {
        let mut given = self.given.clone();
        given.sort_unstable();
        // A message may have been delivered to it twice.
        given.dedup();
        given
    }
}

#[cfg(test)]
mod tests {
    use warren_replication::types::{Boot, Incarnation, NodeId, Process};

    use super::*;

    #[test]
    fn who_only_asked_leaves_nothing_behind() {
        let mut channels = Channels::default();
        for connection in 0..1_000 {
            channels.of((connection, 1)).questions.insert(connection);
            channels.end((connection, 1), |channel| _ = channel.questions.remove(&connection));
        }
        assert!(channels.0.is_empty());
    }

    #[test]
    fn what_a_channel_had_is_forgotten_as_it_takes_more() {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        let key = ConsumerKey { process, connection: 1, channel: 2, number: 3 };
        let mut channels = Channels::default();
        for offset in 0..100_000 {
            channels.give(key, offset, |held| held + 10 > offset);
        }
        let given = channels.given((1, 2));
        assert!(given.len() <= FEW, "{}", given.len());
        assert_eq!(given[given.len() - 10..], (99_990..100_000).collect::<Vec<_>>());
        assert!(channels.given((1, 3)).is_empty());
    }
}
