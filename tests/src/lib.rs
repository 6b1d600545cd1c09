//! Shared code for tests of whole clusters. `sim/` runs clusters in one thread, `cluster/` runs
//! real processes, and `pika/` uses real clients.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod layers;
pub mod processes;
