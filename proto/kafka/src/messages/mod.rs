//! The requests and responses, in one module per API. Fields have the names of Kafka's protocol guide. Tagged fields that
//! only brokers exchange are not declared, and are skipped like all unknown tags.

mod acls;
mod cluster;
mod configs;
mod consumer_groups;
pub mod consumer_protocol;
mod group_offsets;
mod groups;
mod import;
mod log_dirs;
mod partitions;
mod records;
mod topics;
mod transactions;
mod users;

pub use acls::*;
pub use cluster::*;
pub use configs::*;
pub use consumer_groups::*;
pub use group_offsets::*;
pub use groups::*;
pub use import::*;
pub use log_dirs::*;
pub use partitions::*;
pub use records::*;
pub use topics::*;
pub use transactions::*;
pub use users::*;

/// The value of an `authorized_operations` field that the client did not ask for.
pub const OPERATIONS_OMITTED: i32 = i32::MIN;
