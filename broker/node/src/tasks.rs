//! Background tasks that end with the node.

use std::io;

use parking_lot::Mutex;
use tracing::error;

/// A set of tasks. Dropping it aborts them.
#[derive(Default)]
pub(super) struct Tasks(Mutex<tokio::task::JoinSet<()>>);

impl Tasks {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().spawn(task);
    }

    pub(super) fn until_failure(&self, task: impl Future<Output = io::Result<()>> + Send + 'static) {
        self.spawn(async move {
            if let Err(error) = task.await {
                error!(%error, "a node task failed");
            }
        });
    }
}
