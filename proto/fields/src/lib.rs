//! Short strings and field tables: the names, arguments, client properties and message headers of every protocol.
//!
//! The types are slices of the buffer that they were read from, so cloning them copies nothing. Their encoding comes from
//! AMQP 0-9-1, and logs store it.

mod short_str;
pub mod table;
pub mod wire;

pub use short_str::{ShortStr, TooLong};
pub use table::{FieldArray, FieldTable, Value};
