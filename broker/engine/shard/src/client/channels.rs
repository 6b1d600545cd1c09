//! An index of each channel's consumers, requests and deliveries, so that the cost of closing a channel depends only on
//! that channel.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue_messages::ConsumerKey;

/// A channel's list of messages is not cleaned up while it is shorter than this.
const MIN_CLEANUP: usize = 64;

/// A channel, by its connection and number.
pub(super) type ChannelKey = (u64, u16);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Channels(FxHashMap<ChannelKey, Channel>);

/// The numbers of one channel's consumers, gets and queries, and its deliveries.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Channel {
    pub(super) consumers: BTreeSet<u64>,
    pub(super) gets: BTreeSet<u64>,
    pub(super) queries: BTreeSet<u64>,
    /// The offsets of the delivered messages that it may still hold.
    delivered: Vec<u64>,
    /// At this length the list is cleaned up.
    full: usize,
}

impl Channels {
    pub(super) fn of(&mut self, channel: ChannelKey) -> &mut Channel {
        self.0.entry(channel).or_default()
    }

    /// Removes an item of a channel. An empty channel is dropped, because the queue is not notified when a channel
    /// closes that has only sent queries.
    pub(super) fn end(&mut self, channel: ChannelKey, remove: impl FnOnce(&mut Channel)) {
        let Some(known) = self.0.get_mut(&channel) else { return };
        remove(known);
        if known.is_idle() {
            self.0.remove(&channel);
        }
    }

    /// Removes and returns a closed channel.
    pub(super) fn close(&mut self, channel: ChannelKey) -> Channel {
        self.0.remove(&channel).unwrap_or_default()
    }

    /// Records a delivery to a channel. `holds` determines whether the channel still holds an earlier one.
    pub(super) fn record_delivery(&mut self, key: ConsumerKey, offset: u64, holds: impl Fn(u64) -> bool) {
        let channel = self.of((key.connection, key.channel));
        if channel.delivered.len() >= channel.full.max(MIN_CLEANUP) {
            channel.delivered.retain(|offset| holds(*offset));
            channel.full = channel.delivered.len() * 2;
        }
        channel.delivered.push(offset);
    }

    /// The messages that a channel may still have, by ascending offset.
    pub(super) fn delivered(&self, channel: ChannelKey) -> Vec<u64> {
        self.0.get(&channel).map(Channel::delivered).unwrap_or_default()
    }
}

impl Channel {
    fn is_idle(&self) -> bool {
        self.consumers.is_empty() && self.gets.is_empty() && self.queries.is_empty() && self.delivered.is_empty()
    }

    pub(super) fn delivered(&self) -> Vec<u64> {
        let mut delivered = self.delivered.clone();
        delivered.sort_unstable();
        // A message may have been delivered to it twice.
        delivered.dedup();
        delivered
    }
}

#[cfg(test)]
mod tests {
    use warren_types::{Boot, Incarnation, NodeId, Process};

    use super::*;

    #[test]
    fn a_channel_with_only_queries_leaves_no_state() {
        let mut channels = Channels::default();
        for connection in 0..1_000 {
            channels.of((connection, 1)).queries.insert(connection);
            channels.end((connection, 1), |channel| _ = channel.queries.remove(&connection));
        }
        assert!(channels.0.is_empty());
    }

    #[test]
    fn settled_deliveries_are_pruned_as_new_ones_arrive() {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        let key = ConsumerKey { process, connection: 1, channel: 2, number: 3 };
        let mut channels = Channels::default();
        for offset in 0..100_000 {
            channels.record_delivery(key, offset, |held| held + 10 > offset);
        }
        let delivered = channels.delivered((1, 2));
        assert!(delivered.len() <= MIN_CLEANUP, "{}", delivered.len());
        assert_eq!(delivered[delivered.len() - 10..], (99_990..100_000).collect::<Vec<_>>());
        assert!(channels.delivered((1, 3)).is_empty());
    }
}
