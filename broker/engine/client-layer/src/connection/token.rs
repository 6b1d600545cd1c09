//! The expiry of a connection's access token, and the renewal of its credentials.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::Instant;
use tracing::warn;
use warren_broker::auth::{self, Grants, TokenError};

use super::Connection;
use crate::handshake::Login;

/// The longest single wait for an expiry.
const MAX_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The pending verification of a new token.
pub(super) type Renewal = Pin<Box<dyn Future<Output = Result<Grants, TokenError>> + Send>>;

/// Why new credentials were rejected. The protocol must close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewalError {
    /// The token is not valid.
    #[error(transparent)]
    Invalid(#[from] TokenError),
    /// The credentials name another user, or a user of another backend.
    #[error("the credentials belong to user '{0}'")]
    OtherUser(String),
    /// The credentials do not cover the connection's virtual host.
    #[error("the credentials grant no access to vhost '{0}'")]
    NoAccess(String),
}

impl RenewalError {
    /// Whether the token signing keys were unavailable, so that the same token may succeed later.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Invalid(TokenError::NoKeys(_)))
    }
}

/// When a token expires, on the monotonic clock.
pub(super) fn expiry(grants: &Grants) -> Instant {
    let remaining = grants.until.duration_since(SystemTime::now()).unwrap_or_default();
    // The margin covers timers that fire slightly early.
    Instant::now() + remaining.min(MAX_WAIT) + Duration::from_millis(1)
}

impl Connection {
    /// Starts to verify a new access token. Input is paused until [`Event::TokenRenewed`](super::Event::TokenRenewed),
    /// so that the new permissions apply to everything after the token.
    ///
    /// Returns false if the client did not log in with a token. Its secret is then not verified, but the permissions of its
    /// login are determined again.
    ///
    /// In both cases, the protocol must then authorize its consumers and publishers again. For channels,
    /// [`check_timeouts`](crate::channel::Channel::check_timeouts) does that.
    pub fn renew_token(&mut self, token: Bytes) -> bool {
        if self.context.access.token().is_none() {
            self.forget_permissions();
            return false;
        }
        let broker = Arc::clone(&self.context.clients.broker);
        self.renewal = Some(Box::pin(async move { auth::renew(&*broker, &token).await }));
        true
    }

    /// Replaces the connection's login with a later one of the same user. The protocol must then authorize its consumers
    /// and publishers again.
    ///
    /// # Errors
    /// The login belongs to another user, or has no access to the virtual host.
    pub fn renew_login(&mut self, login: Login) -> Result<(), RenewalError> {
        let user = login.principal.user().unwrap_or_default().to_owned();
        let result = match self.context.access.replace_login(login.principal) {
            true => self.apply_credentials(),
            false => Err(RenewalError::OtherUser(user)),
        };
        result.inspect_err(|error| {
            warn!(user = self.context.access.user, why = error.to_string(), "rejected a new login")
        })
    }

    pub(super) fn on_token_verified(&mut self, verified: Result<Grants, TokenError>) -> Result<(), RenewalError> {
        self.renewal = None;
        let result = verified.map_err(RenewalError::from).and_then(|grants| self.replace_token(grants));
        result.inspect_err(|error| {
            warn!(user = self.context.access.user, why = error.to_string(), "rejected a new access token");
        })
    }

    fn replace_token(&mut self, grants: Grants) -> Result<(), RenewalError> {
        let context = &mut self.context;
        if grants.user != context.access.user {
            return Err(RenewalError::OtherUser(grants.user));
        }
        context.access.renew(grants);
        self.apply_credentials()
    }

    /// Discards the results of earlier permission checks.
    fn forget_permissions(&mut self) {
        self.context.access.decisions().inspect(|decisions| decisions.forget());
        self.context.routes.renew();
    }

    fn apply_credentials(&mut self) -> Result<(), RenewalError> {
        self.forget_permissions();
        let context = &self.context;
        self.token_expiry = context.access.token().map(expiry);
        context.streams.iter().for_each(|streams| streams.renew(&context.access));
        if context.has_remote_permissions() {
            return Ok(());
        }
        let access = &context.access;
        access.check_vhost(&context.broker().catalog()).map_err(|_| RenewalError::NoAccess(access.vhost.clone()))
    }

    /// Checks the token when its timer fires. The timer is restarted if the system clock was set back.
    pub(super) fn is_token_expired(&mut self) -> bool {
        let grants = self.context.access.token();
        self.token_expiry = grants.map(expiry);
        grants.is_some_and(Grants::is_over)
    }
}
