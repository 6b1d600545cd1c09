//! From the cluster to files.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use warren_broker::backup::{Note, Record, decode, take};
use warren_http_client::Client;
use warren_http_client::model::{BackupPlan, PlannedQueue};
use warren_replication::plural;

use super::BackupError;
use super::definitions::within;
use super::manifest::{FORMAT, Manifest, SavedFile, SavedQueue, Scope};
use super::parts::Part;
use super::place::Target;

/// How many octets are read at a time.
const PIECE: usize = 256 << 10;

/// What a backup came to.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// When it was made, in milliseconds since 1970.
    pub time: u64,
    /// Queues in the backup.
    pub queues: usize,
    /// Messages in it.
    pub messages: u64,
    /// Files that are new or have changed.
    pub written: u64,
    /// Files that are as before.
    pub unchanged: u64,
    /// The queues that could not be read, or not in whole.
    pub unread: Vec<Unread>,
}

/// A queue that could not be read, or not in whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unread {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Why.
    pub why: String,
    /// If the backup has its messages of an earlier moment, that moment.
    pub earlier: Option<u64>,
}

/// A queue that is being read.
#[derive(Default)]
struct Open {
    part: Part,
    files: Vec<SavedFile>,
}

/// Makes a backup. `progress` is told how many messages have come so far.
///
/// # Errors
/// [`BackupError`]; then the target has what it had before.
pub fn save(client: &Client, scope: Scope, mut target: Target, progress: impl Fn(u64)) -> Result<Summary, BackupError> {
    let vhost = scope.vhost.iter().map(|vhost| ("vhost", vhost.as_str()));
    let query: Vec<_> = vhost.chain(scope.queue.iter().map(|queue| ("queue", queue.as_str()))).collect();
    let octets = client.stream("/api/backup", &query)?;
    let mut records = Records { octets, piece: vec![0; PIECE], buffer: BytesMut::new() };
    let plan = match decode(records.next()?) {
        Ok(Record::Note(Note::Plan(plan))) => serde_json::from_value::<BackupPlan>(plan).ok(),
        _ => None,
    };
    let plan = plan.ok_or_else(|| broken("unexpected response; the node may run another version"))?;
    target.check_cluster(&plan.cluster, plan.number)?;

    let mut open: BTreeMap<u64, Open> = BTreeMap::new();
    let mut ended: BTreeMap<u64, Result<SavedQueue, String>> = BTreeMap::new();
    let planned: BTreeMap<u64, &PlannedQueue> = plan.queues.iter().map(|queue| (queue.id, queue)).collect();
    let (mut present, mut messages) = (0, 0);
    loop {
        let record = records.next()?;
        match decode(record.clone()).map_err(|error| broken(&error.to_string()))? {
            Record::Queue(queue) => present = queue.0,
            // It was deleted just then, or its leader may lack something.
            Record::Message(_) if planned.get(&present).is_none_or(|queue| queue.unreadable.is_some()) => {}
            Record::Message(saved) => {
                let Open { part, files } = open.entry(present).or_default();
                if part.ends_before(saved.offset.0, record.len()) {
                    files.extend(store(&mut target, present, std::mem::take(part))?);
                }
                part.add(saved.offset.0, &record);
                messages += 1;
                progress(messages);
            }
            Record::Note(Note::Read { next, missing }) => {
                let Open { part, mut files } = open.remove(&present).unwrap_or_default();
                files.extend(store(&mut target, present, part)?);
                if let Some(PlannedQueue { id, vhost, name, .. }) = planned.get(&present) {
                    let (vhost, name) = (vhost.clone(), name.clone());
                    ended.insert(*id, Ok(SavedQueue { vhost, name, id: *id, time: plan.time, next, missing, files }));
                }
            }
            Record::Note(Note::Failed(why)) => {
                open.remove(&present);
                ended.insert(present, Err(why));
            }
            Record::Note(Note::Over) => break,
            Record::Note(Note::Broken(why)) => return Err(broken(&why)),
            Record::Note(Note::Plan(_) | Note::Begun) => {}
        }
    }

    let mut summary = Summary { time: plan.time, ..Summary::default() };
    let before = target.before.take().unwrap_or_default();
    let mut queues = Vec::with_capacity(plan.queues.len());
    for PlannedQueue { id, vhost, name, unreadable } in &plan.queues {
        let read = match unreadable {
            Some(why) => Err(why.clone()),
            None => ended.remove(id).unwrap_or_else(|| Err("no node returned its messages".to_owned())),
        };
        let unread = |why, earlier| Unread { vhost: vhost.clone(), name: name.clone(), why, earlier };
        match read {
            Ok(queue) => {
                if !queue.missing.is_empty() {
                    let why = format!("damaged on the node's disk: {}", numbers(&queue.missing));
                    summary.unread.push(unread(why, None));
                }
                queues.push(queue);
            }
            // Better its messages of an earlier moment than none.
            Err(why) => {
                let earlier = before.queues.iter().find(|queue| queue.id == *id);
                summary.unread.push(unread(why, earlier.map(|queue| queue.time)));
                queues.extend(earlier.cloned());
            }
        }
    }
    queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    summary.queues = queues.len();
    summary.messages = queues.iter().map(SavedQueue::messages).sum();
    [summary.written, summary.unchanged] = target.files;
    let (cluster, number, time) = (plan.cluster, plan.number, plan.time);
    let definitions = within(plan.definitions, &scope);
    let manifest = Manifest { format: FORMAT, cluster, number, scope, time, queues };
    target.finish(&manifest, &definitions)?;
    Ok(summary)
}

fn store(target: &mut Target, queue: u64, part: Part) -> Result<Option<SavedFile>, BackupError> {
    let file = part.file(queue);
    if let Some(file) = &file {
        target.put(&file.name, &part.octets)?;
    }
    Ok(file)
}

fn broken(why: &str) -> BackupError {
    BackupError::Broken(why.to_owned())
}

/// Numbers of messages for people, such as `3 messages (7, 10–11)`.
pub(super) fn numbers(ranges: &[(u64, u64)]) -> String {
    const NAMED: usize = 20;
    let count: u64 = ranges.iter().map(|(first, last)| last - first + 1).sum();
    let named = ranges.iter().take(NAMED).map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}–{last}"),
    });
    let more = if ranges.len() > NAMED { ", …" } else { "" };
    format!("{} ({}{more})", plural(count, "message"), named.collect::<Vec<_>>().join(", "))
}

/// The records of the cluster's answer.
struct Records<R> {
    octets: R,
    piece: Vec<u8>,
    buffer: BytesMut,
}

impl<R: Read> Records<R> {
    fn next(&mut self) -> Result<Bytes, BackupError> {
        loop {
            if let Some(record) = take(&mut self.buffer).map_err(|error| broken(&error.to_string()))? {
                return Ok(record);
            }
            match self.octets.read(&mut self.piece) {
                Ok(0) => return Err(broken("the node stopped responding")),
                Ok(length) => self.buffer.extend_from_slice(&self.piece[..length]),
                Err(error) => return Err(broken(&error.to_string())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_are_told_as_ranges() {
        assert_eq!(super::numbers(&[(7, 7)]), "1 message (7)");
        assert_eq!(super::numbers(&[(7, 7), (10, 11)]), "3 messages (7, 10–11)");
        let many: Vec<(u64, u64)> = (0..30).map(|number| (number * 2, number * 2)).collect();
        assert!(super::numbers(&many).ends_with("36, 38, …)"));
    }
}
