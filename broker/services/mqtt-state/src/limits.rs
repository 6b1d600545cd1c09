//! The limits on a virtual host's sessions and retained messages: its own, and the node's for all virtual hosts.
//!
//! They are checked against this node's copy of the state, so records in flight can exceed them. Committed records are
//! always applied.

use warren_convert::mqtt::Publication;

use crate::error::StateError;
use crate::follower::Follower;
use crate::record::Opened;
use crate::service::Node;

impl Node {
    /// Retained messages are accepted while less than this many bytes of the pool are used, so that they leave room for
    /// connections.
    fn retained_ceiling(&self) -> u64 {
        self.memory.limit() as u64 / 4 * 3
    }

    /// The most bytes of retained messages that one virtual host can have.
    pub(crate) fn retained_limit(&self) -> u64 {
        self.settings.max_retained_size.min(self.retained_ceiling())
    }

    /// The bytes that may be added before the pool holds `ceiling` bytes.
    fn room_below(&self, ceiling: u64) -> u64 {
        ceiling.saturating_sub(self.memory.used() as u64)
    }
}

impl Follower {
    /// Checks that a message may be retained.
    pub(crate) fn check_retained_size(&self, publication: &Publication<'_>) -> Result<(), StateError> {
        let retained = &self.state.read().retained;
        let limit = self.node.settings.max_retained_size;
        if !retained.has_room_for(publication, limit) {
            return Err(self.exceeded("retained messages", "mqtt.max-retained-size", limit));
        }
        let ceiling = self.node.retained_ceiling();
        if !retained.has_room_for(publication, retained.bytes() + self.node.room_below(ceiling)) {
            return Err(out_of_memory(ceiling));
        }
        Ok(())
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
    StateError::Limit(format!(
        "the MQTT sessions and retained messages of all vhosts would exceed {ceiling} bytes of this node's memory"
    ))
}
