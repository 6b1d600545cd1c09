//! Connects links to brokers. A URI without a host refers to the broker in this process.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use warren_amqp_client::{Client, ClientError, ConnectOptions, Socket, Transport, Uri};
use warren_amqp10_client::Session;
use warren_broker::authorization::Principal;
use warren_broker::sites::identity::LINK_PRODUCT;

use super::memory::LinkMemory;

/// The heartbeat interval in seconds. It is short, because a dead link's messages are not requeued until the broker
/// detects the failure.
const HEARTBEAT: u16 = 5;
/// How long a broker may be silent before the link tries another one: two heartbeats.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The broker in this process, as its own links reach it.
pub trait OwnBroker: Send + Sync + 'static {
    /// Serves a link's connection in a task of its own until one side closes it. The link has the
    /// rights of `owner`. With `origins`, it states where at another site each message comes from.
    fn serve_link(&self, stream: UnixStream, owner: Principal, origins: bool);
}

/// Connects links to brokers.
#[derive(Clone)]
pub struct Connector {
    local: Option<Arc<dyn OwnBroker>>,
    pub(super) memory: Arc<LinkMemory>,
    owner: Principal,
    origins: bool,
}

impl Connector {
    /// For links that run within this broker, with the operator's rights.
    #[must_use]
    pub fn of(broker: Arc<dyn OwnBroker>, memory: LinkMemory) -> Self {
        Self { local: Some(broker), memory: Arc::new(memory), owner: Principal::Operator, origins: false }
    }

    /// For links that run outside of a broker.
    #[must_use]
    pub fn remote() -> Self {
        Self { local: None, memory: Arc::new(LinkMemory::unlimited()), owner: Principal::Operator, origins: false }
    }

    /// For a link that has the rights of `owner` in this broker.
    pub(super) fn acting_as(&self, owner: &Principal) -> Self {
        Self { owner: owner.clone(), ..self.clone() }
    }

    /// For links that publish the messages of another cluster here in their stored form, each with its origin. The broker
    /// accepts that from such links only.
    #[must_use]
    pub fn bringing_origins(&self) -> Self {
        Self { origins: true, ..self.clone() }
    }

    /// Connects one end of the link called `name`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn connect(&self, uri: &Uri, name: &str) -> Result<Client, ClientError> {
        let (socket, options) = self.dial(uri, name).await?;
        Client::open(socket, &options).await
    }

    /// Like [`Self::connect`], for AMQP 1.0.
    pub(super) async fn connect_amqp10(&self, uri: &Uri, name: &str) -> Result<Session, ClientError> {
        let (socket, options) = self.dial(uri, name).await?;
        Session::open(socket, &options).await
    }

    async fn dial(&self, uri: &Uri, name: &str) -> Result<(Socket, ConnectOptions), ClientError> {
        let name = Some(name.to_owned());
        let options = ConnectOptions { product: LINK_PRODUCT, name, heartbeat: HEARTBEAT, timeout: TIMEOUT };
        let Some(broker) = self.local.as_ref().filter(|_| uri.is_local()) else {
            return Ok((Socket::connect(uri, TIMEOUT).await?, options));
        };
        let failed = |error: io::Error| ClientError::Io { uri: uri.clone().into(), error };
        let (ours, theirs) = UnixStream::pair().map_err(failed)?;
        broker.serve_link(theirs, self.owner.clone(), self.origins);
        // Both ends are in this process, so heartbeats are pointless.
        Ok((Socket::new(Transport::Local(ours), uri), ConnectOptions { heartbeat: 0, ..options }))
    }
}
