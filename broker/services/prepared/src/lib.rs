//! Prepared messages: an application prepares a message at the broker, commits its own
//! transaction, and then commits the message or rolls it back. If neither comes, the broker asks
//! back. A policy selects the queues for prepared messages.
//!
//! Each such queue has a coordinator on the node that leads it, which is an AMQP client of its own
//! broker. It keeps undecided messages without acknowledging them, so after any failure the next
//! coordinator gets them again.
//!
//! - `supervisor.rs` starts and stops the coordinators of this node
//! - `coordinator.rs` runs one: it connects, reads, publishes and acknowledges
//! - `undecided.rs` decides what happens to each message. It does no I/O and reads no clock
//! - `message.rs` reads what applications send, and writes the headers of what the broker sends
//! - `publisher.rs` matches publishes and confirms
//! - `read_progress.rs` tracks how far the queue has been read

mod coordinator;
mod error;
mod message;
mod publisher;
mod read_progress;
mod supervisor;
mod undecided;

pub use coordinator::IsBlocked;
pub use supervisor::supervise;
