//! Evicts stored data from the page cache, so that verifying it reads the disk. Errors are ignored: eviction is only a
//! hint to the kernel, and a file that cannot be opened fails the subsequent read.

use std::fs::{self, File};
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, fadvise};
use warren_types::{Index, QueueId};

use super::SegmentId;
use super::file::{PAGE, path};
use crate::database::Database;
use crate::keys::Stored;
use crate::view::View;

impl Database {
    /// Evicts those of these entries that are in segments, up to about `max_bytes` of the log.
    pub fn evict_entries(&self, queue: QueueId, indexes: Range<Index>, max_bytes: usize) {
        let mut bytes = 0;
        let mut open = None::<(SegmentId, File)>;
        let _ = View::new(&self.logs.db).walk(queue, indexes.start.0..indexes.end.0, |_, stored| {
            match stored {
                Stored::Merged(_) | Stored::Missing | Stored::Unreadable(_) => {}
                Stored::Inline(entry) => bytes += entry.len(),
                Stored::At(location) => {
                    bytes += location.length as usize;
                    if open.as_ref().is_none_or(|(segment, _)| *segment != location.segment) {
                        let file = File::open(path(&self.logs.segments.directory, location.segment));
                        open = file.ok().map(|file| (location.segment, file));
                    }
                    // The kernel keeps pages that the range covers only in part.
                    let start = location.offset - location.offset % PAGE as u64;
                    let end = (location.offset + u64::from(location.length)).next_multiple_of(PAGE as u64);
                    if let Some((_, file)) = &open {
                        let _ = fadvise(file, start, NonZeroU64::new(end - start), Advice::DontNeed);
                    }
                }
            }
            Ok(bytes < max_bytes)
        });
    }

    /// Evicts RocksDB's table files, which hold the checkpoints and small entries of all queues.
    pub fn evict_tables(&self) {
        let files = fs::read_dir(self.logs.db.path()).into_iter().flatten().flatten().map(|file| file.path());
        for table in files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")) {
            let _ = File::open(table).map(|file| fadvise(&file, 0, None, Advice::DontNeed));
        }
    }
}
