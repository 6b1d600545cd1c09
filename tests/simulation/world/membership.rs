//! Which nodes can reach each other, which count as live, how far each has applied the catalog's
//! log, leases, and elections.

use std::collections::BTreeSet;

use warren_catalog::Command;
use warren_catalog::balance::Balance;
use warren_catalog::health::Impairment;
use warren_history::violation;
use warren_replication::recovery::Recovery;
use warren_replication::replica::Replica;
use warren_shard::step::{CatalogRequest, Input};
use warren_types::mutation::{self, Mutation};
use warren_types::{Epoch, Moment, Process, QueueId};

use super::{Event, LEASE, MS, World};
use crate::catalog::command;
use crate::violation::Kind;

impl World {
    /// The nodes that `node` can reach, directly or through others.
    pub(super) fn component(&self, node: usize) -> Vec<usize> {
        let well = |index: usize| self.nodes[index].alive && self.nodes[index].frozen_until <= self.now;
        let mut found = vec![node];
        let mut at = 0;
        while let Some(&one) = found.get(at) {
            at += 1;
            for other in 0..self.nodes.len() {
                if well(other) && !found.contains(&other) && self.net.flows_both(one, other, self.now) {
                    found.push(other);
                }
            }
        }
        found
    }

    pub(super) fn has_majority(&self, node: usize) -> bool {
        let joined = |index: &&usize| self.nodes[**index].joined;
        let all = self.nodes.iter().filter(|node| node.joined).count();
        self.component(node).iter().filter(joined).count() * 2 > all
    }

    pub(super) fn catalog_changed(&mut self) {
        for (queue, assignment) in &self.catalog.queues {
            self.oracle.elected(*queue, assignment.epoch, self.now);
        }
        for node in 0..self.nodes.len() {
            let delay = self.catalog_delay(node);
            self.at(delay, node, Event::Apply);
        }
    }

    /// The time until a node applies a command that was just committed.
    pub(super) fn catalog_delay(&mut self, node: usize) -> u64 {
        let slow = self.nodes[node].slow_catalog_until.saturating_sub(self.now);
        slow + if self.rng.percent(3) { self.rng.between(MS, 300 * MS) } else { self.rng.between(500, 20 * MS) }
    }

    pub(super) fn apply(&mut self, node: usize) {
        if !self.has_majority(node) {
            return;
        }
        let until = self.catalog.log.len();
        let Some(up) = &mut self.nodes[node].up else { return };
        let news = self.catalog.log.get(up.applied..until).unwrap_or_default().to_vec();
        up.applied = until.max(up.applied);
        let extension = self.catalog.state.lease_extension().granted;
        if std::mem::replace(&mut up.lease_extension, extension) != extension {
            self.mail(node, Input::Allowance(extension));
        }
        for input in news {
            self.mail(node, input);
        }
        self.grants(node);
    }

    pub(super) fn lease_ask(&mut self, node: usize) {
        if self.has_majority(node) {
            let start = self.nodes[node].moment(self.now);
            let applied = self.catalog.log.len();
            let delay =
                if self.rng.percent(5) { self.rng.between(MS, 500 * MS) } else { self.rng.between(500, 10 * MS) };
            self.at(delay, node, Event::LeaseGrant { start, applied });
        }
        let delay = self.rng.between(100, 200) * MS;
        self.at(delay, node, Event::LeaseAsk);
    }

    pub(super) fn grants(&mut self, node: usize) {
        let ignore = mutation::on(Mutation::IgnoreLease);
        let Some(up) = &mut self.nodes[node].up else { return };
        let applied = up.applied;
        up.grants.retain(|(index, start)| {
            if *index <= applied {
                up.lease_start = up.lease_start.max(Some(*start));
            }
            *index > applied
        });
        let committed = self.catalog.state.lease_extension().granted;
        let extension = if mutation::on(Mutation::ExtendUnapplied) { committed } else { up.lease_extension };
        let granted = up.lease_start.map_or(0, |start| start + LEASE + extension);
        if granted > up.lease {
            up.lease = granted;
            let until = if ignore { u64::MAX } else { granted };
            self.mail(node, Input::Lease(Moment(until)));
        }
    }

    pub(super) fn tick(&mut self, node: usize) {
        let now = self.now;
        let component = self.component(node);
        let reachable: Vec<Process> = component
            .into_iter()
            .filter(|other| self.nodes[node].suspects.get(other).is_none_or(|until| *until <= now))
            .filter_map(|other| self.nodes[other].up.as_ref().map(|up| up.process))
            .collect();
        let Some(up) = &mut self.nodes[node].up else { return };
        for process in reachable {
            up.seen.insert(process, now);
        }
        up.seen.retain(|_, seen| *seen + self.history.detection * MS >= now);
        let live: BTreeSet<Process> = up.seen.keys().copied().collect();
        let news = live != up.live;
        up.live.clone_from(&live);
        if news {
            self.mail(node, Input::Live(live));
        }
        self.congest(node);
        self.mail(node, Input::Tick);
        self.grants(node);
        if self.rng.percent(20) {
            self.apply(node);
        }
        self.excuse_the_cut_off();
        self.at(100 * MS, node, Event::Tick);
    }

    /// Excuses duplicates for clients of nodes that others may have given up (§2.7).
    pub(super) fn excuse_the_cut_off(&mut self) {
        let now = self.now;
        for node in 0..self.nodes.len() {
            let Some(process) = self.nodes[node].up.as_ref().map(|up| up.process) else { continue };
            let lags = self.nodes[node].up.as_ref().is_some_and(|up| up.applied < self.catalog.log.len())
                && self.nodes[node].slow_catalog_until > now;
            let given_up = (0..self.nodes.len()).filter(|other| *other != node).any(|other| {
                let Some(up) = &self.nodes[other].up else { return false };
                let live = up.live.contains(&process);
                let (link, end) = self.net.link(other, node);
                // By its own clock, a leader waits two seconds for claims.
                !live || (!link.up[end] && link.down_at[end] + 1_500 * MS < now)
            });
            if given_up || lags {
                // The nodes check again one tick later.
                self.oracle.excuse(process, now + 100 * MS);
            }
        }
    }

    /// The node that acts as the controller.
    pub(super) fn controller(&self) -> Option<usize> {
        let able = |node: &usize| {
            self.nodes[*node].up.as_ref().is_some_and(|up| up.applied == self.catalog.log.len())
                && self.nodes[*node].frozen_until <= self.now
                && self.has_majority(*node)
        };
        (0..self.nodes.len()).find(able)
    }

    pub(super) fn control(&mut self) {
        self.at(70 * MS, 0, Event::Controller);
        let now = self.now;
        let Some(node) = self.controller() else { return };
        self.look_after_sites();
        let (wanted, until) = self.delays;
        let wanted = if now < until { wanted } else { 0 };
        if let Some(command) = self.regulator.next(&self.catalog.state, wanted, Moment(now)) {
            self.commit(&command);
        }
        let Some(mut live) = self.nodes[node].up.as_ref().map(|up| up.live.clone()) else { return };
        live.retain(|process| self.assessment.impaired.get(process) != Some(&Impairment::Down));
        for command in self.catalog.decide(&live, &self.assessment, now) {
            let is_committed = self.commit(&command);
            if let Command::SetImpairments(given) = &command {
                let is_partial = |it: &Impairment| !matches!(it, Impairment::Recovering | Impairment::Down);
                self.counts.impairments += u64::from(given.values().any(is_partial));
            }
            if let Command::Retire { queue, .. } = command {
                self.counts.retired += u64::from(is_committed);
                self.sleep_at_a_bad_moment(queue);
            }
        }
        for command in self.catalog.balance(&live, now, self.history.rebuild_after) {
            self.counts.evacuations += u64::from(matches!(command, Command::Balance(Balance::Evacuate(_))));
            self.commit(&command);
        }
        // In the end an operator asks for all copies.
        if self.calm && self.rng.percent(20) {
            self.synchronize(true, &Vec::from_iter(live));
        }
    }

    /// Commits a command. The catalog may refuse it; whoever asked sees the result in what is
    /// applied.
    pub(super) fn commit(&mut self, command: &Command) -> bool {
        let before = self.catalog.log.len();
        let outcome = self.catalog.commit(command);
        self.note(|| format!("{command:?}: {outcome:?}"));
        if self.catalog.log.len() != before {
            self.catalog_changed();
        }
        if let Command::ElectUnclean { queues, .. } = command {
            queues.iter().for_each(|(queue, ..)| self.taken_over(*queue));
        }
        outcome.is_ok()
    }

    /// If the new leader may lack something (§6.3), shows its log to the oracle.
    fn taken_over(&mut self, queue: QueueId) {
        let Some(assignment) = self.catalog.queues.get(&queue) else { return };
        let takeover = self.catalog.takeover(queue).filter(|takeover| takeover.epoch == assignment.epoch);
        let (Some(takeover), Some(leader)) = (takeover.cloned(), assignment.leader) else { return };
        if !self.is_lossy {
            return self
                .oracle
                .fail(|| violation!(ExcessLoss, "{queue:?} has no plan that may lose anything: {takeover:?}"));
        }
        let up = self.nodes[leader.node.0 as usize - 1].up.as_ref().filter(|up| up.process == leader);
        if let Some(replica) = up.and_then(|up| up.shard.replica(queue)).filter(|_| self.is_memory) {
            // Its disk may not have all of its log.
            return self.oracle.taken_over(queue, takeover, replica.clone());
        }
        // Everything that it offered is on its disk, even if it has ended since.
        let found = self.nodes[leader.node.0 as usize - 1].disk.recover().unwrap_or_default();
        let found = found.into_iter().find(|(found, _)| *found == queue).map(|(_, recovery)| Ok(recovery));
        match found.unwrap_or_else(|| Recovery::new(queue, Epoch::default(), None)) {
            Ok(log) => {
                let log = Replica::new(leader, log, self.settings.replica.clone());
                self.oracle.taken_over(queue, takeover, log);
            }
            Err(error) => self.oracle.fail(|| violation!(Unreadable, "{leader:?} takes {queue:?} over with {error}")),
        }
    }

    pub(super) fn request(&mut self, node: usize, queue: QueueId, request: CatalogRequest) {
        if !self.has_majority(node) || self.rng.percent(5) {
            return;
        }
        let Some(up) = &self.nodes[node].up else { return };
        let is_committed = self.commit(&command(queue, request.clone(), up.process, up.live.iter().copied().collect()));
        match &request {
            CatalogRequest::Witness { epoch, next } if is_committed => self.oracle.witnessed(queue, *epoch, next.0),
            // A request may reach the catalog a second time, and late.
            CatalogRequest::HandOver { .. } if self.rng.percent(20) => {
                let delay = self.rng.between(MS, 60 * MS);
                self.at(delay, node, Event::CatalogRequest { queue, request });
            }
            CatalogRequest::DeleteUnused(_) => {
                self.oracle.fail(|| violation!(CatalogFailure, "{queue:?} is not of the kind that deletes itself"));
            }
            _ => {}
        }
    }
}
