//! The promises that hold under every fault (REPLICATION.md §6.7).

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use warren_catalog::{ParameterKey, State};

use crate::clients::{self, Acknowledgement};
use crate::kernel::HostId;
use crate::machine::Machine;
use crate::node::Node;

/// The number of the newest catalog indexes whose states are kept for comparisons.
const COMPARED_INDEXES: usize = 64;

#[derive(Default)]
pub(crate) struct Safety {
    /// The highest acknowledged value of each counter.
    counters: BTreeMap<ParameterKey, u64>,
    /// The first state that was seen at each index, and the node that had it.
    states: BTreeMap<u64, (HostId, State)>,
    /// The index at which each node was last compared.
    compared: BTreeMap<HostId, u64>,
    /// The number of acknowledged changes.
    pub(crate) changes: u64,
}

/// The nodes that have a lease by their own clocks. The thread reads the clock of each while the caller has it.
fn lease_holders(machines: &[Machine]) -> impl Iterator<Item = &Node> {
    machines.iter().filter_map(|machine| {
        machine.enter();
        machine.node().filter(|node| node.has_lease())
    })
}

fn check_counter(node: &Node, counter: &ParameterKey, value: u64) -> anyhow::Result<()> {
    let found = clients::value_of(counter, &node.membership.state());
    ensure!(
        found >= value,
        "node {} has a lease, but {found} instead of the acknowledged {value} in {}",
        node.host,
        counter.name
    );
    Ok(())
}

impl Safety {
    /// A change is acknowledged only when every lease holder has applied it.
    pub(crate) fn acknowledge(&mut self, change: Acknowledgement, machines: &[Machine]) -> anyhow::Result<()> {
        lease_holders(machines).try_for_each(|node| check_counter(node, &change.counter, change.value))?;
        self.counters.insert(change.counter, change.value);
        self.changes += 1;
        Ok(())
    }

    /// Checks the promises that the mere passing of time can break.
    pub(crate) fn review(&mut self, machines: &[Machine]) -> anyhow::Result<()> {
        let mut servers = BTreeMap::new();
        for node in lease_holders(machines) {
            for queue in node.leaderships.served() {
                if let Some(other) = servers.insert(queue, node.host) {
                    bail!("nodes {other} and {} both serve queue {queue}", node.host);
                }
            }
            self.counters.iter().try_for_each(|(counter, value)| check_counter(node, counter, *value))?;
        }
        machines.iter().filter_map(Machine::node).try_for_each(|node| self.compare(node))
    }

    /// Catalogs that have applied the same number of entries are equal.
    fn compare(&mut self, node: &Node) -> anyhow::Result<()> {
        let index = *node.membership.applied().borrow();
        if self.compared.insert(node.host, index) == Some(index) {
            return Ok(());
        }
        let state = node.membership.state();
        let (other, known) = self.states.entry(index).or_insert_with(|| (node.host, state.clone()));
        ensure!(*known == *state, "nodes {other} and {} have different catalogs at index {index}", node.host);
        if self.states.len() > COMPARED_INDEXES {
            self.states.pop_first();
        }
        Ok(())
    }
}
