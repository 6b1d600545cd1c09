//! Adds nodes to a temporary cluster, moves replicas, and decommissions nodes.

use std::time::Instant;

use warren_http_client::Client;
use warren_http_client::model::{BalanceView, DecommissionRequest, MoveRow, RebalanceRequest, RebalanceState};
use warren_local_cluster::ClusterError;

use super::{Local, POLL_INTERVAL, disk};
use crate::{Cluster, Fault, FaultError};

impl Local {
    /// A client of the first node, which stays in the cluster.
    pub(super) fn first_client(&self) -> Result<Client, FaultError> {
        let first = self.layout.nodes.first().ok_or_else(|| ClusterError::NoCluster(self.layout.directory.clone()))?;
        Ok(Client::with_timeout(first.target(), self.setup.timeout))
    }

    /// Starts new nodes until there are `count`, and waits until they serve clients.
    pub(super) fn grow(&mut self, count: usize) -> Result<(), FaultError> {
        let names = self.add_nodes(count)?;
        self.await_change("the new nodes to join", |_| names.iter().all(|name| self.accepts_clients(name).is_ok()))
    }

    /// Decommissions the last nodes until `count` are left.
    pub(super) fn shrink(&mut self, count: usize) -> Result<(), FaultError> {
        let nodes: Vec<String> = self.layout.nodes.iter().skip(count).map(|node| node.name.clone()).collect();
        let request = DecommissionRequest { nodes, bandwidth: None };
        self.first_client()?.post::<()>("/api/balance/decommission", &request)?;
        self.await_change("the nodes to be removed", |view| view.nodes.len() <= count)?;
        request.nodes.iter().try_for_each(|name| self.wait_for_exit(name))?;
        self.layout.nodes.truncate(count);
        Ok(())
    }

    /// Deletes the last node, which has been decommissioned, so that a new node can take its name.
    pub(crate) fn discard_last(&mut self) -> Result<(), FaultError> {
        let Some(name) = self.layout.nodes.last().map(|node| node.name.clone()) else { return Ok(()) };
        self.apply(&Fault::Kill(name.clone()))?;
        self.wait_for_exit(&name)?;
        let Some(node) = self.layout.nodes.pop() else { return Ok(()) };
        self.disks.extract_if(.., |mount| *mount == node.config.node.data).for_each(|mount| disk::unmount(&mount));
        std::fs::remove_dir_all(&node.directory).map_err(FaultError::file(&node.directory))
    }

    /// Rebalances replicas and leaders, and waits for the end.
    pub(super) fn rebalance_replicas(&self) -> Result<(), FaultError> {
        self.first_client()?.post::<Vec<MoveRow>>("/api/balance/rebalance", &RebalanceRequest::default())?;
        self.await_change("the rebalance to end", |view| {
            view.rebalance.as_ref().is_some_and(|rebalance| rebalance.state != RebalanceState::Running)
        })
    }

    fn await_change(&self, what: &'static str, is_done: impl Fn(&BalanceView) -> bool) -> Result<(), FaultError> {
        let deadline = Instant::now() + self.setup.timeout;
        while !is_done(&self.balance()?) {
            if self.setup.interrupts.count() > 0 {
                return Err(FaultError::Interrupted);
            }
            if Instant::now() > deadline {
                return Err(FaultError::Timeout { what, seconds: self.setup.timeout.as_secs() });
            }
            std::thread::sleep(POLL_INTERVAL * 2);
        }
        Ok(())
    }
}
