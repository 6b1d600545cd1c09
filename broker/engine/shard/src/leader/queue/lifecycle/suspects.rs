//! The processes that had consumers of a queue and are missing, but may still run (§6.13). Their connections may be open,
//! so the queue does not delete itself until they return, have certainly exited, or have been missing for a grace period.

use serde::{Deserialize, Serialize};
use warren_types::{Moment, Process};

use crate::cluster::Cluster;

/// Each process with the end of its grace period.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Suspects(Vec<(Process, Moment)>);

impl Suspects {
    pub(super) fn add(&mut self, processes: impl IntoIterator<Item = Process>, cluster: &Cluster) {
        let until = cluster.now.plus_micros(cluster.settings.absence_grace);
        self.0.extend(processes.into_iter().map(|process| (process, until)));
        self.update(cluster);
    }

    /// The process has listed its consumers.
    pub(super) fn claimed(&mut self, process: Process) {
        self.0.retain(|(suspect, _)| *suspect != process);
    }

    pub(super) fn update(&mut self, cluster: &Cluster) {
        self.0.retain(|(process, until)| cluster.now < *until && !cluster.is_over(*process));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
