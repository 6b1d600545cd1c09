//! Commits writes as one RocksDB batch and, for large entries, one frame in a segment.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_replication::step::Write;
use warren_types::{Index, QueueId};

use crate::aside::Aside;
use crate::batch::BatchBuilder;
use crate::error::StoreError;
use crate::identity::{self, FORMAT_4, FORMAT_WITH_SEGMENTS, synced};
use crate::logs::Logs;
use crate::segments::{Active, Location, MIN_COMMIT, MIN_ENTRY, SMALL_FRAME};
use crate::sweeper;
use crate::{STAGED_BYTES, entries_of, weight};

/// The batch capacity reserved for the keys of one write. Growing a batch would copy all of its contents.
const PER_WRITE: usize = 256;

/// Small commits also get frames after this many have followed each other within [`BUSY_GAP`]. A direct write is faster
/// than a sync of RocksDB's log, but an occasional commit is not worth a segment.
const BUSY_COMMITS: u32 = 64;
const BUSY_GAP: Duration = Duration::from_millis(20);
/// The maximum size of such a commit, in bytes. Its data is written to both the frame and RocksDB's log.
const SMALL_COMMIT: usize = 32 << 10;

/// The state that successive writes share.
#[derive(Default)]
pub(crate) struct Writer {
    pub(crate) active: Option<Active>,
    /// A sequence number within the last batch that has no frame. Later frames depend on that batch.
    unframed: u64,
    /// Whether that batch may not be on disk.
    is_unsynced: bool,
    has_failed: bool,
    /// The storage format that the directory is marked with.
    format: u64,
    /// The time of the last commit, and the number of commits since the last pause.
    streak: Option<(Instant, u32)>,
}

impl Writer {
    pub(crate) fn new(format: u64) -> Self {
        Self { format, ..Self::default() }
    }

    /// Counts a commit, and returns whether it is part of a burst.
    fn count_commit(&mut self) -> bool {
        let now = Instant::now();
        let before = self.streak.filter(|(last, _)| now - *last < BUSY_GAP).map_or(0, |(_, count)| count);
        self.streak = Some((now, before.saturating_add(1)));
        before >= BUSY_COMMITS
    }

    /// Fails if any thread's write has failed, because the contents of the disk are then unknown.
    pub(crate) const fn check(&self) -> Result<(), StoreError> {
        if self.has_failed { Err(StoreError::Stopped) } else { Ok(()) }
    }
}

impl Logs {
    /// Applies the writes atomically. With `sync`, they and all earlier writes are on disk when this returns.
    pub(crate) fn put(&self, writes: &[(QueueId, Option<Write>)], sync: bool) -> Result<(), StoreError> {
        self.put_locked(&mut self.writer.lock(), writes, sync)
    }

    /// Marks the directory with the format of the next write, before that write can reach the disk.
    pub(crate) fn raise_format(&self, writer: &mut Writer, uses_segment: bool) -> Result<(), StoreError> {
        let format = match (self.uses_format_4(), uses_segment) {
            (true, _) => FORMAT_4,
            (false, true) => FORMAT_WITH_SEGMENTS,
            (false, false) => return Ok(()),
        };
        self.mark_format(writer, format)
    }

    /// Marks the directory with a format, unless it has that or a later one.
    pub(crate) fn mark_format(&self, writer: &mut Writer, format: u64) -> Result<(), StoreError> {
        if writer.format < format {
            identity::set_format(&self.db, format).inspect_err(|_| writer.has_failed = true)?;
            writer.format = format;
        }
        Ok(())
    }

    pub(crate) fn put_locked(
        &self,
        writer: &mut Writer,
        writes: &[(QueueId, Option<Write>)],
        sync: bool,
    ) -> Result<(), StoreError> {
        self.try_put(writer, writes, sync).inspect_err(|error| self.on_failed_write(error))
    }

    fn try_put(&self, writer: &mut Writer, writes: &[(QueueId, Option<Write>)], sync: bool) -> Result<(), StoreError> {
        writer.check()?;
        if writes.is_empty() {
            return Ok(());
        }
        for (nth, (queue, write)) in writes.iter().enumerate() {
            if let Some(Write::Truncate { from, aside: true } | Write::Install { aside: Some(from), .. }) = write {
                self.set_aside(*queue, *from, &writes[..nth])?;
            }
        }
        let lengths = entries_of(writes).map(Bytes::len).filter(|length| *length >= MIN_ENTRY);
        let (large, staged) = lengths.fold((0, 0), |(large, staged), length| match length {
            STAGED_BYTES.. => (large, staged + length),
            _ => (large + length, staged),
        });
        let bytes = weight(writes) - staged;
        // Without a sync, RocksDB could store a location before its entry is on disk.
        let is_framed = sync && (writer.count_commit() && bytes <= SMALL_COMMIT || large >= MIN_COMMIT);
        let uses_segments = self.uses_segments();
        self.raise_format(writer, (is_framed || staged > 0) && uses_segments)?;
        let frame = if is_framed && uses_segments { self.next_frame(writer)? } else { None };
        if frame.is_some() && bytes <= SMALL_FRAME {
            self.segments.small_frames.fetch_add(1, Relaxed);
        }
        let inline = bytes - frame.map_or(0, |_| large);
        let mut builder = BatchBuilder::new(self, inline + writes.len() * PER_WRITE, frame, writer.format >= FORMAT_4)?;
        builder.changed.reserve(writes.len());
        for (queue, write) in writes {
            builder.add(*queue, write.as_ref())?;
        }
        self.apply(writer, builder, sync).inspect_err(|_| writer.has_failed = true)?;
        // Only now, because the sweeper examines the logs once for each value of this counter.
        self.written.fetch_add((bytes + writes.len() * PER_WRITE) as u64, Relaxed);
        self.reclaimer.wake();
        Ok(())
    }

    /// The location for the entries of the next frame; `None` if no segment can be opened now.
    fn next_frame(&self, writer: &mut Writer) -> Result<Option<Location>, StoreError> {
        if writer.active.as_ref().is_none_or(|active| active.should_rotate(&self.segments)) {
            let file = match self.segments.allocate() {
                Ok(file) => file,
                Err(error) => {
                    tracing::debug!(%error, "cannot start a segment; the commit goes to RocksDB");
                    return Ok(None);
                }
            };
            if let Some(full) = writer.active.replace(Active::start(file, &self.db)?) {
                full.seal(&self.segments);
            }
        }
        Ok(writer.active.as_ref().map(Active::next_location))
    }

    fn apply(&self, writer: &mut Writer, builder: BatchBuilder<'_>, sync: bool) -> Result<(), StoreError> {
        let BatchBuilder { batch, changed, overwritten, frame, framed, staged, is_format_4, .. } = builder;
        // During the write, readers may rely only on entries that exist both before and after it.
        self.extents.write().extend(changed.iter().map(|(queue, change)| (*queue, change.common)));
        if let (Some(active), Some(_)) = (&mut writer.active, frame) {
            if std::mem::take(&mut writer.is_unsynced) {
                self.sync()?;
            }
            active.commit(&self.db, &framed, batch, writer.unframed, self.segments.has_readers(), is_format_4)?;
            self.has_unsynced_frames.store(true, Relaxed);
        } else {
            // Read this before the write. Concurrent writers can only give the batch higher numbers.
            let sequence = self.db.latest_sequence_number() + batch.len() as u64;
            if sync {
                self.db.write_opt(batch, &synced())?;
                self.vouched.lock().record(sequence)?;
            } else {
                self.db.write(batch)?;
            }
            writer.unframed = sequence;
            writer.is_unsynced = !sync;
        }
        let mut extents = self.extents.write();
        for (queue, change) in changed {
            match change.last {
                Some(extent) => extents.insert(queue, extent),
                None => extents.remove(&queue),
            };
        }
        drop(extents);
        staged.iter().for_each(|location| self.segments.seal(location.segment, location.length.into()));
        self.segments.has_changed.store(true, Relaxed);
        overwritten.into_iter().for_each(|part| sweeper::request(&self.sweeper, part));
        Ok(())
    }

    /// Copies the entries from `from` on to a file, including those that this batch has yet to write.
    fn set_aside(&self, queue: QueueId, from: Index, before: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        let mut file = Aside::begin(&self.data.join("aside"), queue, from)?;
        self.scan(queue, from.max(self.first(queue)), |_, entry| file.add(&entry).map(|()| true))?;
        for write in before.iter().filter(|(of, _)| *of == queue).filter_map(|(_, write)| write.as_ref()) {
            if let Write::Append { first, entries } = write {
                let behind = (first.0..).zip(entries).filter(|(index, _)| *index >= from.0);
                behind.map(|(_, entry)| entry).try_for_each(|entry| file.add(entry))?;
            }
        }
        file.finish()
    }
}
