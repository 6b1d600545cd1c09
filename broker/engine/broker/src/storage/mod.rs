//! Disk access outside the turns of shards: backups, verified reads, scrubbing, the spill file and the spool.

pub mod backup;
pub mod integrity;
pub mod offloaded;
pub mod spill;
pub mod spool;
