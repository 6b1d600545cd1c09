//! Reports a node's activity to operators: counters, events, incidents, and copies and traces of messages.

pub mod counters;
pub mod events;
pub mod firehose;
pub mod incidents;
pub mod traces;
