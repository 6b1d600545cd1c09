//! The last step of a message: the deliveries that bypass queues, and the time limit for all others.
//!
//! - `consumer_timeout.rs`: the acknowledgement timeout
//! - `direct.rs`: direct reply-to; `mqtt`: MQTT subscriptions, with and without a queue
//! - `events.rs`: the channel from the shards to a connection; `parked.rs`: messages that wait for their client

pub mod consumer_timeout;
pub mod direct;
pub mod events;
pub mod mqtt;
pub mod parked;
