//! From files back to a cluster.

use std::io::{self, Read};
use std::sync::Mutex;

use bytes::{Buf, Bytes, BytesMut};
use serde::Serialize;
use serde_json::Value;
use warren_broker::backup::{Record, decode, take};
use warren_http_client::model::{Imported, Restored};
use warren_http_client::{Client, ClientError, encode};
use warren_replication::plural;
use warren_replication::ranges::RangeSet;

use super::BackupError;
use super::definitions::{lacking, within};
use super::manifest::{SavedFile, SavedQueue, Scope};
use super::parts::sha256;
use super::place::Source;
use super::saving::numbers;

/// About how many octets one request has.
const REQUEST: usize = 256 << 20;

/// Brings a backup back.
pub struct Restore<'a> {
    /// The backup.
    pub source: &'a Source,
    /// The cluster; without it the files are only checked.
    pub client: Option<&'a Client>,
    /// The number of the cluster that the messages were saved from. With another number, messages come
    /// back that had come back before.
    pub number: u64,
}

/// What came of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Back {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Messages in the backup.
    pub messages: u64,
    /// Messages that came back.
    pub restored: u64,
    /// Messages that had come back before.
    pub known: u64,
    /// The number of the first message that is not in the backup because it came later, and the moment
    /// from which on messages are missing, in milliseconds since 1970.
    pub next: u64,
    /// See `next`.
    pub time: u64,
    /// First and last numbers of messages that are missing from the backup, or damaged in it.
    pub missing: Vec<(u64, u64)>,
    /// Why not all others came back.
    pub error: Option<String>,
}

impl Back {
    /// What is wrong, in a sentence; `None` if everything in the backup came back.
    #[must_use]
    pub fn says(&self) -> Option<String> {
        let missing = (!self.missing.is_empty()).then(|| format!("{} damaged or missing", numbers(&self.missing)));
        let says: Vec<String> = missing.into_iter().chain(self.error.clone()).collect();
        (!says.is_empty()).then(|| says.join("; "))
    }
}

impl Restore<'_> {
    /// Makes everything that the backup's definitions list for this scope and the cluster lacks. What is
    /// there stays as it is. Returns what is to be said about it.
    ///
    /// # Errors
    /// The cluster does not answer, or the definitions cannot be read.
    pub fn define(&self, client: &Client, scope: &Scope) -> Result<Vec<String>, BackupError> {
        let there: Value = client.get("/api/definitions", &[])?;
        let (lacking, differ) = lacking(within(self.source.definitions()?, scope), &there);
        let told: Imported = client.post("/api/definitions?skip_mistakes=true", &lacking)?;
        let mut says = vec![match told.changes {
            0 => "all definitions in the backup already exist".to_owned(),
            changes => format!("definitions are restored ({})", plural(changes, "change")),
        }];
        if !differ.is_empty() {
            says.push(format!("these objects differ from the backup and are left unchanged: {}", differ.join(", ")));
        }
        says.extend(told.mistakes.iter().map(|mistake| format!("not created: {}: {}", mistake.path, mistake.says)));
        Ok(says)
    }

    /// Brings the messages of these queues back, several queues at a time.
    #[must_use]
    pub fn run(&self, queues: &[SavedQueue], jobs: usize, progress: &(impl Fn(u64) + Sync)) -> Vec<Back> {
        let (left, done) = (Mutex::new(queues.iter()), Mutex::new(Vec::with_capacity(queues.len())));
        // A thread that panics leaves the others to go on; the scope passes the panic on.
        let next = || left.lock().ok()?.next();
        std::thread::scope(|scope| {
            for _ in 0..jobs.clamp(1, queues.len().max(1)) {
                scope.spawn(|| {
                    while let Some(queue) = next() {
                        let back = self.queue(queue, progress);
                        if let Ok(mut done) = done.lock() {
                            done.push(back);
                        }
                    }
                });
            }
        });
        let mut done = done.into_inner().unwrap_or_default();
        done.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        done
    }

    fn queue(&self, queue: &SavedQueue, progress: &impl Fn(u64)) -> Back {
        let SavedQueue { vhost, name, next, time, missing, files, .. } = queue;
        let (vhost, name, missing) = (vhost.clone(), name.clone(), missing.clone());
        let mut back =
            Back { vhost, name, messages: queue.messages(), next: *next, time: *time, missing, ..Back::default() };
        let mut octets = Octets {
            source: self.source,
            files: files.iter(),
            present: Bytes::new(),
            passed: 0,
            missing: RangeSet::new(),
        };
        while back.error.is_none() && octets.begin() {
            match self.client {
                None => _ = io::copy(&mut octets, &mut io::sink()),
                Some(client) => match self.send(client, queue, &mut octets) {
                    Ok(Restored { restored, known, refused }) => {
                        back.restored += restored;
                        back.known += known;
                        progress(restored + known);
                        back.error = refused.map(|number| {
                            format!("the queue rejected messages from offset {number} on: it is full or not responding")
                        });
                    }
                    Err(ClientError::Refused { status: 404, .. }) => {
                        back.error = Some("the queue does not exist: restore its definitions too".to_owned());
                    }
                    Err(error) => back.error = Some(error.to_string()),
                },
            }
        }
        back.missing.extend(octets.missing.iter().map(|range| (range.start, range.end - 1)));
        back.missing.sort_unstable();
        back
    }

    fn send(&self, client: &Client, queue: &SavedQueue, octets: &mut Octets<'_>) -> Result<Restored, ClientError> {
        let path = format!("/api/queues/{}/{}/restore", encode(&queue.vhost), encode(&queue.name));
        let from = [("cluster", self.number.to_string()), ("queue", queue.id.to_string())];
        client.post_stream(&path, &from.each_ref().map(|(key, value)| (*key, value.as_str())), octets)
    }
}

/// The messages of a queue that can be read, as they are sent. It ends after about as many octets as a
/// request has, at the end of a file.
struct Octets<'a> {
    source: &'a Source,
    files: std::slice::Iter<'a, SavedFile>,
    present: Bytes,
    /// Octets in this request.
    passed: usize,
    /// The numbers of messages that could not be read.
    missing: RangeSet,
}

impl Octets<'_> {
    /// Begins another request. False if there are no more messages.
    fn begin(&mut self) -> bool {
        self.passed = 0;
        while self.present.is_empty() {
            let Some(file) = self.files.next() else { return false };
            self.present = self.load(file);
        }
        true
    }

    /// The messages of a file. If it is damaged, those that are not.
    fn load(&mut self, file: &SavedFile) -> Bytes {
        let octets = self.source.read(&file.name).unwrap_or_default();
        if sha256(&octets) == file.sha256 {
            return octets.into();
        }
        let (mut buffer, mut sound, mut missing) = (BytesMut::from(&octets[..]), BytesMut::new(), file.set());
        loop {
            match take(&mut buffer) {
                Ok(Some(record)) => {
                    if let Ok(Record::Message(saved)) = decode(record.clone())
                        && missing.remove_one(saved.offset.0)
                    {
                        sound.extend_from_slice(&record);
                    }
                }
                Ok(None) => break,
                // The next one may be whole.
                Err(_) => {}
            }
        }
        missing.iter().for_each(|range| self.missing.insert(range));
        sound.freeze()
    }
}

impl Read for Octets<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.present.is_empty() {
            let Some(file) = (self.passed < REQUEST).then(|| self.files.next()).flatten() else { return Ok(0) };
            self.present = self.load(file);
        }
        let length = into.len().min(self.present.len());
        self.present.copy_to_slice(&mut into[..length]);
        self.passed += length;
        Ok(length)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_broker::backup::Saved;
    use warren_replication::message::Message;
    use warren_replication::types::Offset;

    use super::super::manifest::Scope;
    use super::super::parts::Part;
    use super::super::place::Target;
    use super::*;

    /// A damaged file costs the messages that are damaged. A missing one costs its own.
    #[test]
    fn what_is_damaged_or_missing_is_told_by_number() {
        let folder = tempfile::tempdir().unwrap();
        let mut target = Target::open(folder.path(), &Scope::default()).unwrap();
        let files: Vec<SavedFile> = [10..15, 20..22, 30..31]
            .map(|numbers| {
                let mut part = Part::default();
                for number in numbers {
                    let message = Message { body: Bytes::from(vec![b'x'; 50]), ..Message::default() };
                    let mut record = BytesMut::new();
                    Record::Message(Saved { offset: Offset(number), time: 1, message }).encode(&mut record);
                    part.add(number, &record);
                }
                let file = part.file(1).unwrap();
                target.put(&file.name, &part.octets).unwrap();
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
        };
        let source = Source::open(folder.path()).unwrap();
        let restore = Restore { source: &source, client: None, number: 1 };
        let check = || restore.run(std::slice::from_ref(&queue), 3, &|_| {}).remove(0);
        assert_eq!((check().missing, check().messages), (vec![(35, 36)], 8));
        let damaged = folder.path().join(&queue.files[0].name);
        let mut octets = std::fs::read(&damaged).unwrap();
        let nth = octets.len() / 5 * 2 + 40;
        octets[nth] ^= 1;
        std::fs::write(damaged, octets).unwrap();
        std::fs::remove_file(folder.path().join(&queue.files[1].name)).unwrap();
        let told = check();
        assert_eq!(told.missing, [(12, 12), (20, 21), (35, 36)]);
        assert_eq!(told.says().unwrap(), "5 messages (12, 20–21, 35–36) damaged or missing");
    }
}
