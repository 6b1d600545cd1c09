//! Tracks which of a directory's nodes the cluster has removed, with two marker files in a node's directory.
//!
//! A node counts as removed if it is stopped, has joined before, and no running node lists it as a member. Its data is
//! never touched. Emptying its data directory makes it a new node again.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use warren_http_client::Client;
use warren_http_client::model::ClusterView;

use crate::{ClusterError, Layout, Node, process};

/// A marker file in a node's directory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Marker {
    /// The node was started without data, and may not have joined yet.
    Joining,
    /// The cluster has removed the node.
    Removed,
}

impl Marker {
    const fn file(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Removed => "removed",
        }
    }
}

/// How long a node may take to list the members.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    pub(crate) fn has(&self, marker: Marker) -> bool {
        self.directory.join(marker.file()).exists()
    }

    pub(crate) fn mark(&self, marker: Marker, is_set: bool) -> Result<(), ClusterError> {
        let path = self.directory.join(marker.file());
        let result = if is_set { std::fs::write(&path, "") } else { std::fs::remove_file(&path) };
        match result {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.map_err(ClusterError::file("update", &path)),
        }
    }

    pub(crate) fn has_data(&self) -> bool {
        std::fs::read_dir(&self.config.node.data).is_ok_and(|mut entries| entries.next().is_some())
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.has(Marker::Removed) && self.has_data() && process::running(self).is_none()
    }
}

impl Layout {
    /// Like [`Self::open`], but first asks the running nodes which of the stopped ones are still members.
    ///
    /// # Errors
    /// There are no nodes, a configuration is invalid, or a marker cannot be written.
    pub fn inspect(directory: &Path) -> Result<Self, ClusterError> {
        let layout = Self::open(directory)?;
        let all = layout.nodes.iter().chain(&layout.removed);
        let stopped: Vec<&Node> = all.filter(|node| node.has_data() && process::running(node).is_none()).collect();
        let Some(members) = layout.members(&stopped) else { return Ok(layout) };
        for node in stopped {
            let is_member = members.contains(&node.config.node.name);
            node.mark(Marker::Removed, !is_member && !node.has(Marker::Joining))?;
            if is_member {
                node.mark(Marker::Joining, false)?;
            }
        }
        Self::open(directory)
    }

    /// The members that the running nodes list; `None` if no node with a majority responds. It stops asking once all
    /// of `wanted` are listed.
    pub(crate) fn members(&self, wanted: &[&Node]) -> Option<BTreeSet<String>> {
        let mut members: Option<BTreeSet<String>> = None;
        for node in self.nodes.iter().filter(|node| process::running(node).is_some()) {
            if wanted.iter().all(|node| members.as_ref().is_some_and(|names| names.contains(&node.config.node.name))) {
                break;
            }
            match Client::with_timeout(node.target(), TIMEOUT).get::<ClusterView>("/api/nodes", &[]) {
                Ok(view) if view.outage.is_none() && view.raft_leader.is_some() => {
                    members.get_or_insert_default().extend(view.nodes.into_iter().map(|node| node.name));
                }
                // The other nodes have the same users.
                Err(error) if error.status() == Some(401) => break,
                _ => {}
            }
        }
        members
    }
}
