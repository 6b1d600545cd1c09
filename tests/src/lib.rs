//! The fixture for all Rust tests that run clusters of real processes.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod layers;
pub mod processes;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod spawns;
