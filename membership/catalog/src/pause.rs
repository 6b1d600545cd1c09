//! Paused queues deliver nothing until an operator resumes them. A pause is a parameter that is named after its queue,
//! so a standby site copies it like any other.

use serde::{Deserialize, Serialize};

use super::command::Command;
use super::outcome::Change;
use super::parameters::ParameterKey;
use super::queues::Queue;
use super::refusal::Refusal;
use super::{Capability, Destination, State};

/// The component of the parameters.
pub const COMPONENT: &str = "paused-queue";

/// The user who paused a queue, and the time of the pause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pause {
    /// The user.
    pub by: String,
    /// Milliseconds since 1970.
    pub since: u64,
}

/// The key of a queue's pause.
#[must_use]
pub fn key(vhost: &str, queue: &str) -> ParameterKey {
    ParameterKey { component: COMPONENT.to_owned(), vhost: vhost.to_owned(), name: queue.to_owned() }
}

impl Pause {
    /// The command that pauses a queue.
    #[must_use]
    pub fn command(&self, vhost: &str, queue: &str) -> Command {
        // Text and numbers can always be written as JSON.
        Command::SetParameter { key: key(vhost, queue), value: serde_json::to_string(self).unwrap_or_default() }
    }
}

impl State {
    /// The pause of a queue, if it is paused.
    #[must_use]
    pub fn pause(&self, queue: &Queue) -> Option<Pause> {
        let is_possible = self.supports(Capability::Pauses) && queue.hidden_queue_of.is_none();
        let value = is_possible.then(|| self.parameters.get(&key(&queue.vhost, &queue.name)))??;
        Some(serde_json::from_str(value).unwrap_or_default())
    }

    /// Pauses a new partition of a topic whose other partitions are all paused.
    pub(super) fn inherit_pause(&mut self, vhost: &str, topic: &str, new: &Destination, changes: &mut Vec<Change>) {
        let Destination::Queue(new) = *new else { return };
        let others = self.ordered_bindings(vhost, topic).filter(|(_, id, _)| *id != new);
        let pauses: Option<Vec<Pause>> = others.map(|(_, _, queue)| self.pause(queue)).collect();
        let queue = self.queue(new).filter(|queue| self.pause(queue).is_none());
        if let Some((pause, queue)) = pauses.and_then(|mut pauses| pauses.pop()).zip(queue) {
            let key = key(vhost, &queue.name);
            let value = serde_json::to_string(&pause).unwrap_or_default();
            // It fails only for a queue that does not exist.
            let _ = self.set_parameter(&key, &value, changes);
        }
    }

    /// The changes of the partitions that a parameter pauses; none for other parameters.
    ///
    /// # Errors
    /// The parameter is a pause, and its queue does not exist.
    pub(super) fn paused_by(&self, key: &ParameterKey) -> Result<Vec<Change>, Refusal> {
        if key.component != COMPONENT || !self.supports(Capability::Pauses) {
            return Ok(Vec::new());
        }
        let (id, _) = self.queue_named(&key.vhost, &key.name)?;
        Ok(self.partitions(id).map(|(id, _)| Change::Queue(id)).collect())
    }
}
