//! Prepared messages: an application prepares a message at the broker, commits its own transaction, and then commits
//! the message or rolls it back. If no decision arrives, the broker sends a check-back. A policy selects the staging
//! queues.
//!
//! Each staging queue has a coordinator on its leader's node. The coordinator leaves undecided messages unacknowledged,
//! so after any failure they are redelivered to its successor. It is an in-process AMQP client, so that the broker's
//! connection task handles backpressure, failover and the orderly close for it.
//!
//! - `supervisor.rs` starts and stops the coordinators of this node
//! - `coordinator.rs` runs one: it connects, reads, publishes and acknowledges
//! - `undecided.rs` decides what happens to each message. It does no I/O and reads no clock
//! - `message.rs` reads what applications send, and writes the headers of what the broker sends
//! - `publisher.rs` matches publishes and confirms
//! - `read_progress.rs` tracks how far the queue has been read

mod coordinator;
mod error;
mod memory;
mod message;
mod publisher;
mod read_progress;
mod supervisor;
mod undecided;

pub use coordinator::IsBlocked;
pub use supervisor::supervise;
