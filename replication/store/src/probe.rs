//! Measures the latency of a disk. Commits would not do: their sizes differ between nodes, and an idle node has none.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The size of a write, in bytes: one block of a usual file system.
const BLOCK: usize = 4_096;

/// A file without a name in a data directory.
#[derive(Debug)]
pub struct DiskProbe(File);

impl DiskProbe {
    pub(crate) fn new(data: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(data).map(Self)
    }

    /// Overwrites one block, and returns once it is on disk. The caller measures the time.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn sync(&self) -> io::Result<()> {
        self.0.write_all_at(&[0xff; BLOCK], 0)?;
        self.0.sync_data()
    }
}
