//! Presents a backup's queue, topic or virtual host under another name, for `warren restore --into`.
//!
//! The copy is for inspection, so it must neither receive live messages, nor forward or expire the restored ones.

use std::io;

use serde_json::Value;

use super::BackupError;
use super::definitions::within;
use super::manifest::{SavedQueue, Scope};
use super::restore::Files;
use super::topics::PARTITION_ORDER;

/// The queue arguments that a copy does not get.
const OMITTED_ARGUMENTS: [&str; 6] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-expires",
    "x-max-age",
    "x-message-ttl",
];

/// A part of a backup with another name.
pub struct Redirected {
    source: Box<dyn Files>,
    from: Scope,
    into: String,
}

impl Redirected {
    /// Renames the queue or topic of the scope, or else its virtual host.
    #[must_use]
    pub fn new(source: Box<dyn Files>, from: Scope, into: String) -> Self {
        Self { source, from, into }
    }

    /// The scope of the copy.
    #[must_use]
    pub fn scope(&self) -> Scope {
        match self.from.queue {
            Some(_) => Scope { vhost: self.from.vhost.clone(), queue: Some(self.into.clone()) },
            None => Scope { vhost: Some(self.into.clone()), queue: None },
        }
    }

    /// Gives a selected queue the name of its copy.
    pub fn rename(&self, queue: &mut SavedQueue) {
        match &self.from.queue {
            Some(selected) => queue.name = self.name_of(selected, &queue.name),
            None => queue.vhost.clone_from(&self.into),
        }
    }

    /// The partitions of a topic keep their suffixes.
    fn name_of(&self, selected: &str, name: &str) -> String {
        match name.strip_prefix(selected) {
            Some(suffix) => format!("{}{suffix}", self.into),
            None => format!("{}-{name}", self.into),
        }
    }

    /// Adapts a definition of this kind. Returns whether the copy needs it.
    fn adapt(&self, kind: &str, row: &mut Value, is_topic: bool) -> bool {
        if !row.is_object() || !["vhosts", "exchanges", "queues", "bindings"].contains(&kind) {
            return false;
        }
        if kind == "queues" {
            row["auto_delete"] = false.into();
            if let Some(arguments) = row.get_mut("arguments").and_then(Value::as_object_mut) {
                arguments.retain(|key, _| !OMITTED_ARGUMENTS.contains(&key.as_str()));
            }
        }
        let Some(selected) = &self.from.queue else {
            row[if kind == "vhosts" { "name" } else { "vhost" }] = self.into.as_str().into();
            return true;
        };
        let names: &[&str] = match kind {
            "vhosts" => &[],
            "queues" => &["name"],
            "exchanges" if is_topic && row["name"] == **selected => &["name"],
            "bindings" if is_topic && row["source"] == **selected && !row["arguments"][PARTITION_ORDER].is_null() => {
                &["source", "destination"]
            }
            _ => return false,
        };
        for field in names {
            row[*field] = self.name_of(selected, row[*field].as_str().unwrap_or_default()).into();
        }
        true
    }
}

impl Files for Redirected {
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.source.read(name)
    }

    fn definitions(&self) -> Result<Value, BackupError> {
        let mut all = within(self.source.definitions()?, &self.from);
        let selected = self.from.vhost.as_ref().zip(self.from.queue.as_ref());
        let is_topic = selected.is_some_and(|(vhost, name)| !super::topics::streams_of(&all, vhost, name).is_empty());
        for (kind, rows) in all.as_object_mut().into_iter().flatten() {
            if let Value::Array(rows) = rows {
                rows.retain_mut(|row| self.adapt(kind, row, is_topic));
            }
        }
        Ok(all)
    }

    fn is_queue_copy(&self) -> bool {
        self.from.queue.is_some()
    }

    fn interruption(&self, queue: u64) -> Option<&str> {
        self.source.interruption(queue)
    }
}
