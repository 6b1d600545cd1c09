//! The codec's tests through its public interface.
#![allow(clippy::unwrap_used, clippy::panic)]

mod generated;
mod hostile;
mod oracle;
mod round_trip;
mod support;
