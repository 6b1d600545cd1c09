//! Reads messages from the store for backups, while the node serves clients.
//!
//! - `record.rs`: the record format, in files and between nodes
//! - `reading.rs`: reads the queues that this node leads from one snapshot of the store
//! - `extraction.rs`: finds a queue's live messages in its entries

mod extraction;
mod reading;
mod record;

pub use extraction::Extraction;
pub(crate) use extraction::is_live;
pub use reading::{TRY_AGAIN, Wanted, read};
pub use record::{FormatError, Note, Record, Saved, decode, take};
