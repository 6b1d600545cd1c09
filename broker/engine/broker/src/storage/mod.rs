//! Disk access outside the turns of shards: backups, verified reads, scrubbing and the spill file.

pub mod backup;
pub mod integrity;
pub mod offloaded;
pub mod spill;
