//! Chooses the broker that a client of the load generator connects to.

use std::time::{Duration, Instant};

use warren_amqp::uri::Uri;

use super::LoadError;

/// Pause between two attempts to connect.
const RETRY: Duration = Duration::from_millis(20);

/// A client's brokers, tried in turn.
#[derive(Debug)]
pub(super) struct Places {
    uris: Vec<Uri>,
    /// Index of the broker that is connected or tried next.
    next: usize,
    /// How long to keep trying; `None` means a single attempt.
    patience: Option<Duration>,
    /// When the first of the failed attempts ended.
    since: Option<Instant>,
}

impl Places {
    pub(super) fn new(uris: &[Uri], again: bool, patience: Duration) -> Self {
        Self { uris: uris.to_vec(), next: 0, patience: again.then_some(patience), since: None }
    }

    /// The broker to connect to.
    pub(super) fn uri(&self) -> Result<&Uri, LoadError> {
        let uri = self.uris.get(self.next % self.uris.len().max(1));
        uri.ok_or_else(|| LoadError::Task("a client has no URI to connect to".to_owned()))
    }

    /// Notes that the connection was lost, so that the next broker is tried first.
    pub(super) fn lost(&mut self) {
        self.next += 1;
    }

    /// Handles the result of an attempt to connect; `None` means that the next broker is to be
    /// tried.
    ///
    /// # Errors
    /// The attempt failed, and so have all others for as long as `patience` allows.
    pub(super) async fn tried<T>(&mut self, opened: Result<T, LoadError>) -> Result<Option<T>, LoadError> {
        let error = match opened {
            Ok(opened) => {
                self.since = None;
                return Ok(Some(opened));
            }
            Err(error) => error,
        };
        let since = *self.since.get_or_insert_with(Instant::now);
        if self.patience.is_none_or(|patience| since.elapsed() > patience) {
            return Err(error);
        }
        self.next += 1;
        tokio::time::sleep(RETRY).await;
        Ok(None)
    }
}
