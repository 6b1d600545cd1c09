//! A shard: some of a node's queues, stepped one turn at a time.
//!
//! Pure: [`Shard::turn`] takes everything in the mailbox and returns what to write, send, answer
//! and request. For each queue it joins three parts: the *replica* (the node's copy of the log),
//! the *leader side* while this process leads the queue (`warren_queue` over what is committed;
//! streams have their own), and the *client side* for the clients connected to this node. Client
//! side and leader exchange the same messages whether they are in one process or connected by a
//! link (§4.8, §6.8 of docs/REPLICATION.md).

mod allowance;
mod bodies;
mod cleaner;
mod client;
mod cluster;
mod dedup_keys;
mod handover;
mod leader;
mod leading;
mod local_queue;
mod pages;
mod partitioned;
pub mod schedule;
mod seek;
mod settings;
mod shard;
pub mod shares;
mod sleeper;
pub mod standby;
mod status;
pub mod step;
mod stream;
mod timers;
mod wakeup;

pub use settings::Settings;
pub use shard::{Shard, Violation};
