//! Finds damage in this node's replicas outside their shards, and starts its repair (§5.4).
//!
//! - `reader.rs`: the verifying reader that backups, the standby source and all other readers use
//! - `inspector.rs`: reads a replica from the disk in bounded steps, for the scrubber and for comparisons
//! - `digest.rs`: the form in which entries of different replicas are compared
//! - `scrubber.rs`: reads all replicas in the background

mod digest;
mod inspector;
mod reader;
mod scrubber;
#[cfg(test)]
pub(crate) mod testing;

pub use digest::{EntryDigest, MessageDigest};
pub use inspector::{EntryPage, Findings, Inspector, LiveOffsets, StateAt, StateReport};
pub use reader::{Checked, LogReader, ReadError, Repairs};
pub use scrubber::{ScrubSettings, ScrubStats, Scrubber};
