//! The node's record of integrity incidents: suspected loss, violated invariants and skipped data.
//!
//! Any component reports an incident with [`Incidents::report`]. The incident survives restarts, and raises the node's
//! `incidents` alarm until an operator acknowledges it. Conditions that end on their own are not incidents: they have
//! an alarm or a catalog entry while they last.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use warren_membership::clock;
pub use warren_shard::step::IncidentKind;
use warren_types::{Offset, QueueId};

/// The name of the file in the data directory. Earlier releases ignore it.
const FILE: &str = "incidents.json";
/// Once there are this many incidents, further queues share one incident per kind.
const MAX_INCIDENTS: usize = 100;
/// The maximum length of an incident's text, in characters.
const MAX_TEXT: usize = 500;
/// The number of occurrences of one incident that are all logged. Later ones are logged at each power of two.
const ALWAYS_LOGGED: u64 = 16;

/// All unacknowledged occurrences of one kind in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// A random ID, by which operators acknowledge the incident.
    pub id: String,
    /// The kind of incident.
    pub kind: IncidentKind,
    /// The affected queue; `None` if the incident concerns the node, or several queues.
    pub queue: Option<QueueId>,
    /// The queue's virtual host and name, once they are known. They outlive the queue.
    pub name: Option<(String, String)>,
    /// The description of the first occurrence.
    pub text: String,
    /// The number of occurrences.
    pub count: u64,
    /// The time of the first occurrence, in milliseconds since 1970.
    pub first_at: u64,
    /// The time of the last occurrence, in milliseconds since 1970.
    pub last_at: u64,
}

/// The unacknowledged incidents of a node. Clones share them. The default keeps them in memory only.
#[derive(Clone, Debug, Default)]
pub struct Incidents(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    open: Mutex<Vec<Incident>>,
    /// The content of the file. The lock also serializes writes, which must not block reports.
    saved: Mutex<Vec<Incident>>,
    directory: Option<PathBuf>,
    changed: Notify,
}

impl Incidents {
    /// Loads the incidents of a data directory. An unreadable file is an incident itself.
    #[must_use]
    pub fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let loaded = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice::<Vec<Incident>>(&bytes)?)),
        };
        let open = loaded.as_ref().cloned().unwrap_or_default();
        let saved = Mutex::new(open.clone());
        let directory = Some(directory.to_owned());
        let incidents = Self(Arc::new(Inner { open: Mutex::new(open), saved, directory, changed: Notify::new() }));
        if let Err(error) = loaded {
            let text = format_args!("earlier incidents may be missing: cannot read {}: {error}", path.display());
            incidents.report(IncidentKind::SkippedData, None, text);
        }
        incidents
    }

    /// Logs and records an occurrence. It does no I/O and takes no other lock, so any task may call it at any rate.
    pub fn report(&self, kind: IncidentKind, queue: impl Into<Option<QueueId>>, text: impl Display) {
        let queue = queue.into();
        let now = clock::wall();
        let count = {
            let mut open = self.0.open.lock();
            let find = |queue| open.iter().position(|known| (known.kind, known.queue) == (kind, queue));
            let is_full = open.len() >= MAX_INCIDENTS;
            let index = find(queue).or_else(|| find(None).filter(|_| is_full)).unwrap_or_else(|| {
                let prefix = if is_full && queue.is_some() { "further queues, the first of them: " } else { "" };
                open.push(Incident {
                    id: format!("{:012x}", rand::random::<u64>() >> 16),
                    kind,
                    queue: queue.filter(|_| !is_full),
                    name: None,
                    text: format!("{prefix}{text}").chars().take(MAX_TEXT).collect(),
                    count: 0,
                    first_at: now,
                    last_at: now,
                });
                open.len() - 1
            });
            let incident = &mut open[index];
            incident.count = incident.count.saturating_add(1);
            incident.last_at = now;
            incident.count
        };
        if count <= ALWAYS_LOGGED || count.is_power_of_two() {
            let queue = queue.map(tracing::field::display);
            tracing::error!(incident = kind.as_str(), queue, count, "{text}");
        }
        self.0.changed.notify_one();
    }

    /// Reports that a reader, such as "a Kafka fetch", has left out the stored message or batch at an offset.
    pub fn skipped(&self, queue: QueueId, offset: Offset, reader: &str, cause: impl Display) {
        self.report(IncidentKind::SkippedData, queue, format_args!("{reader} skipped offset {}: {cause}", offset.0));
    }

    /// The unacknowledged incidents, oldest first.
    #[must_use]
    pub fn list(&self) -> Vec<Incident> {
        self.0.open.lock().clone()
    }

    /// Removes an incident. Returns `false` if this node has none with the ID.
    #[must_use]
    pub fn acknowledge(&self, id: &str) -> bool {
        let found = self.0.open.lock().extract_if(.., |incident| incident.id == id).count() > 0;
        self.0.changed.notify_one();
        found
    }

    /// Adds the virtual host and name to the incidents whose queue `lookup` knows. Reporters do not do this, because they
    /// may hold the catalog's lock or run before the catalog is loaded.
    pub fn resolve_names(&self, lookup: impl Fn(QueueId) -> Option<(String, String)>) {
        for Incident { id, queue, .. } in self.list().into_iter().filter(|incident| incident.name.is_none()) {
            let name = queue.and_then(&lookup);
            if let Some(incident) = self.0.open.lock().iter_mut().find(|incident| incident.id == id) {
                incident.name = name;
            }
        }
    }

    /// Waits until an incident was reported or acknowledged since the last call. Only one task may wait.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Writes the incidents to disk atomically, if they have changed. Blocks.
    ///
    /// # Errors
    /// The file cannot be written. The previous file is still intact.
    pub fn save(&self) -> io::Result<()> {
        let mut saved = self.0.saved.lock();
        let open = self.list();
        let Some(directory) = self.0.directory.as_ref().filter(|_| *saved != open) else { return Ok(()) };
        let temporary = directory.join(FILE).with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec_pretty(&open)?)?;
        file.sync_all()?;
        fs::rename(temporary, directory.join(FILE))?;
        File::open(directory)?.sync_all()?;
        *saved = open;
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use IncidentKind::{SkippedData, SuspectedLoss};

    use super::*;

    #[test]
    fn incidents_survive_restarts_until_they_are_acknowledged() {
        let directory = tempfile::tempdir().unwrap();
        let incidents = Incidents::load(directory.path());
        incidents.save().unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        incidents.report(SkippedData, QueueId(1), "first");
        incidents.report(SkippedData, QueueId(1), "second");
        incidents.report(SuspectedLoss, QueueId(1), "third");
        incidents.resolve_names(|_| Some(("/".to_owned(), "orders".to_owned())));
        incidents.resolve_names(|_| None);
        incidents.save().unwrap();

        let restarted = Incidents::load(directory.path());
        let [skipped, lost] = restarted.list().try_into().unwrap();
        assert_eq!((&*skipped.text, skipped.count, lost.count), ("first", 2, 1));
        assert_eq!(lost.name.as_ref().unwrap().1, "orders");
        assert!(restarted.acknowledge(&skipped.id) && !restarted.acknowledge(&skipped.id));
        restarted.save().unwrap();
        assert_eq!(Incidents::load(directory.path()).list(), [lost]);
    }

    #[test]
    fn the_record_is_bounded_and_counts_every_occurrence() {
        let incidents = Incidents::default();
        (0..1000).for_each(|queue| incidents.report(SkippedData, QueueId(queue), "x".repeat(10_000)));
        incidents.report(SuspectedLoss, QueueId(7), "another kind");
        let all = incidents.list();
        assert_eq!((all.len(), all.iter().map(|incident| incident.count).sum()), (MAX_INCIDENTS + 2, 1001_u64));
        assert!(all.iter().all(|incident| incident.text.len() <= MAX_TEXT));
        assert_eq!(all.last().unwrap().kind, SuspectedLoss);
    }

    #[test]
    fn an_unreadable_record_is_an_incident() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE), "[{").unwrap();
        let [incident] = Incidents::load(directory.path()).list().try_into().unwrap();
        assert!(incident.text.contains(FILE), "{incident:?}");
    }
}
