//! Declares, empties and deletes the queues of a run.

use warren_amqp::{FieldTable, Method, ShortStr, Value, queue};
use warren_amqp_client::{CHANNEL, Uri};

use super::LoadError;
use super::endpoints::connect;

/// The queues of a run.
#[derive(Clone, Debug)]
pub struct Topology {
    /// Prefix of their names, which a number follows.
    pub prefix: String,
    /// How many queues there are.
    pub queues: usize,
    /// Whether they are durable.
    pub durable: bool,
    /// Their arguments, such as `x-queue-type`.
    pub arguments: Vec<(String, Value)>,
}

impl Topology {
    /// The queue of the publisher or consumer with this number; they take the queues in turn.
    #[must_use]
    pub fn queue_of(&self, number: usize) -> ShortStr {
        self.name(number % self.queues.max(1))
    }

    fn name(&self, number: usize) -> ShortStr {
        ShortStr::truncated(&format!("{}-{number}", self.prefix))
    }

    /// Whether the queues are streams.
    #[must_use]
    pub fn has_streams(&self) -> bool {
        self.arguments.iter().any(|(name, value)| name == "x-queue-type" && value.as_str() == Some("stream"))
    }

    /// Whether the queues have several partitions, so that only message groups keep their order.
    #[must_use]
    pub fn has_partitions(&self) -> bool {
        self.arguments.iter().any(|(name, value)| name == "x-partitions" && value.as_i64() > Some(1))
    }

    /// Declares the queues and empties them.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub async fn declare(&self, uri: &Uri) -> Result<(), LoadError> {
        let mut client = connect(uri).await?;
        let arguments: FieldTable =
            self.arguments.iter().map(|(name, value)| (ShortStr::truncated(name), value.clone())).collect();
        for number in 0..self.queues {
            let queue = self.name(number);
            let declare = queue::Declare {
                queue: queue.clone(),
                durable: self.durable,
                arguments: arguments.clone(),
                ..Default::default()
            };
            let Method::QueueDeclareOk(_) = client.call(CHANNEL, &declare).await? else {
                return Err(client.unexpected("reply to queue.declare").into());
            };
            // Streams cannot be purged. What earlier runs have left in them counts as foreign.
            if self.has_streams() {
                continue;
            }
            let purge = queue::Purge { queue, ..Default::default() };
            let Method::QueuePurgeOk(_) = client.call(CHANNEL, &purge).await? else {
                return Err(client.unexpected("reply to queue.purge").into());
            };
        }
        Ok(client.close().await?)
    }

    /// Deletes the queues.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub async fn delete(&self, uri: &Uri) -> Result<(), LoadError> {
        let mut client = connect(uri).await?;
        for number in 0..self.queues {
            let delete = queue::Delete { queue: self.name(number), ..Default::default() };
            let Method::QueueDeleteOk(_) = client.call(CHANNEL, &delete).await? else {
                return Err(client.unexpected("reply to queue.delete").into());
            };
        }
        Ok(client.close().await?)
    }
}
