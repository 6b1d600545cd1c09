//! Checks and changes the catalog as a connection's user, in futures that do not borrow the connection.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::operations::{Access, Change, OperationError, Operations, Present};
use warren_broker::ports::{Broker, ProposalError};
use warren_catalog::{Command, DeclareQueue, Outcome, Owner, Refusal};
use warren_types::QueueId;

use super::{Context, no_lease};
use crate::channel::Declare;
use crate::error::ChannelError;

/// A connection's access to the catalog, for a protocol that runs several changes for one request. An LDAP or HTTP
/// backend is asked as needed.
///
/// A declaration of an exclusive queue must complete before the connection closes, or the queue may outlive it.
#[derive(Clone)]
pub struct Topology {
    broker: Arc<dyn Broker>,
    access: Access,
    owner: Owner,
    /// How long to wait for a lease.
    timeout: Duration,
}

impl Context {
    /// The catalog as this connection's user may change it. With `is_exclusive`, closing the connection deletes its
    /// exclusive queues, which costs a catalog write.
    pub fn topology(&mut self, is_exclusive: bool) -> Topology {
        self.owns_queues |= is_exclusive;
        let broker = Arc::clone(&self.clients.broker);
        let timeout = self.settings().confirm_timeout;
        Topology { broker, access: self.access.clone(), owner: self.owner(), timeout }
    }
}

impl Topology {
    /// Runs an operation against this node's copy of the catalog. It is repeated if a backend had to be asked.
    pub async fn check<T>(&self, operation: impl Fn(Operations<'_>) -> T) -> T {
        let Self { broker, access, owner, .. } = self;
        access.principal().resolve(|| operation(Operations { catalog: &broker.catalog(), access, owner: *owner })).await
    }

    /// Without a lease, this node's copy of the catalog cannot tell whether a change is needed.
    async fn await_lease(&self) -> Result<(), ChannelError> {
        tokio::time::timeout(self.timeout, self.broker.next_lease()).await.map_err(|_| no_lease())
    }

    /// Proposes the change that an operation returns, and waits until all nodes have applied it. Removing a binding that no
    /// longer exists succeeds.
    ///
    /// # Errors
    /// The operation's error, or the catalog's.
    pub async fn change(
        &self,
        operation: impl Fn(Operations<'_>) -> Result<Change, OperationError>,
    ) -> Result<(), ChannelError> {
        self.await_lease().await?;
        let Some(command) = self.check(operation).await? else { return Ok(()) };
        let is_removal = matches!(command, Command::Unbind(_));
        match self.broker.propose(&self.access.user, command).await {
            Err(ProposalError::Refused(Refusal::NotFound(_))) if is_removal => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Declares a queue with the given name. `passive` is ignored.
    ///
    /// # Errors
    /// The declaration is invalid or not permitted, conflicts with the existing queue, or the catalog is unavailable.
    pub async fn declare_queue(&self, declare: Declare) -> Result<QueueId, ChannelError> {
        self.await_lease().await?;
        let Declare { name, durable, exclusive, auto_delete, arguments, .. } = declare;
        let vhost = self.access.vhost.clone();
        let owner = self.owner;
        let live = self.broker.live();
        let declare =
            DeclareQueue { vhost, name, server_named: false, durable, exclusive, auto_delete, arguments, owner, live };
        let command = match self.check(|operations| operations.declare_queue(declare.clone())).await? {
            Present::Queue(queue, _) => return Ok(queue),
            Present::No(command) => Command::DeclareQueue(*command),
        };
        match self.broker.propose(&self.access.user, command).await? {
            Outcome::Queue { queue, .. } => Ok(queue),
            _ => Err(ChannelError::QueueDeleted(self.access.queue(&declare.name))),
        }
    }
}
