//! The limits on a virtual host's sessions and retained messages: its own, and the node's for all virtual hosts.
//!
//! They are checked against this node's copy of the state, so records in flight can exceed them. Committed records are
//! always applied. The node's limit also covers its own retained messages in flight, and the subscriptions of its
//! connections.

use warren_convert::mqtt::Publication;

use crate::error::StateError;
use crate::follower::Follower;
use crate::record::Opened;
use crate::service::Node;

impl Node {
    /// Retained messages and subscriptions may fill the pool up to this many bytes, which leaves room for connections.
    fn ceiling(&self) -> u64 {
        self.memory.limit() as u64 / 4 * 3
    }

    /// The size that the retained messages of a virtual host can reach at most, if they have `bytes` now.
    pub(crate) fn retained_limit(&self, bytes: u64) -> u64 {
        self.settings.max_retained_size.min(bytes + self.room())
    }

    /// The bytes that are left for retained messages and subscriptions.
    pub(crate) fn room(&self) -> u64 {
        self.room_below(self.ceiling())
    }

    /// The bytes that may be added before the pool holds `ceiling` bytes.
    fn room_below(&self, ceiling: u64) -> u64 {
        ceiling.saturating_sub(self.memory.used() as u64)
    }
}

impl Follower {
    /// Checks that a message may be retained, and returns the bytes of memory that it would add.
    pub(crate) fn check_retained_size(&self, publication: &Publication<'_>) -> Result<u64, StateError> {
        let retained = &self.state.read().retained;
        let limit = self.node.settings.max_retained_size;
        if !retained.has_room_for(publication, limit) {
            return Err(self.exceeded("retained messages", "mqtt.max-retained-size", limit));
        }
        let growth = retained.growth(publication);
        if growth > self.node.room() {
            return Err(out_of_memory(self.node.ceiling()));
        }
        Ok(growth)
    }

    /// Checks that a connection may be opened.
    pub(crate) fn check_sessions_size(&self, opened: &Opened) -> Result<(), StateError> {
        let sessions = &self.state.read().sessions;
        let limit = self.node.settings.max_sessions_size;
        if !sessions.has_room_for(opened, limit) {
            return Err(self.exceeded("sessions", "mqtt.max-sessions-size", limit));
        }
        let ceiling = self.node.memory.limit() as u64;
        if !sessions.has_room_for(opened, sessions.bytes() + self.node.room_below(ceiling)) {
            return Err(out_of_memory(ceiling));
        }
        Ok(())
    }

    fn exceeded(&self, part: &str, option: &str, limit: u64) -> StateError {
        StateError::Limit(format!("the {part} of vhost '{}' would exceed {option} of {limit} bytes", self.vhost))
    }
}

fn out_of_memory(ceiling: u64) -> StateError {
    StateError::Limit(format!("the MQTT state of all vhosts would exceed {ceiling} bytes of this node's memory"))
}
