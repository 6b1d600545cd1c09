//! Fills the gaps of a backup from the previous one in the same destination, so that a backup never restores less
//! because the cluster could not read something.

use bytes::Bytes;
use warren_broker::storage::backup::Saved;
use warren_ranges::RangeSet;

use super::BackupError;
use super::manifest::{Manifest, SavedFile, SavedQueue};
use super::parts::Writer;
use super::records::{messages, messages_of};
use super::storage::{Source, Target};

/// The backup that a new one replaces.
#[derive(Debug)]
pub(super) struct Earlier {
    pub(super) source: Source,
    pub(super) manifest: Manifest,
}

impl Earlier {
    fn queue(&self, id: u64) -> Option<&SavedQueue> {
        self.manifest.queues.iter().find(|queue| queue.id == id)
    }

    /// Adds a queue to the new backup as it was in this one.
    pub(super) fn keep(&self, id: u64, target: &mut Target) -> Result<Option<SavedQueue>, BackupError> {
        let Some(queue) = self.queue(id) else { return Ok(None) };
        queue.all_files().try_for_each(|file| target.keep(&self.source, &file.name))?;
        Ok(Some(queue.clone()))
    }

    /// Adds those of the queue's missing messages that this backup has. Returns the time at which they were saved, if
    /// there are any.
    pub(super) fn complete(&self, queue: &mut SavedQueue, target: &mut Target) -> Result<Option<u64>, BackupError> {
        let Some(before) = self.queue(queue.id) else { return Ok(None) };
        let wanted: RangeSet = queue.missing.iter().map(|(first, last)| *first..last + 1).collect();
        let is_wanted = |first: u64, last: u64| wanted.first_from(first).is_some_and(|number| number <= last);
        let files =
            before.files.iter().filter(|file| file.numbers.iter().any(|(first, last)| is_wanted(*first, *last)));
        let found = files.flat_map(|file| messages_of(&self.source, file));
        let mut found = found.filter(|(saved, _)| wanted.contains(saved.offset.0)).peekable();
        if found.peek().is_none() {
            return Ok(None);
        }
        let mut missing = wanted.clone();
        let mut writer = Writer::new(queue.id);
        let mut add = |(saved, record): (Saved, Bytes), writer: &mut Writer, target: &mut Target| {
            missing.remove(saved.offsets());
            writer.add(saved.offsets(), &record, target)
        };
        // A restore needs the messages in order, so each file with a gap is written again.
        for file in std::mem::take(&mut queue.files) {
            if found.peek().is_none_or(|(saved, _)| saved.offset.0 > last_of(&file)) {
                writer.keep(file, target)?;
                continue;
            }
            for read in messages(&target.read_back(&file.name)?) {
                while let Some(earlier) = found.next_if(|(saved, _)| saved.offset < read.0.offset) {
                    add(earlier, &mut writer, target)?;
                }
                add(read, &mut writer, target)?;
            }
        }
        found.try_for_each(|earlier| add(earlier, &mut writer, target))?;
        queue.files = writer.finish(target)?;
        queue.missing = missing.iter().map(|range| (range.start, range.end - 1)).collect();
        Ok(Some(before.time))
    }
}

fn last_of(file: &SavedFile) -> u64 {
    file.numbers.last().map_or(0, |(_, last)| *last)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use bytes::BytesMut;
    use warren_broker::storage::backup::Record;
    use warren_message::Message;
    use warren_types::Offset;

    use super::super::manifest::{FORMAT, Scope};
    use super::*;

    /// Backs up a queue of which these messages are readable, and returns the numbers in the result with the missing ones.
    fn back_up(path: &Path, readable: Option<&[u64]>, missing: &[(u64, u64)]) -> (Vec<u64>, Vec<(u64, u64)>) {
        let mut target = Target::open(path, &Scope::default()).unwrap();
        let earlier = target.take_earlier("cluster", 7).unwrap();
        let mut writer = Writer::new(1);
        for number in readable.unwrap_or_default() {
            let mut record = BytesMut::new();
            let message = Message::default();
            Record::Message(Saved { offset: Offset(*number), time: 1, message }).encode(&mut record);
            writer.add(*number..number + 1, &record, &mut target).unwrap();
        }
        let files = writer.finish(&mut target).unwrap();
        let mut queue = SavedQueue { id: 1, files, missing: missing.to_vec(), ..SavedQueue::default() };
        match (earlier, readable) {
            (Some(earlier), Some(_)) => _ = earlier.complete(&mut queue, &mut target).unwrap(),
            (Some(earlier), None) => queue = earlier.keep(1, &mut target).unwrap().unwrap(),
            (None, _) => {}
        }
        let manifest = Manifest { format: FORMAT, number: 7, queues: vec![queue.clone()], ..Manifest::default() };
        target.finish(&manifest, &serde_json::json!({})).unwrap();
        let source = Source::open(path).unwrap();
        let saved = queue.files.iter().flat_map(|file| messages_of(&source, file));
        (saved.map(|(saved, _)| saved.offset.0).collect(), queue.missing)
    }

    #[test]
    fn unreadable_messages_are_kept_from_the_previous_backup() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["directory", "archive.tar"] {
            let path = directory.path().join(name);
            back_up(&path, Some(&[1, 2, 3, 4, 5]), &[]);
            assert_eq!(back_up(&path, None, &[]), (vec![1, 2, 3, 4, 5], vec![]), "{name}");
            let damaged = back_up(&path, Some(&[2, 4]), &[(3, 3), (5, 6)]);
            assert_eq!(damaged, (vec![2, 3, 4, 5], vec![(6, 6)]), "{name}");
        }
    }
}
