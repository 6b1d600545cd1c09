//! Prepared messages: the broker keeps a message back until the application has decided, and asks if
//! it does not. For applications whose database has no outbox here. Only Warren does this;
//! docs/delivery.md has the policy that a queue for prepared messages needs.

use std::future::Future;

use crate::consumer::{Failure, Running};
use crate::message::{Delivery, Message};
use crate::{Broker, SendError};

const ROUTING_KEY: &str = "x-routing-key";
const PREPARED: &str = "x-prepared";

/// What an application decides about a prepared message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It is published.
    Commit,
    /// It is dropped.
    Rollback,
    /// Not known yet: the broker asks again.
    Later,
}

/// A message that the broker keeps back. If this is dropped without a decision, the broker asks.
#[derive(Debug)]
#[must_use = "the message is only published once it is committed"]
pub struct Prepared {
    broker: Broker,
    queue: String,
    id: String,
    priority: Option<u8>,
}

impl Prepared {
    /// Has the message published. To be called after the application's own commit. If this fails,
    /// the broker asks later.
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
        let message = Message::to_queue(self.queue).id(self.id).with_a_key_of_its_own();
        let mut message = message.header(PREPARED, decision);
        // Otherwise it could overtake the message, or be overtaken.
        message.fields.priority = self.priority;
        self.broker.send(message).await
    }
}

impl Broker {
    /// Prepares a message in a queue for prepared messages. Once it is committed, the broker
    /// publishes it with its routing key to the exchange that the queue's policy names; the
    /// message's own exchange does not count.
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
        let queue = queue.into();
        let prepared = Prepared {
            broker: self.clone(),
            queue: queue.clone(),
            id: message.message_id().to_owned(),
            priority: message.fields.priority,
        };
        let mut message = message;
        let key = std::mem::replace(&mut message.routing_key, queue);
        message.exchange.clear();
        self.send(message.header(ROUTING_KEY, key)).await?;
        Ok(prepared)
    }

    /// Answers the broker's questions about messages that were prepared in `prepared` and not
    /// decided in time. They come in the queue `checks`, which the policy names. `decide` gets the
    /// message and looks whether the application has committed what belongs to it.
    ///
    /// The policy's `interval` should be longer than the application's transactions: a row that is
    /// not there may still be committed.
    pub fn answer_checks<F, R>(&self, checks: impl Into<String>, prepared: impl Into<String>, decide: F) -> Running
    where
        F: Fn(Delivery) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Decision, Failure>> + Send + 'static,
    {
        let (broker, queue) = (self.clone(), prepared.into());
        self.consumer(checks).run(move |question| {
            let (broker, queue) = (broker.clone(), queue.clone());
            let (id, priority) = (question.message_id().to_owned(), question.fields.priority);
            let decided = decide(question);
            async move {
                let prepared = Prepared { broker, queue, id, priority };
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
