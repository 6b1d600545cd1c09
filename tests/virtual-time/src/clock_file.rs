//! The layout of the file from which all simulated processes read the time. It consists of 64-bit numbers, which the
//! simulator writes before each turn.

/// It is in the simulation's own file system.
pub(crate) const PATH: &str = "/dev/shm/clocks";

/// The monotonic clock, in nanoseconds.
pub(crate) const MONOTONIC: usize = 0;
/// The wall clock of the running thread's machine, in nanoseconds since 1970.
pub(crate) const WALL: usize = 1;
/// How often the thread may read a clock before its turn ends.
pub(crate) const READS_LEFT: usize = 2;
pub(crate) const FIELDS: usize = 3;
