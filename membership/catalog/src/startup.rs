//! Decides which states of the catalog a starting node may act on (§5.6).
//!
//! A starting node replays states that are older than the data on its disk: one from before a move would make it
//! delete the moved replica. Every state that an earlier process acted on precedes this process's registration, so the
//! node ignores all states before that.

use warren_types::{Process, mutate};

use crate::{Change, State};

/// Identifies the registration of one process.
#[derive(Clone, Copy, Debug)]
pub struct Registration {
    /// The process.
    pub process: Process,
    /// See [`crate::Node::nonce`].
    pub nonce: u64,
}

/// How a node's shards and routes follow a new state of its catalog.
#[derive(Clone, Copy, Debug)]
pub enum Update<'a> {
    /// They adopt the whole state.
    Reset,
    /// They apply these changes.
    Changes(&'a [Change]),
}

impl Registration {
    /// The update for a new state, or `None` if the state is outdated. `changes` is `None` if a snapshot has replaced
    /// the state. `was_current` is whether an earlier call has returned an update.
    #[must_use]
    pub fn update<'a>(self, was_current: bool, state: &State, changes: Option<&'a [Change]>) -> Option<Update<'a>> {
        if was_current {
            return Some(changes.map_or(Update::Reset, Update::Changes));
        }
        let node = state.node(self.process.node);
        let is_registered = node.is_some_and(|node| node.process == self.process && node.nonce == self.nonce);
        mutate!(ActOnReplay: let is_registered = true);
        is_registered.then_some(Update::Reset)
    }
}
