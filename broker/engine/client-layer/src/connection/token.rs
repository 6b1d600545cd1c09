//! The expiry and renewal of a connection's access token.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::Instant;
use tracing::warn;
use warren_broker::auth::{self, Grants, TokenError};

use super::Connection;

/// The longest single wait for an expiry.
const MAX_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The pending verification of a new token.
pub(super) type Renewal = Pin<Box<dyn Future<Output = Result<Grants, TokenError>> + Send>>;

/// Why a new access token was rejected. The protocol must close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewalError {
    /// The token is not valid.
    #[error(transparent)]
    Invalid(#[from] TokenError),
    /// The token names another user.
    #[error("the token belongs to user '{0}'")]
    OtherUser(String),
    /// The token does not cover the connection's virtual host.
    #[error("the token grants no access to vhost '{0}'")]
    NoAccess(String),
}

/// When a token expires, on the monotonic clock.
pub(super) fn expiry(grants: &Grants) -> Instant {
    let remaining = grants.until.duration_since(SystemTime::now()).unwrap_or_default();
    // The margin covers timers that fire slightly early.
    Instant::now() + remaining.min(MAX_WAIT) + Duration::from_millis(1)
}

/// Waits for the verification of a new token, or forever if there is none.
pub(super) async fn verified(renewal: &mut Option<Renewal>) -> Result<Grants, TokenError> {
    match renewal {
        Some(renewal) => renewal.await,
        None => std::future::pending().await,
    }
}

impl Connection {
    /// Starts to verify a new access token. Input is paused until [`Event::TokenRenewed`](super::Event::TokenRenewed),
    /// so that the new permissions apply to everything after the token.
    ///
    /// Returns false, and does nothing, if the client did not log in with a token.
    pub fn renew_token(&mut self, token: Bytes) -> bool {
        if self.context.access.token().is_none() {
            return false;
        }
        let broker = Arc::clone(&self.context.clients.broker);
        self.renewal = Some(Box::pin(async move { auth::renew(&*broker, &token).await }));
        true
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
        self.token_expiry = Some(expiry(&grants));
        context.access.renew(grants);
        context.routes.renew();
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
