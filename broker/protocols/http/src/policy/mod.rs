//! Policy files: reads and checks them, explains what policies mean for a queue, and keeps the
//! cluster's policies in line with the node's file.

mod advice;
mod explain;
mod file;
mod watch;

pub use advice::{strangers, ties, warnings};
pub use explain::{explain, explain_queue};
pub(crate) use file::one;
pub use file::{PolicyFile, PolicyFileError, parse, read};
pub use watch::{apply, memory, watch};
