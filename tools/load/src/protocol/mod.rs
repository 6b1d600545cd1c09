//! The protocol-specific halves of publishers and consumers.

mod amqp091;
mod amqp10;
pub(crate) mod mqtt;
mod stomp;

use std::ops::RangeInclusive;
use std::pin::Pin;

use bytes::Bytes;
use serde::Serialize;
use warren_amqp_client::{ClientError, Connection};

use crate::endpoints::Endpoints;
use crate::{ConsumerPlan, Groups, LoadError, PublisherPlan, Stamp};

/// The protocol of publishers and consumers. Message groups and streams need AMQP 0-9-1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// AMQP 0-9-1.
    #[default]
    Amqp091,
    /// AMQP 1.0, with addresses of the form `/queues/NAME`.
    Amqp10,
    /// STOMP 1.2, with destinations of the form `/amq/queue/NAME`.
    Stomp,
    /// MQTT 5, with the topic `NAME`. Messages are stored only once their consumer has subscribed.
    Mqtt,
}

type Closing = Pin<Box<dyn Future<Output = Result<(), ClientError>> + Send>>;

/// A publisher's connection. Its messages count from 1.
pub trait Sender: Send {
    /// The connection, for its turns.
    fn connection(&mut self) -> &mut dyn Connection;

    /// The number of bytes that wait to be written.
    fn unsent(&self) -> usize;

    /// Whether the broker's flow control allows another message.
    fn has_credit(&self) -> bool {
        true
    }

    /// Queues a message. `sequence` selects its group.
    ///
    /// # Errors
    /// The connection has failed.
    fn send(&mut self, sequence: u64, body: Bytes) -> Result<(), ClientError>;

    /// The next messages that have an answer, and whether it is a confirm. They may have been answered before.
    ///
    /// # Errors
    /// The connection has failed.
    fn next_answer(&mut self) -> Result<Option<(RangeInclusive<u64>, bool)>, ClientError>;

    /// Closes the connection gracefully.
    fn close(self: Box<Self>) -> Closing;
}

/// An event on a consumer's connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    /// A delivery.
    Message {
        /// The stamp, if the body has one.
        stamp: Option<Stamp>,
        /// Whether the broker marked it as redelivered.
        redelivered: bool,
    },
    /// The broker cancelled the consumer.
    Cancellation,
}

/// A consumer's connection.
pub trait Receiver: Send {
    /// The connection, for its turns.
    fn connection(&mut self) -> &mut dyn Connection;

    /// The next event that has arrived.
    ///
    /// # Errors
    /// The connection has failed.
    fn next(&mut self) -> Result<Option<Received>, ClientError>;

    /// Acknowledges all complete messages if they need it, and returns whether any is new.
    fn acknowledge(&mut self) -> bool;

    /// Closes the connection gracefully.
    fn close(self: Box<Self>) -> Closing;
}

pub(crate) async fn sender(
    endpoints: &Endpoints,
    plan: &PublisherPlan,
    groups: Option<&Groups>,
) -> Result<Box<dyn Sender>, LoadError> {
    Ok(match plan.protocol {
        Protocol::Amqp091 => Box::new(amqp091::Publishing::open(endpoints.connect().await?, plan, groups).await?),
        Protocol::Amqp10 => Box::new(amqp10::Publishing::open(endpoints.socket().await?, plan).await?),
        Protocol::Stomp => Box::new(stomp::Publishing::open(endpoints.socket().await?, plan).await?),
        Protocol::Mqtt => Box::new(mqtt::Publishing::open(endpoints.socket().await?, plan).await?),
    })
}

pub(crate) async fn receiver(endpoints: &Endpoints, plan: &ConsumerPlan) -> Result<Box<dyn Receiver>, LoadError> {
    Ok(match plan.protocol {
        Protocol::Amqp091 => Box::new(amqp091::Consuming::open(endpoints.connect().await?, plan).await?),
        Protocol::Amqp10 => Box::new(amqp10::Consuming::open(endpoints.socket().await?, plan).await?),
        Protocol::Stomp => Box::new(stomp::Consuming::open(endpoints.socket().await?, plan).await?),
        Protocol::Mqtt => Box::new(mqtt::Consuming::open(endpoints.socket().await?, plan).await?),
    })
}

impl PublisherPlan {
    /// Makes one attempt to connect to the first URI, for a caller that drives the connection itself.
    ///
    /// # Errors
    /// The broker is unreachable or refuses.
    pub async fn connect(&self) -> Result<Box<dyn Sender>, LoadError> {
        sender(&Endpoints::new(&self.uris, true, self.timeout), self, None).await
    }
}

impl ConsumerPlan {
    /// Makes one attempt to connect to the first URI, for a caller that drives the connection itself.
    ///
    /// # Errors
    /// The broker is unreachable or refuses.
    pub async fn connect(&self) -> Result<Box<dyn Receiver>, LoadError> {
        receiver(&Endpoints::new(&self.uris, true, self.timeout), self).await
    }
}
