//! The node's process: its file descriptors, its threads for CPU-intensive work, and its restart.

pub mod descriptors;
pub mod heavy;
pub mod restart;
