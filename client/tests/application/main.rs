//! The library against real nodes.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used)]

mod faults;
mod resume;
mod warren;
