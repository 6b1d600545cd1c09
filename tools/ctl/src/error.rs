//! Why a command failed. The exit statuses are those of `sysexits.h`, as RabbitMQ uses them.

use std::io;

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The command line is invalid, or the node's state does not allow the command.
    #[error("{0}")]
    Usage(String),
    /// The input is wrong, or names an object that does not exist.
    #[error("{0}")]
    Data(String),
    #[error("User \"{0}\" does not exist")]
    NoUser(String),
    /// The node does not answer on its socket.
    #[error("{0}")]
    Unreachable(String),
    /// The node rejected a request with this HTTP status.
    #[error("{reason}")]
    Rejected { status: u16, reason: String },
    /// A check failed, or the object's state does not allow the change.
    #[error("{0}")]
    Unavailable(String),
    /// A check failed, and `--formatter json` asks for the details as a document.
    #[error("{0}")]
    Document(serde_json::Value),
    /// The command could not do its job.
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Timeout(String),
    #[error("Cannot write the output: {0}")]
    Output(io::Error),
}

impl Error {
    pub(crate) const fn status(&self) -> u8 {
        match self {
            Self::Usage(_) => 64,
            Self::Data(_) => 65,
            Self::NoUser(_) => 67,
            Self::Unreachable(_) | Self::Rejected { .. } | Self::Unavailable(_) | Self::Document(_) => 69,
            Self::Failed(_) | Self::Output(_) => 70,
            Self::Timeout(_) => 75,
        }
    }
}

/// Turns the HTTP status 404 into `None`.
pub(crate) fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Rejected { status: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}
