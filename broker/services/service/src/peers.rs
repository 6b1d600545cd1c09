//! Failures of requests to other nodes.

use std::time::Duration;

/// Why another node did not answer. The text is written to follow the node's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node is not alive, so no request was sent.
    #[error("is down or unreachable")]
    Down,
    /// The response did not arrive in time.
    #[error("did not answer within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The connection failed, or the response is an error or malformed.
    #[error("did not answer ({0})")]
    Failed(String),
    /// The node does not know the request.
    #[error("runs an earlier version that does not support this: upgrade it")]
    Unsupported,
}
