//! Compares a partition with its copy, by reading both as a `read_committed` consumer does.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use warren_kafka::Uuid;
use warren_kafka::batch::{Batch, BatchError};
use warren_kafka_client::Brokers;

use super::configs::Configs;
use super::survey::Partition;
use super::{Error, Link, records};

/// A record, reduced to hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    offset: i64,
    key: Option<u64>,
    is_tombstone: bool,
    /// Of the timestamp and its type, the key, the value and the headers.
    digest: u64,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Reads a range of offsets from one cluster.
#[derive(Debug)]
struct Reader {
    unread: Range<i64>,
    entries: VecDeque<Entry>,
}

/// A verification that has begun. It continues after a transient error, because a large partition may never be read
/// without one.
#[derive(Debug)]
pub(super) struct Progress {
    /// The readers of the source and of the copy.
    readers: [Reader; 2],
    comparison: Comparison,
}

impl Progress {
    fn new(offsets: &Range<i64>, is_compacted: bool) -> Self {
        let reader = || Reader { unread: offsets.clone(), entries: VecDeque::new() };
        Self { readers: [reader(), reader()], comparison: Comparison { is_compacted, values: HashMap::new() } }
    }

    /// Whether it still leads to a verification of these offsets.
    fn applies_to(&self, offsets: &Range<i64>, is_compacted: bool) -> bool {
        let is_within = |Reader { unread, .. }: &Reader| unread.start >= offsets.start && unread.end == offsets.end;
        self.comparison.is_compacted == is_compacted && self.readers.iter().all(is_within)
    }

    /// Compares the remaining offsets. After a transient error, it can be called again.
    async fn run(&mut self, link: &mut Link, partition: &Partition) -> Result<(), Error> {
        let [originals, copies] = &mut self.readers;
        loop {
            let source = (&mut link.source, partition.source_leader.as_deref(), partition.topic.id);
            let target = (&mut link.target, partition.target_leader.as_deref(), Uuid::default());
            let next = [originals.peek(source, partition).await?, copies.peek(target, partition).await?];
            let Some(offset) = next.into_iter().flatten().min() else { return Ok(()) };
            let take = |reader: &mut Reader| reader.entries.pop_front_if(|it| it.offset == offset);
            self.comparison.add([take(originals), take(copies)]).map_err(|it| differs(partition.index, &it))?;
        }
    }
}

fn differs(index: i32, difference: &str) -> Error {
    Error::Permanent(format!("partition {index} differs: {difference}"))
}

impl Reader {
    /// The offset of the next record.
    async fn peek(
        &mut self,
        (brokers, leader, topic_id): (&mut Brokers, Option<&str>, Uuid),
        partition: &Partition,
    ) -> Result<Option<i64>, Error> {
        while self.entries.is_empty() && !self.unread.is_empty() {
            let from = self.unread.start;
            let fetched = records::fetch((&mut *brokers, leader, topic_id), partition, from).await?;
            if fetched.next == from {
                return Err(Error::Transient(format!(
                    "partition {} returned nothing at offset {from}",
                    partition.index
                )));
            }
            let added = fetched.batches.iter().try_for_each(|batch| self.add(batch));
            added.map_err(|error| records::unreadable(partition, from, &error))?;
            self.unread.start = fetched.next;
        }
        Ok(self.entries.front().map(|entry| entry.offset))
    }

    fn add(&mut self, batch: &Batch) -> Result<(), BatchError> {
        for record in batch.records()?.iter() {
            let record = record?;
            let offset = batch.base_offset() + i64::from(record.offset_delta);
            if self.unread.contains(&offset) {
                let timestamp = batch.log_append_time().ok_or(record.timestamp);
                let digest = hash((timestamp, record.key, record.value, record.headers.collect::<Vec<_>>()));
                let key = record.key.map(hash);
                let is_tombstone = record.value.is_none();
                self.entries.push_back(Entry { offset, key, is_tombstone, digest });
            }
        }
        Ok(())
    }
}

/// Compares two logs offset by offset. Each cluster compacts on its own schedule, so a compacted log may lack any record
/// as long as each key ends with the same value in both.
#[derive(Debug)]
struct Comparison {
    is_compacted: bool,
    /// The offset of each key's current value in the source and in the copy.
    values: HashMap<u64, [Option<i64>; 2]>,
}

impl Comparison {
    /// Adds the records that the source and the copy have at one offset.
    fn add(&mut self, pair: [Option<Entry>; 2]) -> Result<(), String> {
        match pair {
            [Some(original), Some(copy)] if original != copy => {
                return Err(format!("the records at offset {} differ", copy.offset));
            }
            // Kafka's compaction removes records without a key, but Warren's keeps them.
            [Some(original), None] if !self.is_compacted || original.key.is_none() => {
                return Err(format!("Warren lacks the record at offset {}", original.offset));
            }
            [None, Some(copy)] if !self.is_compacted => {
                return Err(format!("the source lacks the record at offset {}", copy.offset));
            }
            _ if !self.is_compacted => return Ok(()),
            _ => {}
        }
        for (side, entry) in pair.into_iter().enumerate() {
            let Some(Entry { offset, key: Some(key), is_tombstone, .. }) = entry else { continue };
            let values = self.values.entry(key).or_default();
            values[side] = (!is_tombstone).then_some(offset);
            if *values == [None; 2] {
                self.values.remove(&key);
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<(), String> {
        let differing = self.values.into_values().filter(|[original, copy]| original != copy);
        match differing.filter_map(|[original, copy]| original.max(copy)).min() {
            Some(offset) => Err(format!("the key of the record at offset {offset} has another value in Warren")),
            None => Ok(()),
        }
    }
}

/// Verifies the bounds of a complete copy, and its `last` offsets or all of them. Returns a notice if retention has
/// removed more records from the copy than from the source.
pub(super) async fn verify(
    link: &mut Link,
    partition: &mut Partition,
    configs: &Configs,
    last: Option<u64>,
) -> Result<Option<String>, Error> {
    records::locate(&mut link.target, partition).await?;
    let source = partition.source;
    let copy = partition.target.clone();
    let index = partition.index;
    if copy.end != source.end || copy.start < source.start {
        return Err(Error::Transient(format!("partition {index} has changed during its verification")));
    }
    if copy.start > source.start && !configs.has_retention() {
        let difference = format!("it starts at offset {} in Warren, but at {} in the source", copy.start, source.start);
        return Err(differs(index, &difference));
    }
    let offsets = last.map_or(0, |last| copy.end.saturating_sub_unsigned(last)).max(copy.start)..copy.end;
    let earlier = partition.verifying.take().filter(|it| it.applies_to(&offsets, configs.is_compacted()));
    let mut progress = earlier.unwrap_or_else(|| Box::new(Progress::new(&offsets, configs.is_compacted())));
    if let Err(error) = progress.run(link, partition).await {
        partition.verifying = error.is_transient().then_some(progress);
        return Err(error);
    }
    progress.comparison.finish().map_err(|difference| differs(index, &difference))?;
    partition.verified = Some(source.end);
    Ok((copy.start > source.start).then(|| {
        format!(
            "{partition}: retention has removed the offsets {} to {} earlier than in the source",
            source.start,
            copy.start - 1
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares logs with one character per offset: `-` is empty, a letter is a key, and a capital is its tombstone.
    fn compare(is_compacted: bool, original: &str, copy: &str) -> Result<(), String> {
        let entry = |offset, letter: char| {
            let key = Some(u64::from(letter.to_ascii_lowercase()));
            (letter != '-').then_some(Entry { offset, key, is_tombstone: letter.is_uppercase(), digest: letter.into() })
        };
        let mut comparison = Comparison { is_compacted, values: HashMap::new() };
        for (offset, (original, copy)) in (0..).zip(original.chars().zip(copy.chars())) {
            comparison.add([entry(offset, original), entry(offset, copy)])?;
        }
        comparison.finish()
    }

    #[test]
    fn only_compaction_excuses_a_missing_record() {
        assert_eq!(compare(false, "a-bA", "a-bA"), Ok(()));
        for (one, other) in [("aba", "-ba"), ("abA", "-b-"), ("abA", "-bA"), ("a-a", "-aa")] {
            assert_eq!((compare(true, one, other), compare(true, other, one)), (Ok(()), Ok(())), "{one} {other}");
            assert!(compare(false, one, other).is_err() && compare(false, other, one).is_err(), "{one} {other}");
        }
    }

    #[test]
    fn a_changed_record_a_lost_value_and_a_missed_tombstone_are_differences() {
        for (one, other) in [("ab", "ac"), ("aba", "ab-"), ("abA", "ab-"), ("-b-", "ab-")] {
            assert!(compare(true, one, other).is_err() && compare(true, other, one).is_err(), "{one} {other}");
        }
    }
}
