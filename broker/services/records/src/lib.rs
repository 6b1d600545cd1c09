//! The record browser: finds the records of a topic by offset, time and key, with bounded work per request. It stores no
//! offset, and shows a message of any protocol as a Kafka consumer with `read_committed` would receive it.
//!
//! - `search.rs`: reads the partitions in order, until the result is complete or a limit is reached
//! - `record.rs`: decodes stored messages, and represents arbitrary bytes in JSON

mod record;
mod search;

pub use record::{Data, Encoding, Header, Record};
pub use search::{Begin, Cursor, Found, Partition, Search, SearchError, Stop, search};
