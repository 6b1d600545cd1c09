//! `warren-client` with a cluster of real nodes. Tests share it, unless they kill a node.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod consuming;
mod groups;
mod mysql;
mod outbox;
mod redis;
mod sending;
mod support;
