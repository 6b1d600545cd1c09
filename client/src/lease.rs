//! A lease that the broker gives to one of several instances of an application: the exclusive place
//! of a consumer at a queue. It ends with the connection.

use std::time::Duration;

use warren_amqp::{Method, basic, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError};

use crate::message::short;
use crate::topology::QUEUE;
use crate::{Broker, ConnectError};

/// How often an instance without the lease asks for it.
const ASK: Duration = Duration::from_secs(1);
/// How often the holder looks after its connection.
const TICK: Duration = Duration::from_millis(500);
/// The reply code for a queue that somebody else has for himself.
const ACCESS_REFUSED: u16 = 403;

/// The lease. It is given back when this is dropped.
#[derive(Debug)]
#[must_use = "the lease is given back when this is dropped"]
pub struct Lease {
    client: Client,
}

impl Lease {
    /// Waits until this instance has the lease of that name.
    ///
    /// # Errors
    /// The broker does not let this application in, or have the lease's queue; or the name is too
    /// long.
    pub async fn acquire(broker: &Broker, name: &str) -> Result<Self, ConnectError> {
        let queue = short(QUEUE, &format!("lease.{name}"))?;
        loop {
            let mut client = broker.nodes().connect_at_last(0).await?;
            let declare = queue::Declare { queue: queue.clone(), durable: true, ..Default::default() };
            let consume = basic::Consume { queue: queue.clone(), exclusive: true, ..Default::default() };
            let asked = async {
                client.call(CHANNEL, &declare).await?;
                client.call(CHANNEL, &consume).await
            };
            match asked.await {
                Ok(Method::BasicConsumeOk(_)) => return Ok(Self { client }),
                Ok(_) => return Err(client.unexpected("answer to basic.consume").into()),
                Err(ClientError::Closed { code: ACCESS_REFUSED, .. }) => {}
                Err(error) => tracing::debug!(%error, name, "the lease cannot be asked for"),
            }
            tokio::time::sleep(ASK).await;
        }
    }

    /// Ends when the lease is lost. To be polled while it is held.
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
