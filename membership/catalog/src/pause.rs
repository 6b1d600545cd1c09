//! Paused queues deliver nothing until an operator resumes them. A pause is a parameter that is named after its queue,
//! so a standby site copies it like any other.

use serde::{Deserialize, Serialize};

use super::State;
use super::command::Command;
use super::outcome::Change;
use super::parameters::ParameterKey;
use super::queues::Queue;
use super::refusal::Refusal;

/// The component of the parameters.
pub const COMPONENT: &str = "paused-queue";

/// Who paused a queue, and when.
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
    /// Whether all nodes honor pauses, and can remove chosen messages.
    #[must_use]
    pub const fn supports_pauses(&self) -> bool {
        self.version >= 10
    }

    /// The pause of a queue, if it is paused.
    #[must_use]
    pub fn pause(&self, queue: &Queue) -> Option<Pause> {
        let is_possible = self.supports_pauses() && queue.hidden_queue_of.is_none();
        let value = is_possible.then(|| self.parameters.get(&key(&queue.vhost, &queue.name)))??;
        Some(serde_json::from_str(value).unwrap_or_default())
    }

    /// The changes of the partitions that a parameter pauses; none for other parameters.
    ///
    /// # Errors
    /// The parameter is a pause, and its queue does not exist.
    pub(super) fn paused_by(&self, key: &ParameterKey) -> Result<Vec<Change>, Refusal> {
        if key.component != COMPONENT || !self.supports_pauses() {
            return Ok(Vec::new());
        }
        let (id, _) = self.queue_named(&key.vhost, &key.name)?;
        Ok(self.partitions(id).map(|(id, _)| Change::Queue(id)).collect())
    }
}
