//! Ordered sets for state that grows with a queue's backlog.

mod packed;
mod ranges;

pub use packed::PackedSet;
pub use ranges::RangeSet;
