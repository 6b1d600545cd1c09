//! The last step of a message: the deliveries that bypass queues, and the time limit for all others.
//!
//! - `consumer_timeout.rs`: the acknowledgement timeout
//! - `direct.rs`: direct reply-to; `mqtt`: MQTT subscriptions, with and without a queue

pub mod consumer_timeout;
pub mod direct;
pub mod mqtt;
