//! Global parameters, which belong to no virtual host. The cluster's name and ID are among them.

use std::collections::BTreeMap;

use serde_json::Value;
use warren_catalog::{ParameterKey, State};

use crate::Cluster;

/// The component under which the catalog stores global parameters.
pub const COMPONENT: &str = "global";
/// The parameter that overrides the configured cluster name.
pub const CLUSTER_NAME: &str = "cluster_name";
/// The read-only parameter with the cluster's ID.
pub const CLUSTER_ID: &str = "internal_cluster_id";

/// The catalog key of a global parameter.
#[must_use]
pub fn key(name: &str) -> ParameterKey {
    ParameterKey { component: COMPONENT.to_owned(), vhost: String::new(), name: name.to_owned() }
}

/// All global parameters. The cluster's name and ID are always included.
#[must_use]
pub fn all(catalog: &State, configured_name: &str) -> BTreeMap<String, Value> {
    let defaults =
        [(CLUSTER_NAME.to_owned(), configured_name.into()), (CLUSTER_ID.to_owned(), cluster_id(catalog).into())];
    let set = catalog.parameters().of(COMPONENT).filter(|(key, _)| key.vhost.is_empty());
    let set = set.map(|(key, value)| (key.name.clone(), serde_json::from_str(value).unwrap_or_default()));
    defaults.into_iter().chain(set).collect()
}

/// The cluster's permanent ID, in RabbitMQ's format.
#[must_use]
pub fn cluster_id(catalog: &State) -> String {
    format!("rabbitmq-cluster-id-{}", catalog.cluster().unwrap_or_default())
}

/// The cluster's display name, which administrators can change. Locks the catalog.
#[must_use]
pub fn cluster_name(cluster: &dyn Cluster) -> String {
    let globals = all(&cluster.catalog(), cluster.configured_name());
    globals.get(CLUSTER_NAME).and_then(Value::as_str).unwrap_or_default().to_owned()
}
