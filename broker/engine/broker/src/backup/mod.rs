//! Messages for backups: read out of the store while the node serves, and brought back.
//!
//! - `record.rs`: how messages are written, in files and between nodes
//! - `reading.rs`: reads the queues that this node leads, as they were at one moment

mod reading;
mod record;

pub(crate) use reading::is_live;
pub use reading::{TRY_AGAIN, Wanted, read};
pub use record::{FormatError, Note, Record, Saved, decode, take};
