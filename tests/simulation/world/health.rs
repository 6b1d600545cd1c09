//! What the nodes measure, and the real health model on top of it (§6.13).

use std::collections::BTreeMap;
use std::time::Duration;

use warren_catalog::health::{self, Path, Report};
use warren_types::{NodeId, Process};

use super::{Event, MS, World};
use crate::history::Limp;

/// The default of `cluster.latency-tolerance`.
const TOLERANCE: Duration = Duration::from_millis(40);

impl World {
    fn limp(&self, node: usize) -> Option<Limp> {
        self.nodes[node].limp.filter(|(_, until)| self.now < *until).map(|(limp, _)| limp)
    }

    /// The time that is added to each sync of the node.
    pub(super) fn sync_delay(&self, node: usize) -> u64 {
        let each = if let Some(Limp::Disk(ms)) = self.limp(node) { ms * MS } else { 0 };
        each + self.nodes[node].slow_disk_until.saturating_sub(self.now)
    }

    /// The time that is added to each message to the node.
    pub(super) fn network_delay(&self, node: usize) -> u64 {
        if let Some(Limp::Network(ms)) = self.limp(node) { ms * MS } else { 0 }
    }

    pub(super) fn blocks_links(&self, node: usize) -> bool {
        matches!(self.limp(node), Some(Limp::Replication))
    }

    pub(super) fn begin_to_limp(&mut self, node: usize, limp: Limp, long: u64) {
        self.nodes[node].limp = Some((limp, self.now + long));
        if self.blocks_links(node) {
            let others = (0..self.nodes.len()).filter(|other| *other != node);
            others.for_each(|other| self.break_link(node, other, 500 * MS));
        }
    }

    fn report(&mut self, node: usize) -> Option<(Process, Report)> {
        let up = self.nodes[node].up.as_ref()?;
        let process = up.process;
        let expired_for = self.nodes[node].moment(self.now).saturating_sub(up.lease);
        let id = |other: usize| NodeId(other as u64 + 1);
        let others = (0..self.nodes.len()).filter(|it| *it != node);
        let path = |other: usize| match self.net.flows_both(node, other, self.now) {
            true => Path::RoundTrip(Duration::from_micros(MS + self.network_delay(node) + self.network_delay(other))),
            false => Path::Silent,
        };
        let paths = others.clone().map(|other| (id(other), path(other))).collect();
        let is_linked = |other: &usize| {
            let (link, end) = self.net.link(node, *other);
            link.up[end]
        };
        let links = Some(others.filter(is_linked).map(id).collect());
        let sync = Duration::from_micros(2 * MS + self.sync_delay(node));
        let lease_gap = health::lease_gap(Duration::from_micros(expired_for));
        Some((process, Report { sync: Some(sync), tolerance: TOLERANCE, lease_gap, paths, links, ..Report::default() }))
    }

    /// One observation of the nodes that the controller's node takes for live.
    pub(super) fn observe_health(&mut self) {
        let Some(period) = self.history.health_period else { return };
        self.at(period * MS, 0, Event::Health);
        let Some(live) = self.controller().and_then(|node| Some(self.nodes[node].up.as_ref()?.live.clone())) else {
            return;
        };
        let reports = (0..self.nodes.len()).filter_map(|node| self.report(node));
        let reports: BTreeMap<_, _> = reports.filter(|(process, _)| live.contains(process)).collect();
        self.assessment = self.monitor.observe(&reports, Duration::from_millis(period));
    }
}
