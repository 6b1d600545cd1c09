//! What a migration remembers across interruptions: how many messages each queue had on both sides
//! when the migration first saw it, and how far each stream has been copied.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::MigrateError;

/// The journal of a migration, kept in a file.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    memory: Memory,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Memory {
    /// The source and the target.
    from: String,
    to: String,
    /// By virtual host, then name.
    queues: BTreeMap<String, BTreeMap<String, QueueCount>>,
    /// Streams, whose messages stay in the source; by virtual host, then name.
    #[serde(default)]
    streams: BTreeMap<String, BTreeMap<String, Copied>>,
}

/// How far a stream has been copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The offset to resume at; `None` before the first message.
    pub next: Option<u64>,
    /// Messages copied.
    pub messages: u64,
    /// Whether the stream was copied to its end.
    pub whole: bool,
}

/// How many messages a queue had when the migration first saw it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueCount {
    /// Messages in the source.
    pub expected: u64,
    /// Messages in the target.
    pub before: u64,
}

impl Journal {
    /// Reads the journal, or begins a new one if there is no such file.
    ///
    /// # Errors
    /// The file cannot be read, or belongs to a migration between other brokers.
    pub fn open(path: &Path, from: &str, to: &str) -> Result<Self, MigrateError> {
        let failed =
            |error: &dyn std::fmt::Display| MigrateError::Journal { path: path.to_owned(), reason: error.to_string() };
        let memory = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice::<Memory>(&bytes).map_err(|error| failed(&error))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Memory { from: from.to_owned(), to: to.to_owned(), ..Memory::default() }
            }
            Err(error) => return Err(failed(&error)),
        };
        if (memory.from.as_str(), memory.to.as_str()) != (from, to) {
            let other = format!("this journal belongs to another migration, from {} to {}", memory.from, memory.to);
            return Err(failed(&other));
        }
        Ok(Self { path: path.to_owned(), memory })
    }

    /// Whether this continues an earlier run.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        !self.memory.queues.is_empty()
    }

    /// The first counts of a queue, if they are known.
    #[must_use]
    pub fn queue(&self, vhost: &str, name: &str) -> Option<QueueCount> {
        self.memory.queues.get(vhost)?.get(name).copied()
    }

    /// Records the first counts of a queue; later ones are ignored.
    pub fn note(&mut self, vhost: &str, name: &str, count: QueueCount) {
        let queues = self.memory.queues.entry(vhost.to_owned()).or_default();
        queues.entry(name.to_owned()).or_insert(count);
    }

    /// How far a stream has been copied.
    #[must_use]
    pub fn copied(&self, vhost: &str, name: &str) -> Option<Copied> {
        self.memory.streams.get(vhost)?.get(name).copied()
    }

    /// Records how far a stream has been copied.
    pub fn reached(&mut self, vhost: &str, name: &str, copied: Copied) {
        self.memory.streams.entry(vhost.to_owned()).or_default().insert(name.to_owned(), copied);
    }

    /// Writes the journal to disk. It is replaced as a whole, so a crash cannot damage it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self) -> Result<(), MigrateError> {
        let failed = |error: &dyn std::fmt::Display| MigrateError::Journal {
            path: self.path.clone(),
            reason: error.to_string(),
        };
        let bytes = serde_json::to_vec_pretty(&self.memory).map_err(|error| failed(&error))?;
        let beside = self.path.with_extension("new");
        let write = || {
            use std::io::Write;
            let mut file = std::fs::File::create(&beside)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            std::fs::rename(&beside, &self.path)
        };
        write().map_err(|error: std::io::Error| failed(&error))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_first_count_of_a_queue_is_kept_across_runs() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal.json");
        let mut journal = Journal::open(&path, "a", "b").unwrap();
        assert!(!journal.is_resumed());
        journal.note("/", "q", QueueCount { expected: 7, before: 1 });
        let copied = Copied { next: Some(9), messages: 8, whole: false };
        journal.reached("/", "s", copied);
        journal.save().unwrap();
        let mut again = Journal::open(&path, "a", "b").unwrap();
        assert!(again.is_resumed());
        again.note("/", "q", QueueCount { expected: 3, before: 5 });
        assert_eq!(again.queue("/", "q"), Some(QueueCount { expected: 7, before: 1 }));
        assert_eq!((again.copied("/", "s"), again.copied("/", "q")), (Some(copied), None));
        assert!(Journal::open(&path, "a", "c").unwrap_err().to_string().contains("another migration"));
    }
}
