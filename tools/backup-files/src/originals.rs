//! Finds the messages of a backup that their original queues still have, so that a restore into the same cluster does not
//! double them.
//!
//! Equal numbers are no proof, because a cluster that was rolled back reuses queue IDs and offsets. The restore therefore
//! reads the queues, and also compares the time at which each message was stored.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use warren_broker::storage::backup::{Note, Record, Saved, decode, take};
use warren_http_client::Client;
use warren_ranges::RangeSet;

use super::BackupError;
use super::manifest::{SavedQueue, Scope};
use super::records::{self, broken};
use super::restore::Files;

/// An unclean election skips at least this many offsets (§6.3).
const UNCLEAN_GAP: u64 = 1 << 32;

/// The queues of a backup that a cluster still has.
#[derive(Debug, Default)]
pub struct Originals {
    /// By queue ID: the numbers of the messages that the queue still has.
    pub(super) present: BTreeMap<u64, RangeSet>,
    /// By queue ID: why the queue could not be compared. A failed read does not show that a message is absent.
    pub(super) unknown: BTreeMap<u64, String>,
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
    /// Why the queue or the backup could not be read.
    failure: Option<String>,
}

impl Comparison<'_> {
    fn add(&mut self, live: &Saved, source: &dyn Files) {
        let begins_before = |file: &&super::SavedFile| file.numbers.first().is_some_and(|it| it.0 <= live.offset.0);
        let reached = self.saved.files[self.loaded..].iter().take_while(begins_before);
        if let Some((skipped, file)) = reached.enumerate().last() {
            self.loaded += skipped + 1;
            let bytes = source.read(&file.name).unwrap_or_else(|error| {
                // The restore reports the messages of a missing file.
                if error.kind() != ErrorKind::NotFound {
                    self.failure.get_or_insert(error.to_string());
                }
                Vec::new()
            });
            self.times = records::messages(&bytes).iter().map(|(saved, _)| (saved.offset.0, saved.time)).collect();
        }
        match self.times.get(&live.offset.0) {
            Some(time) if *time == live.time => self.present.insert(live.offsets()),
            Some(_) => _ = self.differs_from.get_or_insert(live.offset.0),
            None => {}
        }
    }

    /// The result for a queue whose next message gets this number, and that has this encoded state.
    fn finish(mut self, next: u64, is_stream: bool, saved_state: Vec<u8>) -> RangeSet {
        // Records that retention or compaction has removed must not return at the end of the stream.
        let matched = self.present.iter().map(|range| range.end).max();
        if let Some(matched) = matched.filter(|_| is_stream) {
            // Those that an unclean election has discarded must return.
            let end = if next.saturating_sub(matched) >= UNCLEAN_GAP { matched } else { next };
            let differs_from = self.differs_from.unwrap_or(next);
            self.present.insert(0..differs_from.min(end));
            if let Ok(Some(record)) = take(&mut saved_state[..].into())
                && let Ok(Record::SavedState(state)) = decode(record)
            {
                state
                    .compacted
                    .iter()
                    .filter(|range| range.end <= differs_from)
                    .for_each(|range| self.present.insert(range));
            }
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
    let mut unknown = BTreeMap::new();
    for planned in &plan.queues {
        if let Some(saved) =
            saved.get(&planned.id).filter(|it| (&it.vhost, &it.name) == (&planned.vhost, &planned.name))
        {
            if let Some(why) = &planned.unreadable {
                unknown.insert(planned.id, why.clone());
                continue;
            }
            let (times, present) = Default::default();
            open.insert(planned.id, Comparison { saved, loaded: 0, times, present, differs_from: None, failure: None });
        }
    }
    let streams: Vec<(&str, &str)> = super::topics::streams(&plan.definitions).collect();
    let mut originals = BTreeMap::new();
    let mut current = 0;
    while !open.is_empty() {
        match decode(records.next()?).map_err(|error| broken(&error.to_string()))? {
            Record::Queue(queue) => current = queue.0,
            Record::Message(live) => open.get_mut(&current).into_iter().for_each(|it| it.add(&live, source)),
            Record::Note(Note::Read { next, missing, saved_state, .. }) => {
                if let Some(mut comparison) = open.remove(&current) {
                    let is_unread = missing.iter().any(|(first, _)| *first < comparison.saved.next);
                    let unread = is_unread.then(|| format!("{} cannot be read", super::save::numbers(&missing)));
                    unknown.extend(comparison.failure.take().or(unread).map(|why| (current, why)));
                    let is_stream = streams.contains(&(&comparison.saved.vhost, &comparison.saved.name));
                    originals.insert(current, comparison.finish(next, is_stream, saved_state));
                }
            }
            Record::Note(Note::Failed(why)) => unknown.extend(open.remove(&current).map(|_| (current, why))),
            Record::Note(Note::Over) => break,
            Record::Note(Note::Broken(why)) => return Err(broken(&why)),
            _ => {}
        }
    }
    unknown.extend(open.into_keys().map(|id| (id, "no node returned its messages".to_owned())));
    Ok(Originals { present: originals, unknown, is_same_cluster: plan.number == number })
}
