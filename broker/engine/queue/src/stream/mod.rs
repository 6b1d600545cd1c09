//! A stream on the node that leads it: a log with many readers. Nobody holds a message. Each reader
//! has a position in the log and room for a number of messages. Only the log's size and age decide
//! what is kept.
//!
//! Memory: a reader is one struct and at most [`Window::messages`] numbers, however long the log
//! is.
//!
//! [`Window::messages`]: crate::Window::messages

mod readers;
mod retention;

pub use readers::{Readers, Turn};
pub use retention::{Excess, Retention, Span};
