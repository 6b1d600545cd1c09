//! Archiving.
