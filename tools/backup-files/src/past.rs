//! Presents a cluster's past state as a backup. A node reads it from its bucket, one file at a time.

use std::collections::BTreeMap;
use std::io::{self, BufReader, ErrorKind, Read};
use std::sync::OnceLock;

use serde::Serialize;
use serde_json::Value;
use warren_broker::storage::backup::Note;
use warren_http_client::Client;
use warren_http_client::model::{ArchiveContents, ArchivePlan, ArchivedQueue};

use super::BackupError;
use super::manifest::{FORMAT, Manifest, SavedFile, SavedQueue, Scope};
use super::parts::state_file;
use super::restore::{Files, in_parallel};

/// The state of a cluster at a past time.
#[derive(Debug)]
pub struct Past {
    client: Client,
    plan: ArchivePlan,
    files: BTreeMap<String, File>,
    /// By queue ID: the first failure to fetch a file.
    failures: BTreeMap<u64, OnceLock<String>>,
}

#[derive(Debug)]
enum File {
    State(Vec<u8>),
    Messages { queue: u64, request: String },
}

/// The ways in which the bucket falls short of the requested state. Each is a line for the operator.
#[derive(Debug, Default, Serialize)]
pub struct Shortfalls {
    /// Objects that are lost, and queues that cannot be read.
    pub errors: Vec<String>,
    /// The queues that no policy archived.
    pub unarchived: Vec<String>,
    /// The queues whose archives end early, each with that time in milliseconds since 1970.
    pub ended: Vec<(String, u64)>,
    /// The queues that may have existed, but were deleted before the archive had recorded them.
    pub short_lived: Vec<String>,
    /// The streams whose consumers will read some messages again, because their last offsets are left out.
    pub earlier_offsets: Vec<String>,
    /// The periods for which selected queues are not known to be complete.
    pub gaps: Vec<Gap>,
    /// Whether any of the errors is a failure of this attempt, rather than a loss in the bucket.
    #[serde(skip)]
    pub has_failed: bool,
}

/// A period whose changes of a queue may be missing. Times are in milliseconds since 1970.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The queue is complete up to this time, if any is known.
    pub from: Option<u64>,
    /// The requested time.
    pub until: u64,
    /// The cause.
    pub reason: String,
}

impl Past {
    /// Asks a node for the state at a time in milliseconds since 1970, or else at the restorable point.
    ///
    /// # Errors
    /// The node does not answer, or its bucket does not have that cluster and time.
    pub fn open(client: Client, cluster: Option<&str>, time: Option<u64>) -> Result<Self, BackupError> {
        let time = time.map(|time| time.to_string());
        let query = [("cluster", cluster), ("at", time.as_deref())];
        let query: Vec<_> = query.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        let plan = serde_json::from_reader(BufReader::new(client.stream("/api/archive/plan", &query)?));
        Ok(Self { client, plan: plan.map_err(BackupError::Plan)?, files: BTreeMap::new(), failures: BTreeMap::new() })
    }

    /// Lists the queues. They have no files until they are passed to [`Self::load`].
    #[must_use]
    pub fn manifest(&self) -> Manifest {
        let ArchivePlan { ref cluster, number, time, .. } = self.plan;
        let listed = |ArchivedQueue { id, vhost, name, .. }| SavedQueue { id, vhost, name, time, ..Default::default() };
        let mut queues: Vec<_> = self.plan.queues.iter().cloned().map(listed).collect();
        queues.sort_by(|a, b| (&a.vhost, &a.name, a.id).cmp(&(&b.vhost, &b.name, b.id)));
        Manifest { format: FORMAT, cluster: cluster.clone(), number, time, queues, ..Manifest::default() }
    }

    /// Describes the queues in this scope for [`Shortfalls::short_lived`]. `selected` are its recorded queues.
    #[must_use]
    pub fn short_lived(&self, scope: &Scope, selected: &[SavedQueue]) -> Vec<String> {
        let queues = &self.plan.short_lived;
        let named = queues.named.iter().filter(|(vhost, name)| scope.has(vhost, name));
        let is_found = scope.queue.is_some() && !selected.is_empty();
        let unnamed = (queues.has_unnamed && !is_found).then(|| "at least one queue of unknown name".to_owned());
        named.map(|(vhost, name)| format!("queue '{name}' in vhost '{vhost}'")).chain(unnamed).collect()
    }

    /// Has the node verify these queues, `jobs` at a time, and adds their files. Removes those that it cannot read.
    pub fn load(&mut self, queues: &mut Vec<SavedQueue>, jobs: usize) -> Shortfalls {
        let requests: BTreeMap<u64, &str> =
            self.plan.queues.iter().filter_map(|queue| Some((queue.id, queue.request.as_deref()?))).collect();
        let archived = queues.iter().filter_map(|queue| requests.get_key_value(&queue.id)).collect();
        let mut all = BTreeMap::from_iter(in_parallel(archived, jobs, |(id, request)| (*id, self.contents(request))));
        let mut shortfalls = Shortfalls { errors: self.plan.damage.clone(), ..Shortfalls::default() };
        queues.retain_mut(|queue| {
            let name = format!("queue '{}' in vhost '{}'", queue.name, queue.vhost);
            let contents = all.remove(&queue.id);
            if matches!(contents, Some(Ok(ArchiveContents { has_earlier_positions: true, .. }))) {
                shortfalls.earlier_offsets.push(name.clone());
            }
            if let Some(Ok(ArchiveContents { ends_at: Some(from), end_reason, .. })) = &contents {
                shortfalls.gaps.push(Gap {
                    vhost: queue.vhost.clone(),
                    name: queue.name.clone(),
                    from: Some(*from).filter(|from| *from > 0),
                    until: self.plan.time,
                    reason: end_reason.clone().unwrap_or_else(|| "its archive ends early".to_owned()),
                });
            }
            match contents.map(|contents| self.add_files(queue, contents?)) {
                None => shortfalls.unarchived.push(name),
                Some(Err(error)) => {
                    shortfalls.errors.push(format!("{name} cannot be restored: {error}"));
                    shortfalls.has_failed = true;
                }
                Some(Ok(damage)) => {
                    shortfalls.errors.extend(damage.map(|damage| format!("{name} is incomplete: {damage}")));
                    shortfalls.ended.extend((queue.time < self.plan.time).then_some((name, queue.time)));
                    return true;
                }
            }
            false
        });
        // The partitions of a queue share its name.
        shortfalls.unarchived.dedup();
        shortfalls.ended.dedup();
        shortfalls.gaps.dedup();
        shortfalls
    }

    fn contents(&self, request: &str) -> io::Result<ArchiveContents> {
        let response = self.post("/api/archive/contents", request)?;
        serde_json::from_slice::<Result<_, String>>(&response)?.map_err(io::Error::other)
    }

    /// Returns the damage that the contents report.
    fn add_files(&mut self, queue: &mut SavedQueue, contents: ArchiveContents) -> io::Result<Option<String>> {
        let Note::Read { next, missing, state, saved_state } = serde_json::from_value(contents.note)? else {
            return Err(ErrorKind::InvalidData.into());
        };
        queue.next = next;
        queue.missing = missing;
        queue.time = contents.ends_at.unwrap_or(queue.time);
        [queue.state, queue.saved_state] = [state, saved_state].map(|records| {
            state_file(queue.id, &records)
                .inspect(|file| _ = self.files.insert(file.name.clone(), File::State(records)))
        });
        for (nth, part) in contents.parts.into_iter().enumerate() {
            let name = format!("{}/{nth}", queue.id);
            self.files.insert(name.clone(), File::Messages { queue: queue.id, request: part.request });
            // Without a digest, a restore checks each record's checksum and offset.
            queue.files.push(SavedFile { name, sha256: String::new(), numbers: part.numbers });
        }
        self.failures.insert(queue.id, OnceLock::new());
        Ok(contents.damage)
    }

    fn post(&self, path: &str, request: &str) -> io::Result<Vec<u8>> {
        let mut response = Vec::new();
        self.client.post_for_stream(path, request.as_bytes()).map_err(io::Error::other)?.read_to_end(&mut response)?;
        Ok(response)
    }
}

impl Files for Past {
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        match self.files.get(name).ok_or(ErrorKind::NotFound)? {
            File::State(records) => Ok(records.clone()),
            File::Messages { queue, request } => {
                // Later messages must wait for the next attempt, or they would overtake those of the failed file.
                let failure = self.failures.get(queue).filter(|it| it.get().is_none()).ok_or(ErrorKind::Other)?;
                self.post("/api/archive/messages", request).inspect_err(|error| _ = failure.set(error.to_string()))
            }
        }
    }

    fn definitions(&self) -> Result<Value, BackupError> {
        Ok(self.plan.definitions.clone())
    }

    fn interruption(&self, queue: u64) -> Option<&str> {
        self.failures.get(&queue)?.get().map(String::as_str)
    }
}
