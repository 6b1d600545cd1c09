//! Background tasks that end with the node.

use std::io;

use parking_lot::Mutex;
use tracing::error;

/// A set of supervised tasks. Dropping it aborts them.
#[derive(Default)]
pub(super) struct Tasks(Mutex<tokio::task::JoinSet<()>>);

impl Tasks {
    pub(super) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().spawn(warren_tasks::supervised(name, task));
    }

    pub(super) fn until_failure(
        &self,
        name: &'static str,
        task: impl Future<Output = io::Result<()>> + Send + 'static,
    ) {
        self.spawn(name, async move {
            if let Err(error) = task.await {
                error!(%error, task = name, "a node task failed");
            }
        });
    }
}
