//! Adds nodes to a temporary cluster, moves replicas, and decommissions nodes.

use std::time::Instant;

use warren_http_client::Client;
use warren_http_client::model::{BalanceView, DecommissionRequest, MoveRow, RebalanceRequest, RebalanceState};
use warren_local_cluster::{ClusterError, Layout, Options};

use super::{Local, POLL_INTERVAL};
use crate::{Cluster, FaultError};

impl Local {
    /// A client of the first node, which stays in the cluster.
    pub(super) fn first_client(&self) -> Result<Client, FaultError> {
        let first = self.layout.nodes.first().ok_or_else(|| ClusterError::NoCluster(self.layout.directory.clone()))?;
        Ok(Client::with_timeout(first.target(), self.timeout))
    }

    /// Starts new nodes until there are `count`, and waits until they serve clients.
    pub(super) fn grow(&mut self, count: usize) -> Result<(), FaultError> {
        let (nodes, settings, old) = (Some(count), &self.settings, self.layout.nodes.len());
        let options = Options { nodes, amqp_port: Some(0), http_port: Some(0), policy: None, settings, witness: false };
        self.layout = Layout::open_or_create(&self.layout.directory, &options)?;
        let names: Vec<String> = self.layout.nodes.iter().skip(old).map(|node| node.name.clone()).collect();
        names.iter().try_for_each(|name| self.start(name))?;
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

    /// Rebalances replicas and leaders, and waits for the end.
    pub(super) fn rebalance_replicas(&self) -> Result<(), FaultError> {
        self.first_client()?.post::<Vec<MoveRow>>("/api/balance/rebalance", &RebalanceRequest::default())?;
        self.await_change("the rebalance to end", |view| {
            view.rebalance.as_ref().is_some_and(|rebalance| rebalance.state != RebalanceState::Running)
        })
    }

    fn await_change(&self, what: &'static str, is_done: impl Fn(&BalanceView) -> bool) -> Result<(), FaultError> {
        let deadline = Instant::now() + self.timeout;
        while !is_done(&self.balance()?) {
            if self.interrupts.count() > 0 {
                return Err(FaultError::Interrupted);
            }
            if Instant::now() > deadline {
                return Err(FaultError::Timeout { what, seconds: self.timeout.as_secs() });
            }
            std::thread::sleep(POLL_INTERVAL * 2);
        }
        Ok(())
    }
}
