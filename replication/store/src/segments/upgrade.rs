//! Adds fingerprints to the locations of storage format 3. The queue of such an entry is recorded only in its frame's
//! copy of the commit's batch. An entry is therefore verified against its frame before it gets a fingerprint or is
//! moved, because either step would make a misplaced entry look valid.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use rocksdb::WriteBatch;
use warren_types::{Index, QueueId};

use super::file::{self, PAGE};
use super::location::{BARE, HEAD};
use super::{Location, SegmentId, fingerprint, frame};
use crate::database::{LOG, META};
use crate::error::StoreError;
use crate::keys::{Stored, decode_entry, location_key};
use crate::logs::Logs;

/// The key in `meta` that records the end of the upgrade.
const KEY_DONE: &[u8] = b"t/fingerprints";
/// The length of a location's key.
const KEY: usize = 17;

/// An entry in a segment.
pub(super) type Placed = (QueueId, Index, Location);

/// The intact frames of a segment.
#[derive(Default)]
pub(super) struct Frames {
    /// The start and end of each frame.
    spans: BTreeMap<u64, u64>,
    /// The entries that their batches list, by offset.
    entries: BTreeMap<u64, Placed>,
}

impl Frames {
    /// Reads a whole segment, if one of these entries has no fingerprint. An unreadable part has no frames.
    pub(super) fn read(directory: &Path, segment: SegmentId, entries: &[Placed]) -> Result<Self, StoreError> {
        let mut frames = Self::default();
        let path = file::path(directory, segment);
        // An entry at offset 0 has a segment of its own, without a frame.
        if entries.iter().any(|(.., location)| location.fingerprint.is_none() && location.offset > 0) {
            match File::open(&path).and_then(|file| frames.scan(&file)) {
                Err(error) if crate::is_shortage(&error) => return Err(StoreError::file(&path)(error)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(frames)
    }

    fn scan(&mut self, file: &File) -> io::Result<()> {
        let mut offset = 0;
        let size = file.metadata()?.len();
        while offset < size {
            let Ok(Some(frame)) = frame::read(file, offset, |_| true) else {
                offset += PAGE as u64;
                continue;
            };
            // RocksDB's bindings cannot iterate over a batch with range deletes. In a batch, a key and its value
            // follow each other, each after its length.
            for put in frame.batch.data().windows(1 + KEY + 1 + BARE) {
                let key = &put[1..=KEY];
                let value = &put[KEY + 2..];
                if (usize::from(put[0]), usize::from(put[KEY + 1])) == (KEY, BARE)
                    && let Some((index, Stored::At(location))) = decode_entry(key, value)
                    && let Some(queue) = key.first_chunk().map(|id| QueueId(u64::from_be_bytes(*id)))
                    && key == location_key(queue, index.0)
                    && (offset..frame.end).contains(&location.offset)
                {
                    self.entries.entry(location.offset).or_insert((queue, index, location));
                }
            }
            self.spans.insert(offset, frame.end);
            offset = frame.end;
        }
        Ok(())
    }

    /// Whether the bytes at an entry's location are that entry; `None` if no intact frame covers them.
    pub(super) fn confirm(&self, entry: &Placed) -> Option<bool> {
        let offset = entry.2.offset;
        self.spans.range(..offset).next_back().filter(|(_, end)| offset < **end)?;
        Some(self.entries.get(&offset) == Some(entry))
    }
}

/// The progress of the upgrade.
pub(super) enum Upgrade {
    /// Storage format 4 is not allowed yet.
    Waiting,
    /// The remaining segments.
    Running(Vec<SegmentId>),
    Done,
}

impl Upgrade {
    /// Upgrades one more segment. `entries` lists the live entries of a segment.
    pub(super) fn step(
        &mut self,
        logs: &Logs,
        entries: impl FnOnce(SegmentId) -> Result<Vec<Placed>, StoreError>,
    ) -> Result<(), StoreError> {
        match self {
            Self::Waiting if logs.uses_format_4() => *self = Self::begin(logs)?,
            Self::Running(segments) => match segments.last().copied() {
                Some(segment) => {
                    add_fingerprints(logs, segment, &entries(segment)?)?;
                    segments.pop();
                }
                None => {
                    logs.db.put_cf(logs.family(META)?, KEY_DONE, [])?;
                    *self = Self::Done;
                }
            },
            Self::Waiting | Self::Done => {}
        }
        Ok(())
    }

    fn begin(logs: &Logs) -> Result<Self, StoreError> {
        if logs.db.get_pinned_cf(logs.family(META)?, KEY_DONE)?.is_some() {
            return Ok(Self::Done);
        }
        let mut writer = logs.writer.lock();
        writer.check()?;
        logs.raise_format(&mut writer, false)?;
        let sealed: Vec<_> = logs.segments.files.lock().sealed.keys().copied().collect();
        Ok(Self::Running(sealed.into_iter().chain(writer.active.as_ref().map(super::Active::id)).collect()))
    }
}

fn add_fingerprints(logs: &Logs, segment: SegmentId, entries: &[Placed]) -> Result<(), StoreError> {
    let frames = Frames::read(&logs.segments.directory, segment, entries)?;
    let mut reader = logs.segments.reader();
    let mut upgraded = Vec::new();
    for entry @ &(queue, index, location) in entries.iter().filter(|(.., location)| location.fingerprint.is_none()) {
        let Some(is_right) = frames.confirm(entry) else { continue };
        let head = reader.read(queue, index, Location { length: location.length.min(HEAD as u32), ..location })?;
        if head.is_empty() {
            continue;
        }
        if !is_right {
            tracing::error!(%queue, entry = %index, "a segment holds other data in the place of an entry");
        }
        // A deliberately wrong fingerprint makes every read report the damage.
        let found = fingerprint(queue, index, &head);
        upgraded.push((entry, if is_right { found } else { !found }));
    }
    // Each chunk blocks commits, so chunks are small.
    for chunk in upgraded.chunks(256) {
        let writer = logs.writer.lock();
        let mut batch = WriteBatch::default();
        writer.check()?;
        for &(&(queue, index, location), fingerprint) in chunk {
            if logs.location(queue, index)? == Some(location) {
                let location = Location { fingerprint: Some(fingerprint), ..location };
                batch.put_cf(logs.family(LOG)?, location_key(queue, index.0), location.encode(&mut [0; _]));
            }
        }
        logs.db.write(batch)?;
    }
    Ok(())
}
