//! The administration of topics and their configuration, and the other requests of tools.

pub(crate) mod cluster;
mod configs;
pub(crate) mod log_dirs;
pub(crate) mod producers;
pub(crate) mod quotas;
pub(crate) mod security;
mod settings;
mod topics;

pub(crate) use configs::{alter_configs, describe_configs, incremental_alter_configs};
pub(crate) use settings::Limits;
pub(crate) use topics::{check_name, create, create_partitions, create_topics, delete_topics};
