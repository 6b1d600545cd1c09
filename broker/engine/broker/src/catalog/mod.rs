//! Reads and changes the catalog: the conversion of arguments, atomic updates, and settings derived from it.

pub mod arguments;
pub mod staging;
pub mod update;
pub mod vhosts;
