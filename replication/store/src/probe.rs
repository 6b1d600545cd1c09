//! Measures the latency of a disk. Commits would not do: their sizes differ between nodes, and an idle node has none.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The size of a write, in bytes: one block of a usual file system.
const BLOCK: usize = 4_096;

/// The probe's file in the data directory. It needs a name, because ZFS skips the sync of an unlinked file.
pub(crate) const FILE: &str = "probe";

/// A file in a data directory whose content has no meaning.
#[derive(Debug)]
pub struct DiskProbe(File);

impl DiskProbe {
    pub(crate) fn new(data: &Path) -> io::Result<Self> {
        File::options().write(true).create(true).truncate(false).open(data.join(FILE)).map(Self)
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn each_start_writes_to_the_same_linked_file() {
        let data = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let probe = DiskProbe::new(data.path()).unwrap();
            probe.sync().unwrap();
            let metadata = probe.0.metadata().unwrap();
            assert_eq!((metadata.nlink(), metadata.len()), (1, BLOCK as u64));
        }
        assert_eq!(data.path().read_dir().unwrap().count(), 1);
    }
}
