//! The replication core: the protocol that keeps the replicas of a queue consistent. It consists of deterministic state
//! machines that use no clock, disk, network, randomness or unordered iteration. docs/internals/REPLICATION.md describes the
//! protocol, and § references in the code are to its sections.
//!
//! [`replica::Replica`] is one replica of one queue. It takes [`step::Event`]s and returns [`step::Action`]s; [`step`]
//! lists the obligations of its driver.

pub mod archive;
mod checkpoint;
mod codec;
mod compaction;
mod conflict;
pub mod counters;
mod damage;
mod disk;
mod entry_builder;
pub mod exit;
mod invariants;
mod isr;
pub mod keys;
mod leader;
mod log;
mod marks;
mod merging;
pub mod message;
mod mirror;
#[cfg(test)]
mod model;
mod mutated;
pub mod notes;
pub mod positions;
pub mod producers;
mod progress;
#[cfg(test)]
mod proof;
pub mod queue_state;
mod ranges;
pub mod recipients;
pub mod record;
pub mod recovery;
pub mod replica;
mod replica_state;
pub mod reserved;
pub mod room;
pub mod saved_state;
#[cfg(test)]
mod scenarios;
pub mod session;
pub mod settings;
#[cfg(test)]
mod sim;
pub mod step;
pub mod stream_state;
mod trail;

pub use checkpoint::CheckpointError;
pub use invariants::Violation;
pub use merging::Examined;
pub use recovery::Recovery;
pub use replica::Replica;
pub use settings::Settings;
