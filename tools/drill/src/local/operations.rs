//! Drains, adds and decommissions nodes, and moves queues.

use warren_http_client::model::{
    BalanceView, DecommissionRequest, DrainView, MoveRow, QueueRow, RebalanceRequest, RebalanceState,
};
use warren_http_client::{Client, encode};
use warren_local_cluster::{ClusterError, process};
use warren_types::plural;

use super::inject::{Check, check};
use super::{Local, PROCESS_TIMEOUT, disk};
use crate::evidence::Observation;
use crate::{Cluster, FaultError};

impl Local {
    /// A client of the first node, which stays in the cluster.
    pub(super) fn first_client(&self) -> Result<Client, FaultError> {
        let first = self.layout.nodes.first().ok_or_else(|| ClusterError::NoCluster(self.layout.directory.clone()))?;
        Ok(Client::with_timeout(first.target(), self.setup.timeout))
    }

    /// Begins or ends a node's maintenance. A drain is done when the node leads nothing that others could lead.
    pub(super) fn set_drained(&self, name: &str, is_drained: bool) -> Result<Check, FaultError> {
        let client = Client::with_timeout(self.node(name)?.target(), PROCESS_TIMEOUT);
        let path = format!("/api/nodes/{}/drain", encode(name));
        let _: DrainView = if is_drained { client.put(&path, &())? } else { client.delete(&path, &[])? };
        Ok(check(move |_| Ok(Observation::of_drain(&client.get(&path, &[])?, is_drained))))
    }

    /// Starts new nodes until there are `count`.
    pub(super) fn grow(&mut self, count: usize) -> Result<Check, FaultError> {
        let names = self.add_nodes(count)?;
        Ok(check(move |local| {
            let members = local.balance()?.nodes.len();
            let serving = names.iter().filter(|name| local.accepts_clients(name).is_ok()).count();
            let state = format!("the cluster has {members} nodes, and {serving} of {} new ones serve", names.len());
            Ok(Observation::of(members == count && serving == names.len(), state))
        }))
    }

    /// Decommissions the last nodes until `count` are left.
    pub(super) fn shrink(&self, count: usize) -> Result<Check, FaultError> {
        let nodes: Vec<String> = self.layout.nodes.iter().skip(count).map(|node| node.name.clone()).collect();
        self.first_client()?
            .post::<()>("/api/balance/decommission", &DecommissionRequest { nodes, bandwidth: None })?;
        Ok(check(move |local| {
            let members = local.balance()?.nodes.len();
            let running = local.layout.nodes.iter().skip(count).filter_map(process::running).count();
            let is_done = members == count && running == 0;
            if is_done {
                local.layout.removed.extend(local.layout.nodes.drain(count..));
            }
            Ok(Observation::of(is_done, format!("the cluster has {members} nodes, and {running} of the others run")))
        }))
    }

    /// Deletes the last node, which has been decommissioned and has exited, so that a new node can take its name.
    pub(crate) fn discard_last(&mut self) -> Result<(), FaultError> {
        let Some(node) = self.layout.nodes.pop() else { return Ok(()) };
        self.disks.extract_if(.., |mount| *mount == node.config.node.data).for_each(|mount| disk::unmount(&mount));
        std::fs::remove_dir_all(&node.directory).map_err(FaultError::file(&node.directory))
    }

    pub(super) fn rebalance_leaders(&self) -> Result<Check, FaultError> {
        let client = self.first_client()?;
        let mut pending: Vec<MoveRow> = client.post("/api/queues/rebalance", &())?;
        let planned = pending.len();
        Ok(check(move |_| {
            let queues: Vec<QueueRow> = client.get("/api/queues", &[])?;
            pending.retain(|step| step.is_pending(&queues));
            let state = format!("{} of {} are done", planned - pending.len(), plural(planned, "planned move"));
            Ok(Observation::of(pending.is_empty(), state))
        }))
    }

    pub(super) fn rebalance_replicas(&self) -> Result<Check, FaultError> {
        let before = last_rebalance(&self.balance()?);
        self.first_client()?.post::<Vec<MoveRow>>("/api/balance/rebalance", &RebalanceRequest::default())?;
        Ok(check(move |local| {
            Ok(match local.balance()?.rebalance.filter(|rebalance| rebalance.number > before) {
                None => Observation::Pending("no rebalance has started".to_owned()),
                Some(it) => {
                    let left = it.active + it.waiting;
                    let state =
                        format!("rebalance {} has done {}, {left} are left", it.number, plural(it.done, "move"));
                    Observation::of(it.state == RebalanceState::Completed, state)
                }
            })
        }))
    }
}

/// The number of the cluster's last rebalance; 0 before the first.
pub(crate) fn last_rebalance(view: &BalanceView) -> u64 {
    view.rebalance.as_ref().map_or(0, |rebalance| rebalance.number)
}
