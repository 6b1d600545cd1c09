//! The command line of the `warren` program. The node itself is `warren-node`, and the logic of the
//! larger commands is in the crates under `tools/`.

use warren_allocator as _;

pub mod cli;
pub mod doctor;
mod log_file;
mod log_guard;
mod log_queue;
mod log_rotation;
pub mod telemetry;
mod text;
