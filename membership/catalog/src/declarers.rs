//! Records the user who created each queue. The name is only shown: it grants nothing, and outlives its user.

use warren_types::QueueId;

use super::command::Command;
use super::outcome::{Change, Outcome};
use super::refusal::Refusal;
use super::{Capability, State};

/// The longest name that is recorded, in bytes. The names in access tokens have no limit of their own.
const MAX_NAME: usize = 255;

impl State {
    /// The command with the name of its user, if it may create queues and every node can record the name.
    #[must_use]
    pub fn attributed(&self, user: &str, command: Command) -> Command {
        let may_create = matches!(command, Command::DeclareQueue(_) | Command::SuperStream(_));
        match may_create && self.supports(Capability::QueueCreators) && user.len() <= MAX_NAME {
            true => Command::Attributed { user: user.to_owned(), command: Box::new(command) },
            false => command,
        }
    }

    /// The user who created a queue. Queues from before version 10 have none.
    #[must_use]
    pub fn declarer(&self, queue: QueueId) -> Option<&str> {
        self.declarers.get(&queue.base()).map(String::as_str)
    }

    pub(super) fn apply_attributed(
        &mut self,
        user: &str,
        command: &Command,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let before = changes.len();
        let outcome = self.apply_into(command, changes)?;
        for change in changes.iter().skip(before) {
            if let Change::QueueDeclared(id) = change
                && *id == id.base()
                && self.queues.contains_key(id)
            {
                self.declarers.insert(*id, user.to_owned());
            }
        }
        Ok(outcome)
    }
}
