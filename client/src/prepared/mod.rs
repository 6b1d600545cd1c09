//! Prepared messages: the broker holds a message until the application commits or rolls it back, and sends a check-back
//! if no decision arrives. A [`PreparedSender`] answers check-backs itself. With [`Broker::prepare`], the application
//! does. Both require Warren; docs/applications/delivery.md describes the policy for a queue of prepared messages.

mod sender;

use std::future::Future;

pub use self::sender::{PrepareError, PreparedSender, Store};
use crate::consumer::{Failure, Running};
use crate::message::{Delivery, Message};
use crate::{Broker, SendError};

const ROUTING_KEY: &str = "x-routing-key";
const PREPARED: &str = "x-prepared";
/// Distinguishes the attempts to prepare a message with one id, so that a decision applies to one of them.
const ATTEMPT: &str = "x-prepared-attempt";

/// The application's answer to a check-back for a prepared message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Publish the message.
    Commit,
    /// Discard the message.
    Rollback,
    /// The outcome is not known yet. The broker checks again later.
    Later,
}

/// A message that the broker holds until it is committed or rolled back. If this value is dropped without a decision,
/// the broker sends a check-back.
#[derive(Debug)]
#[must_use = "the message is only published once it is committed"]
pub struct Prepared {
    broker: Broker,
    queue: String,
    id: String,
    attempt: Option<String>,
    priority: Option<u8>,
}

impl Prepared {
    /// Publishes the message. Call this after the application's own transaction has committed. If this fails, the
    /// broker sends a check-back later.
    ///
    /// # Errors
    /// See [`SendError`].
    pub async fn commit(self) -> Result<(), SendError> {
        self.decide("commit").await
    }

    /// Discards the message. Call this only if the transaction certainly did not commit. After a failed
    /// COMMIT, drop this value instead, which leaves the decision to the check-back.
    ///
    /// # Errors
    /// See [`SendError`].
    pub async fn rollback(self) -> Result<(), SendError> {
        self.decide("rollback").await
    }

    async fn decide(self, decision: &str) -> Result<(), SendError> {
        let message = Message::to_queue(self.queue).id(self.id).with_new_deduplication_key();
        let mut message = message.header(PREPARED, decision);
        if let Some(attempt) = self.attempt {
            message = message.header(ATTEMPT, attempt);
        }
        // With another priority, the decision and the message could be reordered.
        message.fields.priority = self.priority;
        self.broker.send(message).await
    }
}

impl Broker {
    /// Stores a message in a queue for prepared messages. When the message is committed, the broker publishes it with
    /// its routing key to the exchange that the queue's policy names. The message's own exchange is ignored.
    ///
    /// ```no_run
    /// # async fn commit_the_order() -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn is_committed(id: &str) -> Result<bool, std::io::Error> { Ok(true) }
    /// # async fn example(broker: warren_client::Broker) -> Result<(), Box<dyn std::error::Error>> {
    /// use warren_client::{Decision, Message};
    ///
    /// // Answers for processes that died before they had decided.
    /// let checks = broker.answer_checks("orders.checks", "prepared.orders", async |order| {
    ///     Ok(if is_committed(order.message_id()).await? { Decision::Commit } else { Decision::Rollback })
    /// });
    ///
    /// let prepared = broker.prepare("prepared.orders", Message::to("orders", "order.new").id("17")).await?;
    /// // A COMMIT that returns an error may have taken effect, so do not roll the message back. Dropping
    /// // it leaves the decision to the check-back.
    /// commit_the_order().await?;
    /// prepared.commit().await?;
    /// # checks.stop().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`SendError`].
    pub async fn prepare(&self, queue: impl Into<String>, message: Message) -> Result<Prepared, SendError> {
        self.prepare_attempt(queue.into(), message, uuid::Uuid::now_v7().to_string()).await
    }

    async fn prepare_attempt(&self, queue: String, message: Message, attempt: String) -> Result<Prepared, SendError> {
        let prepared = Prepared {
            broker: self.clone(),
            queue: queue.clone(),
            id: message.message_id().to_owned(),
            attempt: Some(attempt.clone()),
            priority: message.fields.priority,
        };
        let mut message = message;
        let key = std::mem::replace(&mut message.routing_key, queue);
        message.exchange.clear();
        self.send(message.header(ROUTING_KEY, key).header(ATTEMPT, attempt)).await?;
        Ok(prepared)
    }

    /// Starts a consumer that answers check-backs for messages that were prepared in the queue `prepared` and not
    /// decided in time. Check-backs arrive in the queue `checks`, which the policy names. `decide` receives the
    /// message, and must look up whether the corresponding transaction has committed.
    ///
    /// A missing row does not prove a rollback, because its transaction may still be open. docs/applications/delivery.md describes a
    /// safe lookup, which [`PreparedSender`] implements.
    pub fn answer_checks<F, R>(&self, checks: impl Into<String>, prepared: impl Into<String>, decide: F) -> Running
    where
        F: Fn(Delivery) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Decision, Failure>> + Send + 'static,
    {
        let broker = self.clone();
        let queue = prepared.into();
        self.consumer(checks).run(move |question| {
            let broker = broker.clone();
            let queue = queue.clone();
            let id = question.message_id().to_owned();
            let priority = question.fields.priority;
            let attempt = attempt(&question).map(str::to_owned);
            let decided = decide(question);
            async move {
                let prepared = Prepared { broker, queue, id, attempt, priority };
                match decided.await? {
                    Decision::Commit => prepared.commit().await?,
                    Decision::Rollback => prepared.rollback().await?,
                    Decision::Later => {}
                }
                Ok(())
            }
        })
    }
}

fn attempt(check_back: &Delivery) -> Option<&str> {
    check_back.header(ATTEMPT)?.as_str()
}
