//! Policy files: parsing, validation, explanations, and the watcher that applies the node's file.

mod advice;
mod apply;
mod describe;
mod disagreement;
mod edit;
mod effects;
mod explain;
mod file;
mod settings;
mod watch;

pub use advice::{Nodes, ties, warnings};
pub use apply::{Others, apply, result};
pub use describe::{diff, row};
pub use edit::{is_privileged, merge, merge_typed_keys, split, with_settings};
pub use explain::{explain, explain_queue};
pub use file::{InvalidPolicy, PolicyFile, PolicyFileError, from_json, parse, read};
pub use watch::watch;
