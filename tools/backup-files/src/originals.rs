//! Finds the messages of a backup that their original queues still have, so that a restore into the same cluster does not
//! double them.
//!
//! Equal numbers are no proof, because a cluster that was rolled back reuses queue IDs and offsets. The restore therefore
//! reads the queues, and also compares the time at which each message was stored.

use std::collections::BTreeMap;

use warren_broker::storage::backup::{Note, Record, Saved, decode};
use warren_http_client::Client;
use warren_replication::ranges::RangeSet;

use super::BackupError;
use super::manifest::{SavedQueue, Scope};
use super::records::{self, broken, messages_of};
use super::restore::Files;

/// The queues of a backup that a cluster still has.
#[derive(Debug, Default)]
pub struct Originals {
    /// By queue ID: the numbers of the messages that the queue still has.
    pub(super) present: BTreeMap<u64, RangeSet>,
    /// Whether the cluster has the number of the backup's. `warren recover` keeps the queues, but changes that number.
    pub(super) is_same_cluster: bool,
}

/// Compares the messages of one queue, in order, with those of the backup.
struct Comparison<'a> {
    saved: &'a SavedQueue,
    /// The number of files that have been loaded, and the times of the messages in the last one.
    loaded: usize,
    times: BTreeMap<u64, u64>,
    present: RangeSet,
    /// The first number that belongs to another message than in the backup.
    differs_from: Option<u64>,
}

impl Comparison<'_> {
    fn add(&mut self, live: &Saved, source: &dyn Files) {
        let begins_before = |file: &&super::SavedFile| file.numbers.first().is_some_and(|it| it.0 <= live.offset.0);
        let reached = self.saved.files[self.loaded..].iter().take_while(begins_before);
        if let Some((skipped, file)) = reached.enumerate().last() {
            self.loaded += skipped + 1;
            self.times = messages_of(source, file).iter().map(|(saved, _)| (saved.offset.0, saved.time)).collect();
        }
        match self.times.get(&live.offset.0) {
            Some(time) if *time == live.time => self.present.insert(live.offsets()),
            Some(_) => _ = self.differs_from.get_or_insert(live.offset.0),
            None => {}
        }
    }

    /// The result for a queue whose next message gets this number.
    fn finish(mut self, next: u64, is_stream: bool) -> RangeSet {
        // Records that retention or compaction has removed must not return at the end of the stream.
        if is_stream && !self.present.is_empty() {
            self.present.insert(0..self.differs_from.unwrap_or(next).min(next));
        }
        self.present
    }
}

/// Reads the queues in this scope that have the same ID and name as in the backup, whose cluster had this `number`.
pub(super) fn find(
    client: &Client,
    (source, number): (&dyn Files, u64),
    queues: &[SavedQueue],
    scope: &Scope,
) -> Result<Originals, BackupError> {
    let (plan, mut records) = records::request(client, scope)?;
    let saved: BTreeMap<u64, &SavedQueue> = queues.iter().map(|queue| (queue.id, queue)).collect();
    let mut open: BTreeMap<u64, Comparison<'_>> = BTreeMap::new();
    for planned in &plan.queues {
        if let Some(saved) =
            saved.get(&planned.id).filter(|it| (&it.vhost, &it.name) == (&planned.vhost, &planned.name))
        {
            let (times, present) = Default::default();
            open.insert(planned.id, Comparison { saved, loaded: 0, times, present, differs_from: None });
        }
    }
    let streams: Vec<(&str, &str)> = super::topics::streams(&plan.definitions).collect();
    let (mut originals, mut current) = (BTreeMap::new(), 0);
    while !open.is_empty() {
        match decode(records.next()?).map_err(|error| broken(&error.to_string()))? {
            Record::Queue(queue) => current = queue.0,
            Record::Message(live) => open.get_mut(&current).into_iter().for_each(|it| it.add(&live, source)),
            Record::Note(Note::Read { next, .. }) => {
                if let Some(comparison) = open.remove(&current) {
                    let is_stream = streams.contains(&(&comparison.saved.vhost, &comparison.saved.name));
                    originals.insert(current, comparison.finish(next, is_stream));
                }
            }
            Record::Note(Note::Over) => break,
            Record::Note(Note::Broken(why)) => return Err(broken(&why)),
            _ => {}
        }
    }
    // These queues could not be read. Some of their messages may be doubled, which is better than a gap.
    originals.extend(open.into_iter().map(|(id, comparison)| (id, comparison.present)));
    Ok(Originals { present: originals, is_same_cluster: plan.number == number })
}
