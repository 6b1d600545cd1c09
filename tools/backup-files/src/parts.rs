//! Splits a queue's messages into files. Programs like restic store a file again when it changes, so
//! file boundaries depend only on the message at the boundary, not on the size of the previous file.
//! Consuming or publishing messages then changes only the files that contain them.

use std::ops::Range;

use sha2::{Digest, Sha256};

use super::BackupError;
use super::manifest::SavedFile;
use super::storage::Target;

/// The average size of a file in bytes.
const AVERAGE: u64 = 8 << 20;

/// A file under construction.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) bytes: Vec<u8>,
    numbers: Vec<(u64, u64)>,
}

impl Part {
    /// Whether this message belongs into the next file.
    pub(super) fn ends_before(&self, number: u64, bytes: usize) -> bool {
        !self.numbers.is_empty() && begins(number, bytes)
    }

    /// Adds the record of a message, or of a batch with several offsets.
    pub(super) fn add(&mut self, offsets: Range<u64>, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        match self.numbers.last_mut() {
            Some((_, last)) if *last + 1 == offsets.start => *last = offsets.end - 1,
            _ => self.numbers.push((offsets.start, offsets.end - 1)),
        }
    }

    /// The file of this queue; `None` if it has no messages. Its name changes with its content.
    pub(super) fn file(&self, queue: u64) -> Option<SavedFile> {
        let (first, _) = self.numbers.first()?;
        let sha256 = sha256(&self.bytes);
        let name = format!("{}/{queue}/{first:020}-{}.messages", super::storage::QUEUES, &sha256[..16]);
        Some(SavedFile { name, sha256, numbers: self.numbers.clone() })
    }
}

/// Stores the messages of one queue, in order.
#[derive(Debug)]
pub(super) struct Writer {
    queue: u64,
    part: Part,
    files: Vec<SavedFile>,
}

impl Writer {
    pub(super) fn new(queue: u64) -> Self {
        Self { queue, part: Part::default(), files: Vec::new() }
    }

    /// Adds the record of a message, or of a batch with several offsets.
    pub(super) fn add(&mut self, offsets: Range<u64>, record: &[u8], target: &mut Target) -> Result<(), BackupError> {
        if self.part.ends_before(offsets.start, record.len()) {
            self.flush(target)?;
        }
        self.part.add(offsets, record);
        Ok(())
    }

    /// Adds a file that the target already has.
    pub(super) fn keep(&mut self, file: SavedFile, target: &mut Target) -> Result<(), BackupError> {
        self.flush(target)?;
        self.files.push(file);
        Ok(())
    }

    pub(super) fn finish(mut self, target: &mut Target) -> Result<Vec<SavedFile>, BackupError> {
        self.flush(target)?;
        Ok(self.files)
    }

    fn flush(&mut self, target: &mut Target) -> Result<(), BackupError> {
        let part = std::mem::take(&mut self.part);
        if let Some(file) = part.file(self.queue) {
            target.put(&file.name, &part.bytes)?;
            self.files.push(file);
        }
        Ok(())
    }
}

/// The file with a state of this queue; `None` if there are no records.
pub(super) fn state_file(queue: u64, records: &[u8]) -> Option<SavedFile> {
    let sha256 = (!records.is_empty()).then(|| sha256(records))?;
    let name = format!("{}/{queue}/{}.state", super::storage::QUEUES, &sha256[..16]);
    Some(SavedFile { name, sha256, numbers: Vec::new() })
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a file begins with this message. This depends on nothing else. Its chance is its share of
/// [`AVERAGE`], whatever size messages have.
fn begins(number: u64, bytes: usize) -> bool {
    // SplitMix64, which spreads consecutive numbers evenly. Another function would change all files.
    let mut hash = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^= hash >> 31;
    hash < (u64::MAX / AVERAGE).saturating_mul(bytes as u64)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The files of these messages, each with a number and a size.
    fn files(messages: &[(u64, usize)]) -> Vec<SavedFile> {
        let mut part = Part::default();
        let mut files = Vec::new();
        for (number, size) in messages {
            if part.ends_before(*number, *size) {
                files.extend(std::mem::take(&mut part).file(1));
            }
            // Their contents are not inspected.
            part.add(*number..number + 1, &number.to_le_bytes());
        }
        files.extend(part.file(1));
        files
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Messages that leave or come change only the files that they are in, and the one before.
        #[test]
        fn unchanged_files_are_reused(
            first in any::<u32>(), size in 1_000usize..2_000_000, gone in 0usize..3_000, new in 0usize..100,
        ) {
            let all: Vec<(u64, usize)> = (u64::from(first)..).take(3_000 + new).map(|number| (number, size)).collect();
            let before = files(&all[..3_000]);
            let after = files(&all[gone..]);
            let numbers = |files: &[SavedFile]| files.iter().map(SavedFile::messages).sum::<u64>();
            prop_assert_eq!((numbers(&before), numbers(&after)), (3_000, (3_000 + new - gone) as u64));
            let known: BTreeSet<&String> = before.iter().map(|file| &file.name).collect();
            // Only the first and the last one of the files before are not whole any more. What is new may
            // fill further ones.
            let end = u64::from(first) + 3_000;
            let changed = after.iter().filter(|file| !known.contains(&file.name) && file.numbers[0].0 < end).count();
            prop_assert!(changed <= 2, "{} of {} files", changed, after.len());
        }
    }

    #[test]
    fn files_have_about_the_same_size_whatever_messages_have() {
        for size in [100_000, 1_000_000, 20_000_000] {
            let messages: Vec<(u64, usize)> = (0..20_000).map(|number| (number, size)).collect();
            let average = 20_000 * size / files(&messages).len();
            let expected = size.max(AVERAGE as usize);
            assert!((expected * 3 / 4..expected * 5 / 4).contains(&average), "{average} bytes with messages of {size}");
        }
    }
}
