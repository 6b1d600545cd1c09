//! Keeps the last known restore window in the data directory, so that a node that restarts during an outage of the
//! bucket still reports the age of the restorable point. Restores never use it.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tracing::debug;
use warren_types::WallTime;

use super::document;

const FILE: &str = "restorable.json";

/// The times that can be restored. It is saved and gossiped as a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(WallTime, WallTime)", into = "(WallTime, WallTime)")]
pub(super) struct Window {
    /// The earliest restorable time.
    pub(super) since: WallTime,
    /// The restorable point.
    pub(super) point: WallTime,
}

impl From<(WallTime, WallTime)> for Window {
    fn from((since, point): (WallTime, WallTime)) -> Self {
        Self { since, point }
    }
}

impl From<Window> for (WallTime, WallTime) {
    fn from(Window { since, point }: Window) -> Self {
        (since, point)
    }
}

/// The identity of an archive. It is saved as a pair.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(String, u64)", into = "(String, u64)")]
struct ArchiveId {
    /// The bucket's URL.
    url: String,
    cluster: u64,
}

impl From<(String, u64)> for ArchiveId {
    fn from((url, cluster): (String, u64)) -> Self {
        Self { url, cluster }
    }
}

impl From<ArchiveId> for (String, u64) {
    fn from(ArchiveId { url, cluster }: ArchiveId) -> Self {
        (url, cluster)
    }
}

pub(super) struct SavedWindow {
    file: PathBuf,
    /// The window of another archive is ignored.
    archive: ArchiveId,
}

impl SavedWindow {
    pub(super) fn new(data: &Path, url: &str, cluster: u64) -> Self {
        Self { file: data.join(FILE), archive: ArchiveId { url: url.to_owned(), cluster } }
    }

    pub(super) async fn load(&self) -> Option<Window> {
        let file = self.file.clone();
        let bytes = warren_tasks::spawn_blocking(|| fs::read(file)).await.ok()?.ok()?;
        let (archive, window): (ArchiveId, Option<Window>) = serde_json::from_slice(&bytes).ok()?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_and_the_window_are_stored_as_pairs() {
        let archive = ArchiveId { url: "s3://a".to_owned(), cluster: 7 };
        let window = Window { since: WallTime::from_millis(1), point: WallTime::from_millis(2) };
        assert_eq!(document::to_json(&(archive, Some(window))), r#"[["s3://a",7],[1,2]]"#);
    }
}
