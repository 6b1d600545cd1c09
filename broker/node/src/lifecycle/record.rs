//! The file `cluster.json` in the data directory. It replaces the configured seeds in a cluster that `join_cluster`
//! has built, and names the other members, which a reset leaves behind.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_config::Config;

use super::LifecycleError;
use crate::handle::Node;

pub(super) const FILE: &str = "cluster.json";
/// The interval at which a failed write is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The node's stored knowledge of its cluster. The field names are part of the storage format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The `cluster.name` of the node that this one has joined.
    pub(super) name: Option<String>,
    /// The cluster's name in gossip, if it is not the configured one.
    pub(super) gossip_name: Option<String>,
    /// The membership address of the node that `join_cluster` named, until the members are known.
    pub(super) joined: Option<String>,
    /// Whether that node had a cluster. This node then never forms one, even with configured seeds.
    pub(super) found_cluster: bool,
    /// The membership addresses of the other members.
    pub(super) peers: Vec<String>,
    /// The names of the other members. They outlast a reset, until the node has a cluster again.
    pub(super) members: BTreeSet<String>,
    /// The membership port that this node has picked, unless it is the default.
    pub(super) port: Option<u16>,
}

impl Record {
    /// A missing file is an empty record.
    pub(super) fn read(data: &Path) -> Result<Self, LifecycleError> {
        let path = data.join(FILE);
        match fs::read(&path) {
            // The store reports an unusable directory, with advice.
            Err(_) if !path.exists() => Ok(Self::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(LifecycleError::file(&path)),
        }
    }

    /// Atomically and durably writes the record to the file with this name.
    pub(super) fn write(&self, data: &Path, name: &str) -> Result<(), LifecycleError> {
        let path = data.join(name);
        let draft = data.join(FILE).with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&draft)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            file.sync_all()?;
            fs::rename(&draft, &path)?;
            File::open(data)?.sync_all()
        };
        write().map_err(LifecycleError::file(&path))
    }

    /// Whether the node has peers, or is about to join them.
    pub(super) fn has_peers(&self) -> bool {
        self.joined.is_some() || !self.peers.is_empty()
    }

    /// Adds the stored names and seeds to a configuration.
    pub(super) fn apply(&self, config: &mut Config) -> Result<(), LifecycleError> {
        let cluster = &mut config.cluster;
        // A reset node with configured seeds rejoins their cluster.
        if self.gossip_name.is_some() && (self.has_peers() || cluster.seeds.is_empty()) {
            cluster.joining.gossip_name.clone_from(&self.gossip_name);
        }
        // Without configured seeds, a reset node starts alone, and no client mistakes it for its former cluster.
        if !cluster.seeds.is_empty() {
            cluster.joining.former_peers = self.members.iter().cloned().collect();
        }
        if !self.has_peers() {
            return Ok(());
        }
        if let Some(obstacle) = &cluster.joining.obstacle {
            return Err(LifecycleError::Refused(format!("this node belongs to a cluster, but {obstacle}")));
        }
        if let Some(name) = &self.name {
            cluster.name.clone_from(name);
        }
        cluster.joining.joins_only |= cluster.seeds.is_empty() || self.found_cluster;
        cluster.expected_size =
            Some(if cluster.seeds.is_empty() { self.peers.len().max(1) + 1 } else { cluster.size() });
        let configured = std::mem::take(&mut cluster.seeds);
        for seed in self.joined.iter().chain(&configured).chain(&self.peers) {
            if !cluster.seeds.contains(seed) {
                cluster.seeds.push(seed.clone());
            }
        }
        Ok(())
    }
}

/// Durably deletes a file of the data directory, if it exists.
pub(super) fn remove(data: &Path, name: &str) -> Result<(), LifecycleError> {
    let path = data.join(name);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(data)?.sync_all()).map_err(LifecycleError::file(&path)),
    }
}

/// Keeps the record equal to the catalog's members, so that the node finds them after a restart. Nodes that rely on
/// configured seeds need no addresses, and nodes that `rabbitmqctl` cannot reach need no record.
pub(crate) async fn remember_peers(node: Arc<Node>) {
    let config = &node.config;
    let Ok(mut stored) = Record::read(&config.node.data) else { return };
    if !stored.has_peers() && config.control.socket.is_none() {
        return;
    }
    let needs_addresses = stored.has_peers() || config.cluster.seeds.is_empty();
    let port = super::ports::picked(config);
    let mut changes = node.membership.peers();
    loop {
        let mut record = Record { joined: None, ..stored.clone() };
        {
            let catalog = node.membership.state();
            let others = || catalog.nodes().filter(|other| other.name != config.node.name);
            record.members = others().map(|other| other.name.clone()).collect();
            if needs_addresses {
                record.peers = others().map(|other| seed(&other.name, &other.addresses.gossip)).collect();
                record.port = port;
            }
        }
        if record != stored {
            let data = config.node.data.clone();
            let written = record.clone();
            match warren_tasks::spawn_blocking(move || written.write(&data, FILE)).await {
                Ok(Ok(())) => stored = record,
                Ok(Err(error)) => tracing::warn!(%error, "cannot store the addresses of the other nodes"),
                Err(_) => return,
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await {
            return;
        }
    }
}

/// A member's membership address. The host in a name such as `rabbit@host` outlasts the member's IP address.
fn seed(name: &str, address: &str) -> String {
    match name.split_once('@').zip(address.parse::<SocketAddr>().ok()) {
        Some(((_, host), address)) if !address.ip().is_loopback() => format!("{host}:{}", address.port()),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn applied(record: &Record, seeds: &[&str]) -> warren_config::ClusterConfig {
        let mut config = Config::default();
        config.cluster.seeds = seeds.iter().map(|seed| (*seed).to_owned()).collect();
        record.apply(&mut config).unwrap();
        config.cluster
    }

    #[test]
    fn a_member_never_forms_a_cluster_of_its_own() {
        let first = Record { peers: vec!["b:7200".into(), "c:7200".into()], ..Record::default() };
        let joining = Record { joined: Some("a:7200".into()), ..Record::default() };
        for (record, size) in [(first, 3), (joining, 2)] {
            let cluster = applied(&record, &[]);
            assert_eq!((cluster.joining.joins_only, cluster.size(), cluster.seeds.len()), (true, size, size - 1));
        }
    }

    #[test]
    fn configured_seeds_form_no_second_cluster_after_a_join() {
        for found_cluster in [false, true] {
            let joining = Record { joined: Some("a:7200".into()), found_cluster, ..Record::default() };
            assert_eq!(applied(&joining, &["a:7200", "b:7200", "c:7200"]).joining.joins_only, found_cluster);
        }
    }

    #[test]
    fn a_reset_node_awaits_its_former_peers_only_if_it_has_configured_seeds() {
        let reset = Record { members: ["b".to_owned()].into(), ..Record::default() };
        assert!(applied(&reset, &[]).joining.former_peers.is_empty());
        assert_eq!(applied(&reset, &["a:7200", "b:7200"]).joining.former_peers, ["b"]);
    }

    #[test]
    fn a_reset_node_ignores_its_former_cluster_unless_it_has_configured_seeds() {
        let reset = Record { gossip_name: Some("new".into()), ..Record::default() };
        assert_eq!(applied(&reset, &[]).joining.gossip_name, reset.gossip_name);
        assert_eq!(applied(&reset, &["a:7200"]).joining.gossip_name, None);
    }
}
