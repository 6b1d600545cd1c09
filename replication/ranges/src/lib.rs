//! Collections for state that grows with a queue's backlog. They take little more memory than their elements, and move
//! parts of themselves to a [`PageStore`] while the process is over its budget.

mod chunks;
mod element;
mod list;
mod packed;
mod pager;
mod ranges;

pub use element::Element;
pub use list::PackedList;
pub use packed::PackedSet;
pub use pager::{MemoryPages, PAGE_BYTES, Page, PageStore, Pager, spilled_bytes};
pub use ranges::RangeSet;
