//! Keeps the last known restore window in the data directory, so that a node that restarts during an outage of the
//! bucket still reports the age of the restorable point. Restores never use it.

use std::fs;
use std::path::{Path, PathBuf};

use tracing::debug;

use super::document;

const FILE: &str = "restorable.json";

/// The earliest restorable time and the restorable point, in milliseconds since 1970.
pub(super) type Window = (u64, u64);

pub(super) struct SavedWindow {
    file: PathBuf,
    /// The bucket's URL and the cluster's ID. The window of another archive is ignored.
    archive: (String, u64),
}

impl SavedWindow {
    pub(super) fn new(data: &Path, url: &str, cluster: u64) -> Self {
        Self { file: data.join(FILE), archive: (url.to_owned(), cluster) }
    }

    pub(super) async fn load(&self) -> Option<Window> {
        let file = self.file.clone();
        let bytes = warren_tasks::spawn_blocking(|| fs::read(file)).await.ok()?.ok()?;
        let (archive, window): ((String, u64), Option<Window>) = serde_json::from_slice(&bytes).ok()?;
        window.filter(|_| archive == self.archive)
    }

    pub(super) async fn save(&self, window: Option<Window>) {
        let file = self.file.clone();
        let json = document::to_json(&(&self.archive, window));
        let unfinished = file.with_extension("part");
        let write = move || fs::write(&unfinished, json).and_then(|()| fs::rename(&unfinished, file));
        if let Ok(Err(error)) = warren_tasks::spawn_blocking(write).await {
            debug!(%error, file = %self.file.display(), "cannot save the restorable point");
        }
    }
}
