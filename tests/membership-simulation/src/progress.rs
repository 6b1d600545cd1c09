//! The promises about availability (REPLICATION.md §6.13, §6.14). Each function returns what is still missing.

use std::time::Duration;

use crate::kernel::{self, HostId};
use crate::machine::Machine;
use crate::node::{Node, Stage};
use crate::queues::QUEUES;

/// A default lease survives delays up to this (§6.14).
const HARMLESS_DELAY: Duration = Duration::from_millis(150);

/// The nodes that must work under the present faults: those that belong to every largest group of running nodes with
/// reliable paths between each other, provided that such a group is a majority.
pub(crate) fn expected_to_work(machines: &[Machine]) -> Vec<HostId> {
    let is_reliable = |from: HostId, to: HostId| kernel::with(|kernel| kernel.path(from, to).is_reliable());
    let are_connected = |one: HostId, other: HostId| is_reliable(one, other) && is_reliable(other, one);
    let is_running = |host: HostId| match machines[host].node().map(Node::stage) {
        Some(Stage::Serving) => true,
        // A process has to reach the catalog's leader for its registration, and any other node may be that leader.
        Some(Stage::Joining) => machines.iter().filter_map(Machine::node).all(|other| are_connected(host, other.host)),
        _ => false,
    };
    let is_connected = |group: &Vec<HostId>| {
        group.iter().all(|one| is_running(*one) && group.iter().all(|other| are_connected(*one, *other)))
    };
    let members = |bits: usize| (0..machines.len()).filter(|host| bits & 1 << host != 0).collect::<Vec<HostId>>();
    let mut groups: Vec<Vec<HostId>> = (0..1 << machines.len()).map(members).filter(is_connected).collect();
    let largest = groups.iter().map(Vec::len).max().unwrap_or(0);
    groups.retain(|group| group.len() == largest && 2 * largest > machines.len());
    (0..machines.len()).filter(|host| !groups.is_empty() && groups.iter().all(|group| group.contains(host))).collect()
}

/// Whether a majority is much faster than this node. Leases are not extended for such a node, so it may never get one.
fn is_in_slow_minority(host: HostId, machines: &[Machine]) -> bool {
    let slowness = |machine: &Machine| {
        let others = (0..machines.len()).filter(|other| *other != machine.host);
        let delay = others.map(|other| kernel::with(|kernel| kernel.path(machine.host, other).delay)).min();
        let pause = machine.starvation.map(|starvation| starvation.pause);
        machine.disk_delay + 2 * delay.unwrap_or_default() + pause.unwrap_or_default()
    };
    let is_faster = |other: &&Machine| slowness(other) + HARMLESS_DELAY < slowness(&machines[host]);
    2 * machines.iter().filter(|other| other.node().is_some()).filter(is_faster).count() > machines.len()
}

/// A node works if it has joined and has a lease, and the catalog has acknowledged a change that it has proposed after `since`.
pub(crate) fn lack_of_work(
    host: HostId,
    machines: &[Machine],
    last_success: Option<Duration>,
    since: Duration,
) -> Option<String> {
    let machine = &machines[host];
    machine.enter();
    let Some(node) = machine.node() else { return Some(format!("node {host} is not running")) };
    if node.stage() == Stage::Joining {
        return Some(format!("node {host} has not joined: {}", node.membership.waits_for().unwrap_or_default()));
    }
    if is_in_slow_minority(host, machines) {
        return None;
    }
    if last_success < Some(since) {
        return Some(format!("node {host} cannot change the catalog"));
    }
    (!node.has_lease()).then(|| format!("node {host} has no lease"))
}

/// Without faults, a node finds all nodes healthy, and each queue fully replicated and led by a running process.
pub(crate) fn lack_of_health(machine: &Machine, machines: &[Machine]) -> Option<String> {
    machine.enter();
    let lack = false_report(machine.node()?).or_else(|| unhealthy_queue(machine.node()?, machines));
    lack.map(|lack| format!("node {} {lack}", machine.host))
}

fn false_report(node: &Node) -> Option<String> {
    for view in node.membership.nodes() {
        if !view.alive || !view.alarms.is_empty() {
            return Some(format!("finds {} alive: {}, with the alarms {:?}", view.name, view.alive, view.alarms));
        }
    }
    let state = node.membership.state();
    if !state.impairments().is_empty() {
        return Some(format!("has the impairments {:?}", state.impairments()));
    }
    let extension = state.lease_extension();
    (extension.awaited > 0).then(|| format!("extends leases by {extension:?}"))
}

fn unhealthy_queue(node: &Node, machines: &[Machine]) -> Option<String> {
    let running: Vec<_> = machines.iter().filter_map(Machine::node).map(|node| node.membership.process()).collect();
    let state = node.membership.state();
    if state.queues().len() < QUEUES {
        return Some("lacks queues".to_owned());
    }
    let mut assignments = state.queues().map(|(_, queue)| &queue.assignment);
    let unhealthy = assignments
        .find(|it| it.isr.len() < it.replicas.len() || it.leader.is_none_or(|leader| !running.contains(&leader)));
    unhealthy.map(|assignment| format!("has a queue with {assignment:?}"))
}
