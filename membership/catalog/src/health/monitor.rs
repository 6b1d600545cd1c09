//! Decides which symptoms persist, and which nodes they impair.
//!
//! Time is counted in observations, and the age of a symptom in [observed time](super::SchedulingDelay::observed_time), so
//! a process that was suspended draws no conclusion from its own absence.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use warren_types::{NodeId, Process};

use super::symptoms::{Reports, Subject, symptoms};
use super::{Finding, Impairment, MAX_LEASE_GAP, Report, Symptom, explained_time};

/// A process is judged once it has been live for this many observations. It needs them to connect.
const WARM_UP: u64 = 15;
/// A symptom persists once it was present in this many more observations than it was absent.
const PERSISTENCE: u8 = 7;
/// The observations for which a process is recovering. A relapse doubles them.
const FIRST_RECOVERY: u64 = 25;
const LONGEST_RECOVERY: u64 = 100;
/// An impairment is a relapse within this many observations after a recovery.
const RELAPSE_WITHIN: u64 = 150;

/// Follows the reports of the live nodes over time.
#[derive(Debug, Default)]
pub struct Monitor {
    now: u64,
    live_since: BTreeMap<Process, u64>,
    /// For how long each current symptom has been present without interruption. Its first observation counts as one period.
    ages: BTreeMap<Subject, Duration>,
    trends: BTreeMap<Subject, Trend>,
    recoveries: BTreeMap<Process, Recovery>,
}

/// A symptom that is present, or was recently.
#[derive(Debug)]
struct Trend {
    symptom: Symptom,
    score: u8,
    /// Set at the highest score, and kept until the score is 0.
    persists: bool,
}

#[derive(Debug)]
struct Recovery {
    length: u64,
    end: u64,
}

/// The conclusions from the reports so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The symptoms that persist.
    pub findings: Vec<Finding>,
    /// The live processes that are impaired.
    pub impaired: BTreeMap<Process, Impairment>,
    /// Pairs of nodes that work well with most nodes, but not with each other, each in both orders.
    pub apart: BTreeSet<(NodeId, NodeId)>,
    /// Those of these pairs that cannot communicate at all.
    pub severed: BTreeSet<(NodeId, NodeId)>,
    /// The nodes that are judged and have no symptom that could impair them.
    fit: BTreeSet<NodeId>,
    /// The nodes that serve and reach a majority, each with the number of nodes that reach a majority but not its membership port.
    out_of_reach: BTreeMap<NodeId, usize>,
}

impl Assessment {
    /// The nodes that would be better leaders of the catalog than this one, best first.
    ///
    /// A node that the leader cannot reach stops working, whereas a slow leader only delays changes. Reach therefore comes
    /// first: a slow node is better if it reaches more nodes, and a fit one is not if it reaches fewer.
    #[must_use]
    pub fn better_leaders(&self, leader: Process) -> Vec<NodeId> {
        let faults = |node: NodeId| self.apart.iter().filter(|(from, _)| *from == node).count();
        let is_impaired = self.impaired.get(&leader).is_some_and(|impairment| *impairment > Impairment::Recovering);
        let own = if is_impaired { usize::MAX } else { faults(leader.node) };
        let own_out_of_reach = self.out_of_reach.get(&leader.node);
        let is_better = |node: &NodeId| match own_out_of_reach.map(|own| self.out_of_reach[node].cmp(own)) {
            Some(Ordering::Less) => true,
            Some(Ordering::Greater) => false,
            Some(Ordering::Equal) | None => self.fit.contains(node) && faults(*node) < own,
        };
        let mut better: Vec<NodeId> = self.out_of_reach.keys().copied().filter(is_better).collect();
        better.sort_by_key(|node| (self.out_of_reach[node], !self.fit.contains(node), faults(*node)));
        better
    }
}

impl Monitor {
    /// The time between two observations.
    pub const PERIOD: Duration = Duration::from_millis(200);

    /// Adds the current reports of all live processes. `observed_time` has passed since the last call.
    pub fn observe(&mut self, live: &BTreeMap<Process, Report>, observed_time: Duration) -> Assessment {
        self.now += 1;
        let since = |process: &Process| (*process, self.live_since.get(process).copied().unwrap_or(self.now));
        self.live_since = live.keys().map(since).collect();
        let judged = live.iter().filter(|(process, _)| self.now >= self.live_since[*process] + WARM_UP);
        let reports: Reports<'_> = judged.map(|(process, report)| (process.node, report)).collect();
        self.update_trends(&reports, observed_time);
        let mut assessment = Assessment { findings: self.findings(), ..Assessment::default() };
        for process in live.keys() {
            let is_judged = reports.contains_key(&process.node);
            let current = if is_judged { self.impairment(process.node, &reports) } else { None };
            if let Some(impairment) = self.with_recovery(*process, current) {
                assessment.impaired.insert(*process, impairment);
            }
        }
        self.recoveries.retain(|_, recovery| self.now < recovery.end + RELAPSE_WITHIN);
        // The symptoms of one fault begin to persist at slightly different times. Until all do, the first must not be
        // mistaken for the fault of a single connection.
        let well_connected = self.well_connected(&reports, Subject::Poor, Self::is_suspected);
        for (subject, _) in self.trends.iter().filter(|(_, trend)| trend.persists) {
            if let Subject::Poor(one, other) = *subject
                && well_connected.contains(&one)
                && well_connected.contains(&other)
            {
                assessment.apart.extend([(one, other), (other, one)]);
                if self.persists(Subject::Broken(one, other)) {
                    assessment.severed.extend([(one, other), (other, one)]);
                }
            }
        }
        let is_impaired = |node: &NodeId| assessment.impaired.keys().any(|process| process.node == *node);
        let is_slow = |node| [Subject::Disk(node), Subject::Cpu(node)].iter().any(|it| self.trends.contains_key(it));
        let is_fit = |node: &NodeId| !is_impaired(node) && !is_slow(*node);
        let fit = well_connected.into_iter().filter(is_fit).collect();
        let out_of_reach = self.out_of_reach(&reports, &assessment.impaired);
        Assessment { fit, out_of_reach, ..assessment }
    }

    fn out_of_reach(&self, reports: &Reports<'_>, impaired: &BTreeMap<Process, Impairment>) -> BTreeMap<NodeId, usize> {
        let connected = self.well_connected(reports, Subject::Broken, Self::is_suspected);
        let is_out_of_reach = |one: NodeId, other: NodeId| {
            let trend = self.trends.get(&Subject::Broken(one.min(other), one.max(other)));
            trend.is_some_and(|trend| trend.persists && trend.symptom.breaks_membership())
        };
        let count = |node: NodeId| connected.iter().filter(|peer| is_out_of_reach(node, **peer)).count();
        let is_serving = |node: &NodeId| impaired.iter().all(|(process, it)| process.node != *node || it.is_serving());
        connected.iter().copied().filter(is_serving).map(|node| (node, count(node))).collect()
    }

    /// The current symptoms, without those that are still so recent that a scheduling delay explains them. A delay does
    /// not excuse a fault that was established before.
    fn unexplained_symptoms(&mut self, reports: &Reports<'_>, observed_time: Duration) -> BTreeMap<Subject, Symptom> {
        let mut present = symptoms(reports);
        let age_of = |subject| self.ages.get(subject).map_or(Self::PERIOD, |age| age.saturating_add(observed_time));
        self.ages = present.keys().map(|subject| (*subject, age_of(subject))).collect();
        present.retain(|subject, _| {
            self.persists(*subject) || self.ages[subject] > explained_time(subject.possible_delay(reports))
        });
        present
    }

    fn update_trends(&mut self, reports: &Reports<'_>, observed_time: Duration) {
        let present = self.unexplained_symptoms(reports, observed_time);
        self.trends.retain(|subject, trend| {
            if !present.contains_key(subject) {
                trend.score -= 1;
            }
            trend.score > 0 && subject.nodes().iter().all(|node| reports.contains_key(node))
        });
        for (subject, symptom) in present {
            let trend = self.trends.entry(subject).or_insert(Trend { symptom, score: 0, persists: false });
            trend.symptom = symptom;
            trend.score = PERSISTENCE.min(trend.score + 1);
            if trend.score == PERSISTENCE {
                trend.persists = true;
            }
        }
    }

    fn persists(&self, subject: Subject) -> bool {
        self.trends.get(&subject).is_some_and(|trend| trend.persists)
    }

    /// Whether there is a symptom, even one that does not count yet.
    fn is_suspected(&self, subject: Subject) -> bool {
        self.trends.contains_key(&subject) || self.ages.contains_key(&subject)
    }

    /// The nodes that reach a majority without the connections whose fault counts.
    fn well_connected(
        &self,
        reports: &Reports<'_>,
        fault: fn(NodeId, NodeId) -> Subject,
        counts: fn(&Self, Subject) -> bool,
    ) -> BTreeSet<NodeId> {
        let is_faulty = |one: NodeId, other| counts(self, fault(one.min(other), one.max(other)));
        let reach = |node: NodeId| reports.keys().filter(|peer| !is_faulty(node, **peer)).count();
        reports.keys().copied().filter(|node| reach(*node) * 2 > reports.len()).collect()
    }

    fn impairment(&self, node: NodeId, reports: &Reports<'_>) -> Option<Impairment> {
        if !self.trends.keys().any(|subject| subject.nodes().contains(&node)) {
            return None;
        }
        // If no node is well connected, none is better than this one.
        let is_outlier = |fault| {
            !self.well_connected(reports, fault, Self::persists).contains(&node)
                && !self.well_connected(reports, fault, Self::is_suspected).is_empty()
        };
        let lease_gap = if self.persists(Subject::Lease(node)) { reports[&node].lease_gap } else { Duration::ZERO };
        let is_cut_off = is_outlier(Subject::Broken);
        if lease_gap >= MAX_LEASE_GAP || (!lease_gap.is_zero() && is_cut_off) {
            Some(Impairment::Down)
        } else if is_cut_off {
            Some(Impairment::CutOff)
        } else if self.persists(Subject::CpuOutlier(node)) {
            Some(Impairment::Starved)
        } else if self.persists(Subject::Disk(node)) {
            Some(Impairment::SlowDisk)
        } else {
            is_outlier(Subject::Poor).then_some(Impairment::SlowNetwork)
        }
    }

    /// Extends an impairment by a recovery, so that a fault that comes and goes does not move roles each time.
    fn with_recovery(&mut self, process: Process, impairment: Option<Impairment>) -> Option<Impairment> {
        let now = self.now;
        if impairment.is_none() {
            let is_recovering = self.recoveries.get(&process).is_some_and(|recovery| now < recovery.end);
            return is_recovering.then_some(Impairment::Recovering);
        }
        let recovery = self.recoveries.entry(process).or_insert(Recovery { length: FIRST_RECOVERY, end: u64::MAX });
        if recovery.end <= now {
            recovery.length = LONGEST_RECOVERY.min(recovery.length * 2);
        }
        recovery.end = now + recovery.length;
        impairment
    }

    fn findings(&self) -> Vec<Finding> {
        let persistent = || self.trends.iter().filter(|(_, trend)| trend.persists);
        let faults = |node: NodeId| {
            persistent()
                .filter(|(subject, _)| matches!(subject, Subject::Poor(..)) && subject.nodes().contains(&node))
                .count()
        };
        let is_repeated = |subject: Subject| match subject {
            Subject::Poor(one, other) => self.persists(Subject::Broken(one, other)),
            Subject::CpuOutlier(_) => true,
            _ => false,
        };
        let finding = |(subject, trend): (&Subject, &Trend)| {
            let [mut node, _] = subject.nodes();
            let mut symptom = trend.symptom;
            if let Some(peer) = symptom.peer_mut().filter(|peer| faults(**peer) > faults(node)) {
                std::mem::swap(peer, &mut node);
            }
            Finding { node, symptom }
        };
        persistent().filter(|(subject, _)| !is_repeated(**subject)).map(finding).collect()
    }
}
