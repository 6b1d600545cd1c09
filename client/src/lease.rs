//! A lease that the broker grants to one instance of an application at a time. It is an exclusive consumer of a queue,
//! and so expires with its connection.

use std::time::Duration;

use warren_amqp::{Method, basic, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError};

use crate::message::short;
use crate::topology::QUEUE;
use crate::{Broker, ConnectError};

/// The interval between attempts to acquire the lease.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the holder checks its connection's heartbeats.
const TICK: Duration = Duration::from_millis(500);
/// The reply code for a queue that already has an exclusive consumer, and for a missing permission.
const ACCESS_REFUSED: u16 = 403;
/// The part of the reply text that distinguishes the former.
const IN_USE: &str = "in exclusive use";

/// A named lease, which one instance of an application holds at a time. Dropping it releases the lease.
#[derive(Debug)]
#[must_use = "the lease is given back when this is dropped"]
pub struct Lease {
    client: Client,
}

impl Lease {
    /// Waits until this instance holds the lease with this name.
    ///
    /// # Errors
    /// The broker rejects the connection or sends an unexpected reply, or the name is too long.
    pub async fn acquire(broker: &Broker, name: &str) -> Result<Self, ConnectError> {
        let queue = short(QUEUE, &format!("lease.{name}"))?;
        loop {
            let mut client = broker.nodes().connect_with_retry(0).await?;
            let declare = queue::Declare { queue: queue.clone(), durable: true, ..Default::default() };
            let consume = basic::Consume { queue: queue.clone(), exclusive: true, ..Default::default() };
            let asked = async {
                // The broker logs every refused request, so wait until the lease looks free.
                while matches!(client.call(CHANNEL, &declare).await?, Method::QueueDeclareOk(ok) if ok.consumer_count > 0)
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                client.call(CHANNEL, &consume).await
            };
            match asked.await {
                Ok(Method::BasicConsumeOk(_)) => return Ok(Self { client }),
                Ok(_) => return Err(client.unexpected("reply to basic.consume").into()),
                Err(ClientError::Closed { code: ACCESS_REFUSED, text, .. }) if text.to_string().contains(IN_USE) => {}
                // A missing permission can be granted later, but nothing else would reveal why the holder never starts.
                Err(error @ ClientError::Closed { .. }) => {
                    tracing::warn!(%error, name, "the lease was refused; retrying")
                }
                Err(error) => tracing::debug!(%error, name, "cannot request the lease; retrying"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Completes when the lease is lost. Poll this for as long as the lease is held, because it also sends the
    /// heartbeats.
    pub async fn lost(&mut self) {
        loop {
            let turned = self.client.turn(tokio::time::sleep(TICK)).await;
            let alive = turned.and_then(|()| self.client.keep_alive());
            let read = alive.and_then(|()| {
                loop {
                    match self.client.next_frame() {
                        Ok(Some(frame)) if is_cancel(&frame.payload) => {
                            break Err(self.client.unexpected("end of the lease"));
                        }
                        Ok(Some(_)) => {}
                        Ok(None) => break Ok(()),
                        Err(error) => break Err(error),
                    }
                }
            });
            if let Err(error) = read {
                tracing::warn!(%error, "the lease is lost");
                return;
            }
        }
    }
}

fn is_cancel(payload: &warren_amqp::Payload) -> bool {
    matches!(payload, warren_amqp::Payload::Method(Method::BasicCancel(_)))
}
