//! A stream on the node that leads it: a log with many readers, which hold no messages. Each reader has a position in
//! the log and room for a number of messages. Retention depends only on the log's size and age.
//!
//! A reader takes one struct and at most [`Window::messages`](crate::Window::messages) numbers, however long the log
//! is.

mod readers;
mod retention;

pub use readers::{Readers, Turn};
pub use retention::{Excess, Retention, Span, keep_at_least};
