//! The protocol-independent broker: routing, authorization, a node's queues, and its links to the other nodes. Protocol
//! code uses it through the traits in [`ports`].
//!
//! - `ports.rs`: the node's interface for connections; `batch.rs`: their requests to queues; `local_channel.rs`: a
//!   channel for the broker's own transfers; `update.rs`: atomic changes of the catalog
//! - `counters.rs`: counters of client activity; `alarm.rs`: the check for resource alarms; `incidents.rs`: the record
//!   of suspected loss, violated invariants and skipped data
//! - `auth.rs`: authentication; `passwords.rs`: password checks; `hashes.rs`: imported password hashes; `chain.rs`:
//!   logins through configured backends; `throttle.rs`: login throttling; `refused.rs`: the log of rejected clients
//! - `sites.rs`: multi-active sites that are drained or lost; `identity.rs`: how brokers and links recognize each
//!   other; `vhosts.rs`: metadata of virtual hosts
//! - `authorization.rs`: the single authorization point; `owned.rs`: the owners of links
//! - `operations`: user operations on exchanges, queues and bindings; `consumer_timeout.rs`: the acknowledgement
//!   timeout; `history.rs`: the replay of recent-history exchanges
//! - `routing`: from an exchange to queues; `delivery.rs`: a stored message as readers see it; `arguments.rs`:
//!   conversion of field tables
//! - `shard`: the shards' tasks and their storage; `peer`: links to the other nodes; `direct.rs`: direct reply-to;
//!   `mqtt`: MQTT subscriptions, with and without a queue
//! - `transfer`: dead letters and other messages that move between queues; `redrive.rs`: returns dead letters to their
//!   origin; `first_death.rs`: finds that origin
//! - `events`: events as messages; `firehose.rs`: copies of all messages of a virtual host; `traces.rs`: traces of
//!   individual messages
//! - `backup`: reads messages for backups; `integrity`: verified reads and scrubbing
//! - `descriptors.rs`: limits for open files; `spill.rs`: the file for the state of large backlogs; `restart.rs`:
//!   restarts the program

pub mod alarm;
pub mod arguments;
pub mod auth;
pub mod authorization;
pub mod backup;
pub mod batch;
mod chain;
mod client_id;
pub mod consumer_timeout;
pub mod counters;
pub mod delivery;
pub mod descriptors;
pub mod direct;
pub mod events;
pub mod firehose;
mod first_death;
pub mod hashes;
pub mod heavy;
pub mod history;
pub mod identity;
pub mod incidents;
pub mod integrity;
pub mod local_channel;
pub mod mqtt;
pub mod operations;
pub mod owned;
pub mod passwords;
pub mod peer;
pub mod ports;
pub mod redrive;
pub mod refused;
pub mod restart;
pub mod routing;
pub mod scram;
pub mod shard;
pub mod sites;
pub mod spill;
pub mod staging;
mod throttle;
pub mod traces;
pub mod transfer;
pub mod update;
pub mod vhosts;

pub use warren_membership::clock;
