//! Deduplication for queues whose keys hold only while their message is queued
//! ([`Rules::releases_keys`]).
//!
//! The log records such a key like any other and never releases it. The leader instead indexes the keys
//! of the messages in the queue, and overrides the log for every other key. The index is derived from
//! the messages alone, so a new leader rebuilds it and holds publishes back until then.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use warren_queue::Rules;
use warren_queue_messages::ToLeader;
use warren_replication::keys::Key;
use warren_replication::message::Message;
use warren_replication::step::Terms;
use warren_replication::types::{Process, Session};

use super::{Leader, Log};
use crate::cluster_view::ClusterView;
use crate::dedup_keys;

/// The keys of the messages in the queue, at most `x-cache-size` of them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct QueuedKeys {
    by_offset: BTreeMap<u64, Key>,
    by_key: BTreeSet<(Key, u64)>,
}

impl QueuedKeys {
    pub(super) fn insert(&mut self, rules: &Rules, offset: u64, message: &Message) {
        let Some(limits) = rules.deduplicate.filter(|_| rules.releases_keys) else { return };
        let Some(key) = dedup_keys::own(rules, message) else { return };
        self.by_offset.insert(offset, key);
        self.by_key.insert((key, offset));
        if self.by_offset.len() > limits.values as usize
            && let Some((oldest, key)) = self.by_offset.pop_first()
        {
            self.by_key.remove(&(key, oldest));
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if let Some(key) = self.by_offset.remove(&offset) {
            self.by_key.remove(&(key, offset));
        }
    }

    /// The messages with this key, newest first. All but one are usually leaving.
    fn offsets(&self, key: Key) -> impl Iterator<Item = u64> {
        self.by_key.range((key, 0)..=(key, u64::MAX)).rev().map(|(_, offset)| *offset)
    }
}

/// Publishes that wait for the index, and the ends of sessions behind them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct HeldPublishes {
    messages: VecDeque<(Process, ToLeader)>,
    /// The sessions that have publishes here and no end behind them.
    sessions: BTreeSet<Session>,
    bytes: usize,
}

impl Leader {
    fn lacks_keys(&self) -> bool {
        self.queue.is_none() || self.intake.has_more()
    }

    /// Holds a publish back while the index is incomplete. Returns the message if it can be handled
    /// now. Publishes beyond a limit are dropped, and their entry nodes send them again.
    pub(super) fn hold_for_keys(&mut self, from: Process, message: ToLeader, limit: usize) -> Option<ToLeader> {
        if !self.rules.releases_keys || !self.lacks_keys() && self.held_publishes.messages.is_empty() {
            return Some(message);
        }
        let held = &mut self.held_publishes;
        match &message {
            ToLeader::Publish { .. } if held.bytes >= limit => return None,
            ToLeader::Publish { session, messages, .. } => {
                held.sessions.insert(*session);
                held.bytes +=
                    messages.iter().map(|(_, message)| size_of::<Message>() + message.weight()).sum::<usize>();
            }
            // A session that ends before its held publishes would not recognize them as repeated.
            ToLeader::EndSession { session } if held.sessions.remove(session) => {}
            _ => return Some(message),
        }
        held.messages.push_back((from, message));
        None
    }

    /// Handles the held publishes once the index is complete.
    pub(super) fn resume_publishes(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        if !self.held_publishes.messages.is_empty() && !self.lacks_keys() {
            for (from, message) in std::mem::take(&mut self.held_publishes).messages {
                self.message(from, message, log, cluster);
            }
        }
    }

    /// Releases those of the queue's own keys in `terms` that no queued message has.
    pub(super) fn release_keys(&self, terms: &mut Terms, log: &Log<'_>) {
        let Some(queue) = self.queue.as_ref().filter(|_| self.rules.releases_keys) else { return };
        // A dead letter releases its key before it is settled, because it may be routed back here first.
        let is_queued = |offset: u64| !queue.is_leaving(offset) && !log.queue_state().doomed().contains(offset);
        let own = terms.keys.iter().filter_map(|keys| keys.first()).map(|(key, _)| *key);
        terms.released = own.filter(|key| !self.intake.keys.offsets(*key).any(is_queued)).collect();
    }
}
