//! `warren-client` with a cluster of real nodes. All tests share it, also while one of them kills
//! a node.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod consuming;
mod mysql;
mod outbox;
mod place;
mod redis;
mod sending;
