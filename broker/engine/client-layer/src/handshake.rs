//! Opens a connection: authenticates the client, applies the limits, and checks its access to the virtual host.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;
use warren_broker::auth::refused;
use warren_broker::auth::{self, Credentials, LoginError};
use warren_broker::authorization::Principal;
use warren_broker::operations::{Access, OperationError, Visitor};
use warren_catalog::Refusal;
use warren_fields::FieldTable;
use warren_types::SessionKind;

use crate::clients::Clients;
use crate::connection::Connection;
use crate::context::Context;
use crate::error::LimitError;
use crate::events;
use crate::net::Peer;
use crate::report::{ConnectionInfo, Protocol, Tuning};
use crate::sasl::SaslError;

/// A connection that is not open yet.
pub struct Handshake {
    clients: Arc<Clients>,
    id: u64,
    origin: Origin,
    stop: CancellationToken,
}

enum Origin {
    Client(Peer),
    /// One of the node's own links, with its owner.
    Link(Principal, SessionKind),
}

/// The proof of a successful login, which only [`Handshake::authenticate`] creates.
#[derive(Debug)]
pub struct Login {
    protocol: &'static Protocol,
    mechanism: String,
    pub(crate) principal: Principal,
}

/// The parameters with which a client opens its connection.
#[derive(Debug, Default)]
pub struct Open<'a> {
    /// The virtual host.
    pub vhost: &'a str,
    /// The properties that the client sent about itself.
    pub properties: FieldTable,
    /// The negotiated limits.
    pub tuning: Tuning,
    /// Set if the client is a link from another cluster.
    pub visitor: Option<Visitor>,
}

/// Why a login failed. The reason is logged, and must not be revealed to the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthenticationError {
    /// The client's response is malformed.
    #[error(transparent)]
    Sasl(SaslError),
    /// The password, token or certificate was rejected, or the client is throttled.
    #[error(transparent)]
    Rejected(LoginError),
    /// The user may not connect from the client's address.
    #[error("the user may only connect from localhost (users.loopback-only)")]
    LoopbackOnly,
}

impl AuthenticationError {
    /// Whether a backend or the token signing keys were unavailable. Clients give up after wrong credentials, so a
    /// protocol must report this differently if it can.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Rejected(error) if error.is_transient())
    }
}

/// Why an authenticated client cannot open its connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The virtual host does not exist.
    #[error(transparent)]
    UnknownVhost(Refusal),
    /// A connection limit is reached.
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// The user has no permission for the virtual host.
    #[error(transparent)]
    AccessRefused(OperationError),
    /// The backend that decides on that permission has not answered.
    #[error(transparent)]
    BackendUnavailable(OperationError),
    /// This node or site does not serve the virtual host at present. The text says where to connect.
    #[error("{0}")]
    Redirected(String),
}

impl Handshake {
    /// Begins the handshake with a client, which has to log in. `stop` closes the connection.
    #[must_use]
    pub fn for_client(clients: Arc<Clients>, peer: Peer, stop: CancellationToken) -> Self {
        Self { id: clients.next_connection_id(), clients, origin: Origin::Client(peer), stop }
    }

    /// Begins the handshake with one of the node's own links. The link needs no login because its socket pair is
    /// private, and it has the permissions of `owner`. With `brings_origins`, each of its publishes is a message of another
    /// cluster in its stored form, with its origin.
    #[must_use]
    pub fn for_link(clients: Arc<Clients>, owner: Principal, brings_origins: bool, stop: CancellationToken) -> Self {
        let kind = if brings_origins { SessionKind::SiteLink } else { SessionKind::Client };
        Self { id: clients.next_connection_id(), clients, origin: Origin::Link(owner, kind), stop }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The node's client layer.
    #[must_use]
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// The client's endpoint; `None` for the node's own links.
    #[must_use]
    pub fn peer(&self) -> Option<&Peer> {
        match &self.origin {
            Origin::Client(peer) => Some(peer),
            Origin::Link(..) => None,
        }
    }

    /// Runs the protocol's side of the handshake. Returns `None` if it times out or the node stops.
    pub async fn with_timeout<T>(&self, negotiation: impl Future<Output = T>) -> Option<T> {
        let limited = timeout(self.clients.settings.handshake_timeout, negotiation);
        self.stop.run_until_cancelled(limited).await?.inspect_err(|_| debug!("handshake timed out")).ok()
    }

    /// Verifies the client's credentials, logs a failure, and publishes the login event. A malformed response counts as
    /// a failed login. The credentials of the node's own links are ignored.
    ///
    /// # Errors
    /// See [`AuthenticationError`].
    pub async fn authenticate(
        &self,
        protocol: &'static Protocol,
        mechanism: &str,
        credentials: Result<Credentials, SaslError>,
    ) -> Result<Login, AuthenticationError> {
        let login = |principal| Login { protocol, mechanism: mechanism.to_owned(), principal };
        let peer = match &self.origin {
            Origin::Client(peer) => peer,
            Origin::Link(owner, _) => {
                let broker = self.clients.broker();
                return Ok(login(owner.for_link(&broker.catalog(), broker.backends())));
            }
        };
        let broker = self.clients.broker();
        let ip = peer.address.ip();
        let (user, error) = match credentials {
            Err(error) => (String::new(), AuthenticationError::Sasl(error)),
            Ok(credentials) => {
                let claimed = credentials.user.clone();
                match auth::identify(broker, credentials, ip).await {
                    Err(error) => (claimed, AuthenticationError::Rejected(error)),
                    Ok(user) if user.is_allowed_from(&self.clients.settings.loopback_users, ip) => {
                        events::login(broker, protocol, peer, mechanism, &user.name, None);
                        return Ok(login(Principal::User(user)));
                    }
                    Ok(user) => (user.name, AuthenticationError::LoopbackOnly),
                }
            }
        };
        let reason = error.to_string();
        refused::log(Some(&user), ip.to_canonical(), &reason);
        events::login(broker, protocol, peer, mechanism, &user, Some(&reason));
        Err(error)
    }

    /// Opens the connection to a virtual host and adds it to the registry. Call it once.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open(&self, login: Login, open: Open<'_>) -> Result<Connection, OpenError> {
        let access = match (login.principal, &self.origin) {
            (Principal::User(user), Origin::Client(_)) => {
                let mut access = Access::of(user, open.vhost);
                access.visitor = open.visitor;
                access
            }
            (owner, _) => Access::link(owner, open.vhost),
        };
        if access.decisions().is_some() {
            // The result is reported below, after the limits.
            let _ = Box::pin(access.principal().resolve(|| access.check_vhost(&self.clients.broker().catalog()))).await;
        }
        let addresses = self.peer().map(|peer| (peer.address, peer.local));
        let info = Arc::new(ConnectionInfo {
            id: self.id,
            protocol: login.protocol,
            name: connection_name(self.id, addresses),
            user: access.user.clone(),
            vhost: access.vhost.clone(),
            addresses,
            mechanism: login.mechanism,
            tls: self.peer().and_then(|peer| peer.tls.clone()),
            // Copied, because a slice would keep the read buffer alive.
            properties: open.properties.detached(),
            since: SystemTime::now(),
            tuning: open.tuning,
        });
        let connection = self.admit(&info, access);
        if let (Err(error), Some(peer)) = (&connection, self.peer()) {
            refused::log(Some(&info.user), peer.address.ip().to_canonical(), &error.log_text());
        }
        connection
    }

    /// As in RabbitMQ, the limits are checked before the permissions.
    fn admit(&self, info: &Arc<ConnectionInfo>, access: Access) -> Result<Connection, OpenError> {
        let Clients { broker, registry, settings, .. } = &*self.clients;
        broker.catalog().vhost(&access.vhost).map_err(OpenError::UnknownVhost)?;
        let (registration, requests) = registry.register(&**broker, settings.max_connections, info, &access)?;
        let node = broker.process().node;
        {
            let catalog = broker.catalog();
            access.check_vhost(&catalog).map_err(|error| match error {
                OperationError::BackendUnavailable(_) => OpenError::BackendUnavailable(error),
                _ => OpenError::AccessRefused(error),
            })?;
            let rejection = access.rejection(&catalog, &settings.cluster_name, node);
            if let Some(reason) = rejection.or_else(|| self.clients.refusal(&access)) {
                return Err(OpenError::Redirected(reason));
            }
        }
        let mut context = Context::new(Arc::clone(&self.clients), Arc::clone(info), access, Some(registration));
        if let Origin::Link(_, kind) = self.origin {
            context.session_kind = kind;
        }
        Ok(Connection::new(context, requests, &self.stop))
    }
}

impl OpenError {
    /// The error with the prefix that log filters match.
    fn log_text(&self) -> String {
        let class = if matches!(self, Self::Redirected(_)) { "CONNECTION_FORCED" } else { "NOT_ALLOWED" };
        format!("{class} - {self}")
    }
}

/// The connection's name in RabbitMQ's format.
fn connection_name(id: u64, addresses: Option<(SocketAddr, SocketAddr)>) -> String {
    use warren_sockets::canonical;
    match addresses {
        Some((peer, local)) => format!("{} -> {}", canonical(peer), canonical(local)),
        None => format!("<link.{id}>"),
    }
}
