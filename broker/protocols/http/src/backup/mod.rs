//! Backups: messages and definitions as they were at one moment, and back again. The commands `warren
//! backup` and `warren restore` make files of them.
//!
//! - `saving.rs`: reads the queues from all nodes that lead them
//! - `restoring.rs`: brings messages back to a queue

mod restoring;
mod saving;

pub(crate) use restoring::{BROUGHT, FROM, brought, named, restore};
pub(crate) use saving::{LOCAL, ONLY, local, save};
