//! The administration of topics and their configuration, and the other requests of tools.

pub(crate) mod cluster;
mod configs;
mod describe;
mod elections;
mod keys;
pub(crate) mod log_dirs;
pub(crate) mod producers;
pub(crate) mod quotas;
mod reassignments;
pub(crate) mod security;
mod settings;
mod topics;

pub(crate) use configs::{alter_configs, incremental_alter_configs};
pub(crate) use describe::describe_configs;
pub(crate) use elections::elect_leaders;
pub(crate) use reassignments::{alter_reassignments, list_reassignments};
pub(crate) use topics::{check_name, create, create_partitions, create_topics, delete_topics};
