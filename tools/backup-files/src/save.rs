//! Streams a cluster's messages into files.

use std::collections::BTreeMap;

use serde::Serialize;
use warren_broker::storage::backup::{Note, Record, TRY_AGAIN, decode};
use warren_http_client::Client;
use warren_http_client::model::PlannedQueue;
use warren_types::plural;

use super::BackupError;
use super::definitions::within;
use super::manifest::{FORMAT, Manifest, SavedFile, SavedQueue, Scope, Unread, by_queue};
use super::parts::{Writer, state_file};
use super::records::{self, broken};
use super::storage::Target;

/// The result of a backup.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// When it was taken, in milliseconds since 1970.
    pub time: u64,
    /// Queues in the backup.
    pub queues: usize,
    /// Messages in it.
    pub messages: u64,
    /// Files that are new or have changed.
    pub written: u64,
    /// Files that were not rewritten.
    pub unchanged: u64,
    /// The queues that could not be read completely.
    pub unread: Vec<Unread>,
}

impl Summary {
    /// Whether a queue was not read because of a failover or a repair, so that another attempt may succeed.
    #[must_use]
    pub fn should_retry(&self) -> bool {
        self.unread.iter().any(|unread| unread.why.ends_with(TRY_AGAIN))
    }
}

/// Why the cluster did not return a queue's messages.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    /// The reason that a node reported, in the plan or while reading.
    #[error("{0}")]
    Reported(String),
    #[error("no node returned its messages")]
    NoAnswer,
}

/// Takes a backup. `progress` receives the number of messages saved so far.
///
/// # Errors
/// The cluster or the files fail. The previous backup in the target stays intact.
pub fn save(client: &Client, scope: Scope, mut target: Target, progress: impl Fn(u64)) -> Result<Summary, BackupError> {
    let (plan, mut records) = records::request(client, &scope)?;
    let earlier = target.take_earlier(&plan.cluster, plan.number)?;

    let mut open: BTreeMap<u64, Writer> = BTreeMap::new();
    let mut ended: BTreeMap<u64, Result<SavedQueue, ReadError>> = BTreeMap::new();
    let planned: BTreeMap<u64, &PlannedQueue> = plan.queues.iter().map(|queue| (queue.id, queue)).collect();
    let mut current = 0;
    let mut messages = 0;
    loop {
        let record = records.next()?;
        match decode(record.clone()).map_err(|error| broken(&error.to_string()))? {
            Record::Queue(queue) => current = queue.0,
            // The queue was just deleted, or its leader may lack messages.
            Record::Message(_) if planned.get(&current).is_none_or(|queue| queue.unreadable.is_some()) => {}
            Record::Message(saved) => {
                let writer = open.entry(current).or_insert_with(|| Writer::new(current));
                writer.add(saved.offsets(), &record, &mut target)?;
                messages += saved.message.span();
                progress(messages);
            }
            Record::Note(Note::Read { next, missing, state, saved_state }) => {
                let files = open.remove(&current).map_or(Ok(Vec::new()), |writer| writer.finish(&mut target))?;
                let state = store_state(&mut target, current, &state)?;
                let saved_state = store_state(&mut target, current, &saved_state)?;
                if let Some(PlannedQueue { id, vhost, name, .. }) = planned.get(&current) {
                    let vhost = vhost.clone();
                    let name = name.clone();
                    ended.insert(
                        *id,
                        Ok(SavedQueue {
                            vhost,
                            name,
                            id: *id,
                            time: plan.time,
                            next,
                            missing,
                            files,
                            state,
                            saved_state,
                        }),
                    );
                }
            }
            Record::Note(Note::Failed(why)) => {
                open.remove(&current);
                ended.insert(current, Err(ReadError::Reported(why)));
            }
            Record::Note(Note::Over) => break,
            Record::Note(Note::Broken(why)) => return Err(broken(&why)),
            Record::State(_) | Record::SavedState(_) | Record::Note(Note::Plan(_) | Note::Begun) => {}
        }
    }

    let mut summary = Summary { time: plan.time, ..Summary::default() };
    let mut queues = Vec::with_capacity(plan.queues.len());
    for PlannedQueue { id, vhost, name, node, unreadable } in &plan.queues {
        let read = match unreadable {
            Some(why) => Err(ReadError::Reported(why.clone())),
            None => ended.remove(id).unwrap_or(Err(ReadError::NoAnswer)),
        };
        let unread = |why, earlier| Unread { vhost: vhost.clone(), name: name.clone(), why, earlier };
        match read {
            Ok(mut queue) => {
                if !queue.missing.is_empty() {
                    let node = node.as_deref().unwrap_or("its leader");
                    let why = format!("damaged on the disk of {node}: {}", numbers(&queue.missing));
                    let kept = earlier.as_ref().map(|earlier| earlier.complete(&mut queue, &mut target)).transpose()?;
                    summary.unread.push(unread(why, kept.flatten()));
                }
                queues.push(queue);
            }
            // The messages of the previous backup are better than none.
            Err(why) => {
                let kept = earlier.as_ref().map(|earlier| earlier.keep(*id, &mut target)).transpose()?.flatten();
                summary.unread.push(unread(why.to_string(), kept.as_ref().map(|queue| queue.time)));
                queues.extend(kept);
            }
        }
    }
    queues.sort_by(|a, b| (&a.vhost, &a.name, a.id).cmp(&(&b.vhost, &b.name, b.id)));
    // The partitions of a queue usually fail for the same reason.
    summary.unread.dedup();
    summary.queues = by_queue(&queues).count();
    summary.messages = queues.iter().map(SavedQueue::messages).sum();
    [summary.written, summary.unchanged] = target.files;
    let cluster = plan.cluster;
    let number = plan.number;
    let time = plan.time;
    let definitions = within(plan.definitions, &scope);
    let manifest = Manifest { format: FORMAT, cluster, number, scope, time, queues, unread: summary.unread.clone() };
    target.finish(&manifest, &definitions)?;
    Ok(summary)
}

fn store_state(target: &mut Target, queue: u64, records: &[u8]) -> Result<Option<SavedFile>, BackupError> {
    let file = state_file(queue, records);
    file.iter().try_for_each(|file| target.put(&file.name, records))?;
    Ok(file)
}

/// Formats offsets, such as `3 messages (7, 10–11)`.
pub(super) fn numbers(ranges: &[(u64, u64)]) -> String {
    const MAX_LISTED: usize = 20;
    let count: u64 = ranges.iter().map(|(first, last)| last - first + 1).sum();
    let named = ranges.iter().take(MAX_LISTED).map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}–{last}"),
    });
    let more = if ranges.len() > MAX_LISTED { ", …" } else { "" };
    format!("{} ({}{more})", plural(count, "message"), named.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    #[test]
    fn offsets_are_formatted_as_ranges() {
        assert_eq!(super::numbers(&[(7, 7)]), "1 message (7)");
        assert_eq!(super::numbers(&[(7, 7), (10, 11)]), "3 messages (7, 10–11)");
        let many: Vec<(u64, u64)> = (0..30).map(|number| (number * 2, number * 2)).collect();
        assert!(super::numbers(&many).ends_with("36, 38, …)"));
    }
}
