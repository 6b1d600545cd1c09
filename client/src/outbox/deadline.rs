//! Deadlines for database operations. A connection can go silent without ever reporting an error.

use std::time::{Duration, Instant};

use super::{DatabaseError, Shared, Store};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for operations that may read much: the retry of one that has timed out, and the queries of operators.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("the database has not answered within {0:?}")]
struct TimedOut(Duration);

pub(super) async fn within<T>(
    timeout: Duration,
    operation: impl Future<Output = Result<T, DatabaseError>>,
) -> Result<T, DatabaseError> {
    tokio::time::timeout(timeout, operation).await.map_err(|_| TimedOut(timeout))?
}

/// Cancels an operation after the usual timeout.
pub(crate) async fn in_time<T>(operation: impl Future<Output = Result<T, DatabaseError>>) -> Result<T, DatabaseError> {
    within(TIMEOUT, operation).await
}

impl<S: Store> Shared<S> {
    /// Runs an operation that sending depends on. If it fails, `failure` is logged, and the relay gives way.
    pub(super) async fn attempt<T>(
        &self,
        failure: &'static str,
        operation: impl Future<Output = Result<T, DatabaseError>>,
    ) -> Option<T> {
        let is_retry = self.timed_out.lock().remove(failure);
        let result = within(if is_retry { LONG_TIMEOUT } else { TIMEOUT }, operation).await;
        if let Err(error) = &result {
            self.give_way();
            if error.is::<TimedOut>() {
                self.timed_out.lock().insert(failure);
            }
        }
        self.observations.lock().note_attempt(failure, result.as_ref().err(), Instant::now());
        self.note(failure, result)
    }
}
