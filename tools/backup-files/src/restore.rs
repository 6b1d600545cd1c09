//! Publishes the messages of a backup to a cluster.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Mutex;

use bytes::{Buf, Bytes, BytesMut};
use serde::Serialize;
use serde_json::Value;
use warren_broker::storage::backup::{Record, decode};
use warren_catalog::mqtt::STATE_STREAM;
use warren_http_client::model::{Imported, QueueRow, Restored, StandbyView};
use warren_http_client::{Client, ClientError, encode};
use warren_ranges::RangeSet;
use warren_types::plural;

use super::definitions::{lacking, omitted_archiving, within};
use super::manifest::{SavedFile, SavedQueue, Scope, Unread, by_queue};
use super::originals::{self, Originals};
use super::parts::sha256;
use super::positions::{self, Bounds};
use super::save::numbers;
use super::storage::Source;
use super::{BackupError, NOT_COMPARED_HINT, records, topics};

/// The approximate size of one request in bytes.
const REQUEST: usize = 256 << 20;

/// The contents of a backup, apart from its manifest.
pub trait Files: Sync {
    /// Reads a file that the manifest names.
    ///
    /// # Errors
    /// It is missing or cannot be read.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;

    /// The definitions.
    ///
    /// # Errors
    /// They are missing or damaged.
    fn definitions(&self) -> Result<Value, BackupError>;

    /// Whether the messages go to another queue of their virtual host, from which they must not notify their publishers.
    fn is_queue_copy(&self) -> bool {
        false
    }

    /// Why the remaining files of the queue with this ID are unavailable in this attempt.
    fn interruption(&self, _queue: u64) -> Option<&str> {
        None
    }
}

impl Files for Source {
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        Self::read(self, name)
    }

    fn definitions(&self) -> Result<Value, BackupError> {
        Self::definitions(self)
    }
}

/// Restores a backup.
pub struct Restore<'a> {
    /// The backup.
    pub source: &'a dyn Files,
    /// The cluster; without it the files are only checked.
    pub client: Option<&'a Client>,
    /// The number of the cluster that the messages were saved from. The cluster skips messages
    /// that it has already restored under the same number.
    pub number: u64,
    /// The messages to skip; see [`Restore::find_originals`].
    pub originals: Originals,
}

/// The result of restoring one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct QueueOutcome {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Messages in the backup.
    pub messages: u64,
    /// Messages restored in this run.
    pub restored: u64,
    /// Messages that an earlier run had restored, or that the queue has kept through a recovery.
    pub known: u64,
    /// Whether `restored` and `known` are lower bounds, because a request failed and may have been applied in part.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_count_partial: bool,
    /// Messages that were skipped, because the queue that they were saved from still has them.
    pub present: u64,
    /// Whether the target is the queue that the messages were saved from.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_original: bool,
    /// The offset of the first message that was published after the backup; for partitions, their sum.
    pub next: u64,
    /// When the queue was backed up, in milliseconds since 1970.
    pub time: u64,
    /// First and last numbers of messages that are missing from the backup, or damaged in it.
    pub missing: Vec<(u64, u64)>,
    /// Why the restore stopped early.
    pub error: Option<String>,
    /// Whether Kafka's groups do not see the restored offsets yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_index_pending: bool,
    /// Whether the restored positions are at the stream's start, because it has messages that are not from the backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rewound: bool,
}

/// Why the state of a queue was not restored.
#[derive(Debug, thiserror::Error)]
enum StateError {
    #[error("its producers and stored offsets are lost: {0} is damaged or missing")]
    Damaged(String),
    #[error("its delivery counts, retry delays and deduplication keys are lost: {0} is damaged or missing")]
    SavedDamaged(String),
    #[error("its producers and stored offsets are not restored: the stream rejected offset {0}")]
    Refused(u64),
    #[error(transparent)]
    Request(#[from] ClientError),
}

impl QueueOutcome {
    /// Adds the outcome of another partition.
    fn plus(mut self, other: Self) -> Self {
        self.messages += other.messages;
        self.restored += other.restored;
        self.known += other.known;
        self.is_count_partial |= other.is_count_partial;
        self.present += other.present;
        self.is_original |= other.is_original;
        self.next += other.next;
        self.time = self.time.min(other.time);
        self.missing.extend(other.missing);
        self.error = self.error.or(other.error);
        self
    }

    /// Describes missing messages and errors; `None` if the queue was restored completely.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let missing = (!self.missing.is_empty()).then(|| format!("{} damaged or missing", numbers(&self.missing)));
        let lines: Vec<String> = missing.into_iter().chain(self.error.clone()).collect();
        (!lines.is_empty()).then(|| lines.join("; "))
    }
}

impl Restore<'_> {
    /// Removes the queues that are not in this scope. If the scope is a super stream, the streams that the cluster has
    /// had ever since the backup are removed too, because they would get their messages twice. Returns their names.
    ///
    /// # Errors
    /// The cluster does not answer, or the definitions cannot be read.
    pub fn select(&self, queues: &mut Vec<SavedQueue>, scope: &Scope) -> Result<Vec<String>, BackupError> {
        let Some((vhost, name)) = scope.vhost.as_ref().zip(scope.queue.as_ref()) else {
            queues.retain(|queue| scope.has(&queue.vhost, &queue.name));
            return Ok(Vec::new());
        };
        // The messages of a queue can be restored without the definitions.
        let definitions = match self.source.definitions() {
            Err(_) if queues.iter().any(|queue| scope.has(&queue.vhost, &queue.name)) => Value::Null,
            other => other?,
        };
        let partitions = topics::streams_of(&definitions, vhost, name);
        queues.retain(|queue| queue.vhost == *vhost && (queue.name == *name || partitions.contains(&*queue.name)));
        let Some(client) = self.client.filter(|_| !partitions.is_empty()) else { return Ok(Vec::new()) };
        if client.get::<StandbyView>("/api/standby", &[])?.site.number != self.number {
            return Ok(Vec::new());
        }
        let existing: Vec<QueueRow> =
            client.get(&format!("/api/queues/{}", encode(vhost)), &[]).or_else(|error| match error {
                ClientError::Refused { status: 404, .. } => Ok(Vec::new()),
                error => Err(error),
            })?;
        let existing: BTreeSet<u64> =
            existing.into_iter().filter(|row| row.unclean.is_none()).map(|row| row.id).collect();
        Ok(queues.extract_if(.., |queue| existing.contains(&queue.id)).map(|queue| queue.name).collect())
    }

    /// Those of the backup's unread queues that are in this scope.
    #[must_use]
    pub fn select_unread(&self, mut unread: Vec<Unread>, scope: &Scope) -> Vec<Unread> {
        let definitions = if unread.is_empty() { Value::Null } else { self.source.definitions().unwrap_or_default() };
        let topic = scope.vhost.as_ref().zip(scope.queue.as_ref());
        let partitions = topic.map(|(vhost, name)| topics::streams_of(&definitions, vhost, name)).unwrap_or_default();
        let is_partition = |it: &Unread| scope.vhost.as_ref() == Some(&it.vhost) && partitions.contains(&*it.name);
        unread.retain(|it| scope.has(&it.vhost, &it.name) || is_partition(it));
        unread
    }

    /// Reads the queues of the cluster, and notes the messages of the backup that they still have.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn find_originals(&mut self, queues: &[SavedQueue], scope: &Scope) -> Result<(), BackupError> {
        let Some(client) = self.client.filter(|_| queues.iter().any(|queue| queue.messages() > 0)) else {
            return Ok(());
        };
        self.originals = match originals::find(client, (self.source, self.number), queues, scope) {
            // The virtual host or the queue does not exist.
            Err(BackupError::Client(ClientError::Refused { status: 404, .. })) => Originals::default(),
            Err(BackupError::Broken(why)) => return Err(BackupError::NotCompared(why)),
            // The status tells scripts whether the failure is temporary.
            Err(BackupError::Client(ClientError::Refused { status: status @ 500.., reason })) => {
                let reason = BackupError::NotCompared(reason).to_string();
                return Err(ClientError::Refused { status, reason }.into());
            }
            other => other?,
        };
        Ok(())
    }

    /// Creates the definitions in this scope that the cluster lacks; existing ones stay unchanged. Returns
    /// lines that describe the result.
    ///
    /// # Errors
    /// The cluster does not answer, the definitions cannot be read, or messages would end up in other partitions.
    pub fn restore_definitions(&self, client: &Client, scope: &Scope) -> Result<Vec<String>, BackupError> {
        let existing: Value = client.get("/api/definitions", &[])?;
        let all = self.source.definitions()?;
        let omitted = omitted_archiving(&all, &existing, scope);
        let mut saved = within(all, scope);
        if scope.vhost.is_some() && saved["vhosts"].as_array().is_some_and(Vec::is_empty) {
            return Ok(vec![format!("the backup does not contain {scope}")]);
        }
        let conflicts = topics::conflicts(&saved, &existing);
        if !conflicts.is_empty() {
            return Err(BackupError::Misplaced(conflicts));
        }
        topics::bind_first_partitions(&mut saved, &existing);
        // Clients must see the right numbers also while the partitions are bound one by one.
        let orders = topics::orders(&saved);
        topics::list_as_missing(&mut saved, &orders);
        super::subscriptions::bind_without_prefix(&mut saved);
        let (lacking, differ) = lacking(saved, &existing);
        let result: Imported = client.post("/api/definitions?skip_mistakes=true", &lacking)?;
        let mut lines = vec![match result.changes {
            0 => "all definitions in the backup already exist".to_owned(),
            changes => format!("definitions are restored ({})", plural(changes, "change")),
        }];
        if !differ.is_empty() {
            lines.push(format!("these objects differ from the backup and are left unchanged: {}", differ.join(", ")));
        }
        lines.extend(result.mistakes.iter().map(|mistake| format!("not created: {}: {}", mistake.path, mistake.says)));
        lines.extend(result.warnings.iter().map(|warning| format!("warning: {}: {}", warning.path, warning.says)));
        lines.extend(omitted);
        Ok(lines)
    }

    /// Restores the messages of these queues, `jobs` queues at a time.
    #[must_use]
    pub fn run(&self, queues: &[SavedQueue], jobs: usize, progress: &(impl Fn(u64) + Sync)) -> Vec<QueueOutcome> {
        // A pending dead letter must find its target as it was, with the messages that it had to wait for.
        let (later, first): (Vec<_>, Vec<_>) =
            by_queue(queues).partition(|partitions| partitions.iter().any(|queue| self.has_pending_transfers(queue)));
        let mut done = self.run_all(first, jobs, progress);
        done.extend(self.run_all(later, jobs, progress));
        done.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        done
    }

    fn has_pending_transfers(&self, queue: &SavedQueue) -> bool {
        let record = queue.saved_state.as_ref().and_then(|file| decode(self.intact(file)?.into()).ok());
        matches!(record, Some(Record::SavedState(saved)) if saved.messages.values().any(|state| state.leaving.is_some()))
    }

    /// The contents of a file, unless it is damaged or missing.
    fn intact(&self, file: &SavedFile) -> Option<Vec<u8>> {
        self.source.read(&file.name).ok().filter(|records| sha256(records) == file.sha256)
    }

    fn run_all(&self, queues: Vec<&[SavedQueue]>, jobs: usize, progress: &(impl Fn(u64) + Sync)) -> Vec<QueueOutcome> {
        let outcomes = in_parallel(queues, jobs, |partitions| {
            // In order, because a group's earlier messages can be in a lower partition.
            partitions.iter().map(|partition| self.queue(partition, progress)).reduce(QueueOutcome::plus)
        });
        outcomes.into_iter().flatten().collect()
    }

    fn queue(&self, queue: &SavedQueue, progress: &impl Fn(u64)) -> QueueOutcome {
        let SavedQueue { vhost, name, next, time, missing, files, .. } = queue;
        let vhost = vhost.clone();
        let name = name.clone();
        let missing = missing.clone();
        let mut outcome = QueueOutcome {
            vhost,
            name,
            messages: queue.messages(),
            next: *next,
            time: *time,
            missing,
            ..QueueOutcome::default()
        };
        if let Some(why) = self.originals.unknown.get(&queue.id).filter(|_| outcome.messages > 0) {
            let problem = format!("left unchanged, because the messages that it still has are unknown: {why}");
            outcome.error = Some(format!("{problem}; {NOT_COMPARED_HINT}"));
            return outcome;
        }
        let present = self.originals.present.get(&queue.id);
        let mut absent: RangeSet =
            files.iter().flat_map(|file| &file.numbers).map(|(first, last)| *first..last + 1).collect();
        present.iter().flat_map(|present| present.iter()).for_each(|range| absent.remove(range));
        let skipped = outcome.messages - absent.len();
        if self.originals.is_same_cluster {
            outcome.is_original = present.is_some();
            outcome.present = skipped;
        } else {
            // A stream may have them from an interrupted restore, which has yet to restore its state.
            outcome.known = skipped;
        }
        if outcome.present > 0 && absent.is_empty() {
            // The queue's own states, keys and positions are newer than those of the backup.
            return outcome;
        }
        let mut bytes = RequestBody {
            wanted: (skipped > 0).then_some(absent),
            source: self.source,
            files: files.iter(),
            current: Bytes::new(),
            sent: 0,
            missing: RangeSet::new(),
        };
        // Without their states, the messages are still better than none.
        let saved_state = queue.saved_state.as_ref().map_or(Ok(Vec::new()), |file| {
            self.intact(file).ok_or_else(|| StateError::SavedDamaged(file.name.clone()))
        });
        // Every request begins with the state. A queue without messages may still have deduplication keys.
        let prefix = saved_state.as_deref().unwrap_or_default();
        let before = self.bounds_for_positions(queue);
        let mut is_due = !prefix.is_empty();
        while outcome.error.is_none() && (bytes.begin() | std::mem::take(&mut is_due)) {
            match self.client {
                None => _ = io::copy(&mut bytes, &mut io::sink()),
                Some(client) => match self.send(client, queue, Read::chain(prefix, &mut bytes)) {
                    Ok(Restored { restored, known, refused, .. }) => {
                        outcome.restored += restored;
                        outcome.known += known;
                        progress(restored + known);
                        outcome.error = refused.map(|number| {
                            format!("the queue rejected messages from offset {number} on: it is not responding or cannot store them")
                        });
                    }
                    Err(ClientError::Refused { status: 404, .. }) => {
                        outcome.error = Some("the queue does not exist: restore its definitions too".to_owned());
                    }
                    Err(error) => {
                        outcome.error = Some(error.to_string());
                        outcome.is_count_partial = true;
                    }
                },
            }
        }
        if let Some(why) = self.source.interruption(queue.id) {
            outcome.error = Some(format!("interrupted; repeat the command to continue: {why}"));
            return outcome;
        }
        if let Some(file) = queue.state.as_ref().filter(|_| outcome.error.is_none()) {
            let result = before.and_then(|before| self.state(queue, prefix, file, before, &mut outcome));
            outcome.error = result.err().map(|error| error.to_string());
        }
        outcome.error = outcome.error.or(saved_state.err().map(|error| error.to_string()));
        outcome.missing.extend(bytes.missing.iter().map(|range| (range.start, range.end - 1)));
        outcome.missing.sort_unstable();
        outcome
    }

    /// Restores a stream's producers and stored offsets, and the offsets without a message that `prefix` lists at its end.
    /// `before` is the result of [`Self::bounds_for_positions`] before the messages were restored.
    fn state(
        &self,
        queue: &SavedQueue,
        prefix: &[u8],
        file: &SavedFile,
        before: Option<Bounds>,
        outcome: &mut QueueOutcome,
    ) -> Result<(), StateError> {
        let damaged = || StateError::Damaged(file.name.clone());
        let mut records = self.intact(file).ok_or_else(damaged)?;
        let Some(client) = self.client else { return Ok(()) };
        let send = |records: &[u8]| match self.send(client, queue, Read::chain(prefix, records))? {
            Restored { refused: Some(offset), .. } => Err(StateError::Refused(offset)),
            restored => Ok(restored),
        };
        let mut is_rewound = false;
        if let Some(before) = before {
            // From here on, new messages get offsets beyond those of the backup, so the check stays valid.
            positions::end_record(queue).map(|record| send(&record)).transpose()?;
            let after = bounds(client, queue)?;
            is_rewound = !before.is_empty() && outcome.known + outcome.present == 0 || after.exceeds(queue, prefix);
            if is_rewound {
                records = positions::move_all(&records, after.first_offset).ok_or_else(damaged)?.0.into();
            }
        }
        outcome.is_index_pending = send(&records)?.is_index_pending;
        outcome.is_rewound = is_rewound;
        Ok(())
    }

    /// The bounds of the target stream, if the backup has positions of consumers for it.
    fn bounds_for_positions(&self, queue: &SavedQueue) -> Result<Option<Bounds>, StateError> {
        let Some(client) = self.client.filter(|_| queue.name != STATE_STREAM) else { return Ok(None) };
        let moved = queue.state.as_ref().and_then(|file| positions::move_all(&self.intact(file)?, 0));
        Ok(moved.filter(|(_, count)| *count > 0).map(|_| bounds(client, queue)).transpose()?)
    }

    fn send(&self, client: &Client, queue: &SavedQueue, bytes: impl Read) -> Result<Restored, ClientError> {
        let path = format!("/api/queues/{}/{}/restore", encode(&queue.vhost), encode(&queue.name));
        let from = [("cluster", self.number.to_string()), ("queue", queue.id.to_string())];
        let mut query: Vec<_> = from.iter().map(|(key, value)| (*key, value.as_str())).collect();
        query.extend(self.source.is_queue_copy().then_some(("copy", "true")));
        client.post_stream(&path, &query, bytes)
    }
}

/// Processes the items on up to `jobs` threads. The results are in any order.
pub(super) fn in_parallel<T: Send, R: Send>(items: Vec<T>, jobs: usize, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let threads = jobs.max(1).min(items.len());
    let left = Mutex::new(items.into_iter());
    let done = Mutex::new(Vec::new());
    // If a thread panics, the others continue and the scope propagates the panic.
    let next = || left.lock().ok()?.next();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(result) = next().map(&work) {
                    if let Ok(mut done) = done.lock() {
                        done.push(result);
                    }
                }
            });
        }
    });
    done.into_inner().unwrap_or_default()
}

fn bounds(client: &Client, queue: &SavedQueue) -> Result<Bounds, ClientError> {
    client.get(&format!("/api/stream/{}/{}/offsets", encode(&queue.vhost), encode(&queue.name)), &[])
}

/// Reads a queue's intact messages as request bodies. Each body ends at the first file boundary after
/// [`REQUEST`] bytes.
struct RequestBody<'a> {
    source: &'a dyn Files,
    files: std::slice::Iter<'a, SavedFile>,
    current: Bytes,
    /// The numbers of the messages to send, unless these are all.
    wanted: Option<RangeSet>,
    /// Bytes in this request.
    sent: usize,
    /// The numbers of messages that could not be read.
    missing: RangeSet,
}

impl RequestBody<'_> {
    /// Begins another request. False if there are no more messages.
    fn begin(&mut self) -> bool {
        self.sent = 0;
        while self.current.is_empty() {
            let Some(file) = self.files.next() else { return false };
            self.current = self.load(file);
        }
        true
    }

    /// The messages of a file. Of a damaged file, only the intact ones.
    fn load(&mut self, file: &SavedFile) -> Bytes {
        let bytes = self.source.read(&file.name).unwrap_or_default();
        if self.wanted.is_none() && !file.sha256.is_empty() && sha256(&bytes) == file.sha256 {
            return bytes.into();
        }
        let mut intact = BytesMut::new();
        let mut missing = file.set();
        for (saved, record) in records::messages(&bytes) {
            if missing.contains(saved.offset.0) && self.wanted.as_ref().is_none_or(|it| it.contains(saved.offset.0)) {
                intact.extend_from_slice(&record);
            }
            missing.remove(saved.offsets());
        }
        missing.iter().for_each(|range| self.missing.insert(range));
        intact.freeze()
    }
}

impl Read for RequestBody<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(file) = (self.sent < REQUEST).then(|| self.files.next()).flatten() else { return Ok(0) };
            self.current = self.load(file);
        }
        let length = into.len().min(self.current.len());
        self.current.copy_to_slice(&mut into[..length]);
        self.sent += length;
        Ok(length)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_broker::storage::backup::Saved;
    use warren_message::Message;
    use warren_types::Offset;

    use super::super::manifest::Scope;
    use super::super::parts::{Part, state_file};
    use super::super::storage::Target;
    use super::*;

    /// A damaged file costs the messages that are damaged. A missing one costs its own.
    #[test]
    fn damaged_and_missing_messages_are_reported_by_offset() {
        let directory = tempfile::tempdir().unwrap();
        let mut target = Target::open(directory.path(), &Scope::default()).unwrap();
        let files: Vec<SavedFile> = [10..15, 20..22, 30..31]
            .map(|numbers| {
                let mut part = Part::default();
                for number in numbers {
                    let message = Message { body: Bytes::from(vec![b'x'; 50]), ..Message::default() };
                    let mut record = BytesMut::new();
                    Record::Message(Saved { offset: Offset(number), time: 1, message }).encode(&mut record);
                    part.add(number..number + 1, &record);
                }
                let file = part.file(1).unwrap();
                target.put(&file.name, &part.bytes).unwrap();
                file
            })
            .into();
        drop(target);
        let queue = SavedQueue {
            vhost: "/".to_owned(),
            name: "q".to_owned(),
            id: 1,
            time: 5,
            next: 40,
            missing: vec![(35, 36)],
            files,
            state: None,
            saved_state: None,
        };
        let source = Source::open(directory.path()).unwrap();
        let restore = Restore { source: &source, client: None, number: 1, originals: Originals::default() };
        let check = || restore.run(std::slice::from_ref(&queue), 3, &|_| {}).remove(0);
        assert_eq!((check().missing, check().messages), (vec![(35, 36)], 8));
        let damaged = directory.path().join(&queue.files[0].name);
        let mut bytes = std::fs::read(&damaged).unwrap();
        let nth = bytes.len() / 5 * 2 + 40;
        bytes[nth] ^= 1;
        std::fs::write(damaged, bytes).unwrap();
        std::fs::remove_file(directory.path().join(&queue.files[1].name)).unwrap();
        let result = check();
        assert_eq!(result.missing, [(12, 12), (20, 21), (35, 36)]);
        assert_eq!(result.problem().unwrap(), "5 messages (12, 20–21, 35–36) damaged or missing");

        let queue = SavedQueue { saved_state: state_file(1, b"never written"), files: Vec::new(), ..queue };
        let error = restore.run(&[queue], 1, &|_| {}).remove(0).error.unwrap();
        assert!(error.starts_with("its delivery counts, retry delays and deduplication keys are lost"), "{error}");
    }
}
