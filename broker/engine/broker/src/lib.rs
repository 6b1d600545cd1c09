//! The protocol-independent broker. Other components use their node through the traits in [`ports`].
//!
//! A message passes through these modules in order:
//!
//! 1. [`auth`] identifies its publisher.
//! 2. [`operations`] validates the publish, and asks [`authorization`] for permission.
//! 3. [`routing`] finds its queues.
//! 4. [`shard`] runs these queues, and writes their logs.
//! 5. [`peer`] carries it to leaders and mirrors on other nodes.
//! 6. [`delivery`] limits how long a consumer may hold it, and serves the consumers that have no queue.
//! 7. [`transfer`] moves it to another queue if it is dead-lettered, due or redriven.
//!
//! Beside that path are [`catalog`], [`sites`], [`storage`], [`monitoring`] and [`process`].

pub mod auth;
pub mod authorization;
pub mod catalog;
pub mod delivery;
pub mod monitoring;
pub mod operations;
pub mod peer;
pub mod ports;
pub mod process;
pub mod routing;
pub mod shard;
pub mod sites;
pub mod storage;
pub mod transfer;

pub use warren_membership::clock;
