//! Limits the work of a queue's selectors and browsers per turn, so that the shard's other queues continue.

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_selector::Selector;

use crate::cluster::Cluster;

/// The cost of examining a message, apart from its selector.
const MESSAGE_STEPS: usize = 64;

/// The steps that remain in this turn. The last message that is examined may exceed them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Allowance {
    left: usize,
    /// The steps that the current run leaves to later ones.
    reserved: usize,
}

impl Allowance {
    pub(crate) fn new(steps: usize) -> Self {
        Self { left: steps, reserved: 0 }
    }

    /// Begins a run of messages for one selector or reader. It may use half of the remaining steps, so that an
    /// expensive selector does not starve the others.
    pub(crate) fn begin_run(&mut self) {
        self.reserved = self.left / 2;
    }

    /// Whether the current run must continue in a later turn.
    pub(crate) fn is_spent(&self) -> bool {
        self.left <= self.reserved
    }

    /// Charges for a message that no selector examines.
    pub(crate) fn pass(&mut self) {
        self.left = self.left.saturating_sub(MESSAGE_STEPS);
    }

    /// Evaluates a selector, and charges for it.
    pub(crate) fn selects(&mut self, selector: &Selector, message: &Message, cluster: &Cluster) -> bool {
        let mut steps = MESSAGE_STEPS;
        let is_match = cluster.settings.codec.matches(selector, message, cluster.wall, &mut steps);
        self.left = self.left.saturating_sub(steps);
        is_match
    }
}
