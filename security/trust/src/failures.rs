//! Logs failed authentications between nodes, in both directions, at a limited rate.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio_rustls::rustls;

/// How long the same failure is not logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How many failures are remembered. Beyond that, as during an attack, new ones are not logged.
const CAPACITY: usize = 256;

/// Why two nodes failed to authenticate each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum AuthFailure {
    /// The peer has no secret, and this node has one.
    #[error("the peer has no cluster secret (cluster.secret-file)")]
    NoSecret,
    /// The peer has a different secret.
    #[error("the peer has a different cluster secret (cluster.secret-file)")]
    DifferentSecret,
    /// The peer has a secret, and this node has none.
    #[error("the peer requires a cluster secret, and this node has none: set cluster.secret-file")]
    SecretRequired,
    /// The peer does not accept this node's secret.
    #[error("the peer rejects this node's secret (cluster.secret-file)")]
    SecretRejected,
}

impl AuthFailure {
    /// Diagnoses the peer's secret from a failed TLS handshake. A reset or closed connection proves nothing: the
    /// peer may have crashed, or the network may have failed.
    pub(crate) fn of_handshake(error: &io::Error) -> Option<Self> {
        Some(match error.get_ref()?.downcast_ref()? {
            // The peer does not speak TLS.
            rustls::Error::InvalidMessage(_) => Self::NoSecret,
            _ => Self::DifferentSecret,
        })
    }
}

/// The failures that were logged recently.
#[derive(Debug, Default)]
pub struct FailureLog {
    logged: Mutex<HashMap<(IpAddr, AuthFailure), Instant>>,
}

impl FailureLog {
    /// Logs a failure, unless it was logged recently.
    pub fn log(&self, from: SocketAddr, why: AuthFailure) {
        if self.is_new(from.ip(), why) {
            tracing::warn!(address = %from, reason = %why, "peer authentication failed");
        }
    }

    #[cfg(test)]
    pub(crate) fn contains(&self, from: IpAddr, why: AuthFailure) -> bool {
        self.logged.lock().contains_key(&(from, why))
    }

    fn is_new(&self, from: IpAddr, why: AuthFailure) -> bool {
        let mut logged = self.logged.lock();
        logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        logged.len() < CAPACITY && logged.insert((from, why), Instant::now()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_failure_is_logged_once() {
        let failures = FailureLog::default();
        let at = |last| IpAddr::from([10, 0, 0, last]);
        assert!(failures.is_new(at(1), AuthFailure::NoSecret));
        assert!(!failures.is_new(at(1), AuthFailure::NoSecret));
        assert!(failures.is_new(at(1), AuthFailure::DifferentSecret) && failures.is_new(at(2), AuthFailure::NoSecret));
    }
}
