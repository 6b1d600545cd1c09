//! Clusters of real processes, as operators see them: they form, survive kills, find their data
//! again, grow and shrink, apply policies, and report errors clearly. The Python tests cover what
//! clients see.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod access;
mod backups;
mod cluster_secret;
mod concurrent_changes;
mod disks;
mod drills;
mod durability;
mod elastic;
mod forming;
mod guards;
mod incidents;
mod integrity;
mod lost_majority;
mod operating;
mod policies;
mod primary_backup;
mod recovering;
mod restarting;
mod shortage;
