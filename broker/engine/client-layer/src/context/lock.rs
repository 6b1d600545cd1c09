//! Names that only one connection in a virtual host may hold. The lock is an exclusive queue, so it ends with its
//! connection.

use std::time::Duration;

use tokio::time::Instant;
use warren_broker::monitoring::events::BROKER;
use warren_broker::ports::ProposalError;
use warren_catalog::{Arguments, Command, DeclareQueue, Refusal, Value};

use super::Context;
use crate::ChannelError;

/// How long to wait for the holder to close, or for the failure of its node to be detected. A client that fails over
/// reconnects sooner than that is detected.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Context {
    /// Locks a queue name until the connection closes, without checking permissions. Use a name that begins with `amq.`,
    /// which clients cannot declare. Returns false if a connection on a live node holds the name.
    ///
    /// The connection must be [closed](crate::connection::Connection::close) afterwards, even after an error.
    ///
    /// # Errors
    /// The virtual host has reached its limit of queues, or the catalog is unavailable.
    pub async fn lock_name(&mut self, name: &str) -> Result<bool, ChannelError> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while Instant::now() < deadline {
            let live = self.broker().live();
            let holder =
                self.broker().catalog().queue_named(&self.info.vhost, name).ok().map(|(id, it)| (id, it.exclusive));
            match holder {
                Some((queue, Some(owner))) if !live.contains(&owner.process) => {
                    self.broker().propose(BROKER, Command::DeleteQueue { queue, compared: None }).await?;
                }
                Some(_) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                None => {}
            }
            let declare = DeclareQueue {
                vhost: self.info.vhost.clone(),
                name: name.to_owned(),
                server_named: true,
                durable: false,
                exclusive: true,
                auto_delete: false,
                // It must not store messages.
                arguments: Arguments::from([("x-max-length".to_owned(), Value::U8(0))]),
                owner: self.owner(),
                live,
            };
            self.owns_queues = true;
            match self.broker().propose(&self.access.user, Command::DeclareQueue(declare)).await {
                Ok(_) => return Ok(true),
                Err(ProposalError::Refused(Refusal::Locked(_))) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }
}
