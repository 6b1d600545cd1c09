//! Policy files: parsing, validation, explanations, and the watcher that applies the node's file.

mod advice;
mod apply;
mod describe;
mod explain;
mod file;
mod watch;

pub use advice::{strangers, ties, warnings};
pub use apply::{Others, apply, result};
pub use describe::{diff, row};
pub use explain::{explain, explain_queue};
pub use file::{InvalidPolicy, PolicyFile, PolicyFileError, from_json, parse, read};
pub use watch::watch;
