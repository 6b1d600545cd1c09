//! Records how a process ends, so that the next one can report it. A drill needs that to tell a crash from a shutdown.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tracing::warn;
use warren_http_server::{PreviousProcess, ProcessEnd};
use warren_types::Boot;

/// The file in the data directory. It holds the [`PreviousProcess`] that applies if the running process ends now.
pub(super) const FILE: &str = "exit.json";
/// How long a write may delay the node. A hanging disk must not keep it from handing its queues over.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The record of the running process.
pub(super) struct ExitRecord {
    file: PathBuf,
    boot: Boot,
    pub(super) previous: PreviousProcess,
}

impl ExitRecord {
    /// Reads the record of the process before `boot`. One of an earlier process, or a missing one, proves nothing.
    pub(super) fn open(data: &Path, boot: Boot) -> Self {
        let file = data.join(FILE);
        let unknown = PreviousProcess { boot: boot.0.saturating_sub(1), end: ProcessEnd::Unknown };
        let stored: Option<PreviousProcess> =
            std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let previous = stored.filter(|stored| stored.boot == unknown.boot).unwrap_or(unknown);
        Self { file, boot, previous }
    }

    /// Makes the next process report `end`, unless this is called again.
    pub(super) async fn set(&self, end: ProcessEnd) {
        let file = self.file.clone();
        let record = PreviousProcess { boot: self.boot.0, end };
        let write = warren_tasks::spawn_blocking(move || std::fs::write(file, serde_json::to_vec(&record)?));
        if let Ok(Ok(Err(error))) = tokio::time::timeout(WRITE_TIMEOUT, write).await {
            warn!(%error, "cannot write {}", self.file.display());
        }
    }
}
