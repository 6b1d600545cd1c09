//! The first half of every move that an operator requests: stores copies of a queue's messages in their targets. The
//! caller then removes the originals of those that are stored.
//!
//! The copies are published in a session of the kind [`SessionKind::Move`]. The target's leader stores them regardless
//! of selectors and deduplication keys, and refuses them instead of removing any message.

use std::sync::Arc;

use warren_catalog::State;
use warren_convert::CODEC;
use warren_message::{Message, Sender};
use warren_types::{QueueId, SessionKind};

use super::local_channel::{Answer, LocalChannel};
use super::{moved_now, redrive};
use crate::ports::Broker;

/// The source and the destination of a move.
#[derive(Clone, Copy, Debug)]
pub struct Route<'a> {
    /// The virtual host of all queues.
    pub vhost: &'a str,
    /// The source queue.
    pub from: &'a str,
    /// The target queue. With `None`, a redrive returns each message to the queue in which it first died.
    pub to: Option<&'a str>,
    /// Whether the messages are restored to their form before they were dead-lettered.
    pub is_redrive: bool,
}

/// Why a message stays in its source queue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// A redrive has no target for the message.
    #[error("the queue in which it died is not known")]
    UnknownOrigin,
    /// Its target does not exist.
    #[error("queue '{0}' does not exist")]
    NoQueue(String),
    /// Its target is the source.
    #[error("it is already in queue '{0}'")]
    AlreadyThere(String),
    /// Its target has refused it, or an earlier message of the batch.
    #[error("queue '{0}' has no room: it is at a length limit, the TTL is 0, or it is a compacted stream")]
    NoRoom(String),
    /// Its target has not answered.
    #[error("queue '{0}' was deleted or has not confirmed it in time; an unconfirmed copy may still arrive")]
    Unconfirmed(String),
}

impl Obstacle {
    /// Whether the move has to stop, because later messages could overtake this one in its target.
    #[must_use]
    pub const fn stops_move(&self) -> bool {
        matches!(self, Self::NoRoom(_) | Self::Unconfirmed(_))
    }
}

impl Route<'_> {
    /// The name and the ID of a message's target, and the copy to publish there.
    fn plan(&self, catalog: &State, message: Message) -> Result<(String, QueueId, Message), Obstacle> {
        let (origin, mut message) = if self.is_redrive { redrive::revive(message) } else { (None, message) };
        let name = self.to.map(str::to_owned).or(origin).ok_or(Obstacle::UnknownOrigin)?;
        if name == self.from {
            return Err(Obstacle::AlreadyThere(name));
        }
        let Ok((queue, _)) = catalog.queue_named(self.vhost, &name) else { return Err(Obstacle::NoQueue(name)) };
        let mut envelope = CODEC.envelope_of(&message);
        // Neither its publisher's identity, a deduplication key nor a selector may keep the queue from storing it.
        envelope.annotations.sender = Sender { history: Some(moved_now()), ..Sender::default() };
        message.envelope = envelope.encode();
        Ok((name, queue, message))
    }
}

/// Publishes one batch of stored messages, and returns for each whether its target has stored it. Each target, or each of
/// its partitions, stores a prefix of its messages. Requires `Capability::MoveSessions`.
pub async fn copy(broker: Arc<dyn Broker>, route: Route<'_>, messages: Vec<Message>) -> Vec<Result<(), Obstacle>> {
    let mut publishes = Vec::new();
    let mut targets = Vec::new();
    for message in messages {
        let planned = route.plan(&broker.catalog(), message);
        targets.push(planned.map(|(name, queue, message)| {
            publishes.push((vec![queue], message));
            name
        }));
    }
    let mut answers = LocalChannel::of_kind(broker, SessionKind::Move).publish(publishes).await.into_iter();
    let result = |target: Result<String, Obstacle>| {
        let name = target?;
        match answers.next() {
            Some(Answer::Confirmed) => Ok(()),
            Some(Answer::Refused | Answer::Missed) => Err(Obstacle::NoRoom(name)),
            Some(Answer::Unconfirmed) | None => Err(Obstacle::Unconfirmed(name)),
        }
    };
    targets.into_iter().map(result).collect()
}
