//! Compare-and-set for commands that are computed from the catalog.

use serde::{Deserialize, Serialize};

use super::arguments::group_size;
use super::command::Command;
use super::outcome::{Change, Outcome};
use super::parameters::ParameterKey;
use super::refusal::Refusal;
use super::{Capability, State};

/// The part of the catalog that a command is computed from. Its absence counts as a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The set of policies.
    Policies,
    /// The value of a parameter.
    Parameter(ParameterKey),
    /// A user's password, tags and limits.
    User(String),
    /// All users, with their permissions.
    Users,
    /// The limits of a vhost.
    VhostLimits(String),
    /// The arguments of a queue, by vhost and name. For a partition of a super stream, also the number of replicas
    /// of each partition, which a reassignment changes individually.
    QueueArguments(String, String),
    /// The target nodes of a queue, by vhost and name.
    Replicas(String, String),
}

impl State {
    /// Wraps a command so that it is refused as [`Refusal::Stale`] if the subject differs from what it is now. While
    /// some nodes do not support that, the command is returned unchanged.
    #[must_use]
    pub fn if_unchanged(&self, subject: &Subject, command: Command) -> Command {
        if !self.supports(Capability::AtomicUpdates) {
            return command;
        }
        Command::Conditional { subject: subject.clone(), expected: self.value_of(subject), command: Box::new(command) }
    }

    pub(super) fn apply_conditional(
        &mut self,
        subject: &Subject,
        expected: &[u8],
        command: &Command,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if self.value_of(subject) != expected {
            return Err(Refusal::Stale("a concurrent change came first: try again".to_owned()));
        }
        self.apply_into(command, changes)
    }

    /// The subject's value in the encoding of snapshots. All nodes must compute the same bytes, so a change of this
    /// function needs a new catalog version.
    fn value_of(&self, subject: &Subject) -> Vec<u8> {
        let encoded = match subject {
            Subject::Policies => postcard::to_stdvec(&self.policies.revision()),
            Subject::Parameter(key) => postcard::to_stdvec(&self.parameters.get(key)),
            Subject::User(name) => postcard::to_stdvec(
                &self.user(name).map(|user| (&user.password_hash, &user.tags, user.limits, user.limits.quota)),
            ),
            Subject::Users => postcard::to_stdvec(&self.users),
            Subject::VhostLimits(name) => {
                postcard::to_stdvec(&self.vhosts.get(name).map(|vhost| (vhost.limits, vhost.limits.quota)))
            }
            Subject::Replicas(vhost, name) => {
                postcard::to_stdvec(&self.queue_named(vhost, name).ok().map(|(id, queue)| (id, &queue.target)))
            }
            Subject::QueueArguments(vhost, name) => {
                postcard::to_stdvec(&self.queue_named(vhost, name).ok().map(|(id, queue)| {
                    let topic = self.super_stream_of(id).map(|topic| self.super_stream(vhost, topic));
                    let sizes = topic.into_iter().flatten().map(|(_, partition)| group_size(&partition.arguments));
                    (id, &*queue.arguments, sizes.collect::<Vec<_>>())
                }))
            }
        };
        // Every part of the state has an encoding.
        encoded.unwrap_or_default()
    }
}
