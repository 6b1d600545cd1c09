//! Schedules, and their generation from a seed.
//!
//! A step that does not apply when its turn comes is skipped, so every subsequence of a schedule is a schedule.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use super::{Topology, Workload, partial};
use crate::DrillError;
use crate::local::Facility;

/// The most faults between two repairs. More would leave the cluster unavailable for most of a run.
const MAX_OPEN_FAULTS: usize = 3;
/// The seeds that are multiples of this number add the workload `archive`.
const ARCHIVING_SEEDS: u32 = 4;
/// The seeds that are multiples of this number add one of the [`Action::SCENARIOS`].
const SCENARIO_SEEDS: u32 = 3;
/// The pauses after a step. The longest exceeds all timeouts between nodes.
const PAUSES: [WeightedPause; 6] = [
    WeightedPause { pause_ms: 0, weight: 20 },
    WeightedPause { pause_ms: 100, weight: 20 },
    WeightedPause { pause_ms: 400, weight: 30 },
    WeightedPause { pause_ms: 1200, weight: 20 },
    WeightedPause { pause_ms: 3500, weight: 9 },
    WeightedPause { pause_ms: 35_000, weight: 1 },
];
/// The longest pause after a step that leaves no fault open.
const MAX_PAUSE_WITHOUT_FAULT_MS: u64 = 1200;

/// A value for [`Step::pause_ms`], and its relative frequency.
struct WeightedPause {
    pause_ms: u64,
    weight: u32,
}

/// Everything that determines a run, except for timing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// The seed that generated it. It also seeds the clients.
    pub seed: u32,
    /// The nodes and their mode.
    pub topology: Topology,
    /// The workloads, which all run at the same time.
    pub workloads: Vec<Workload>,
    /// Whether the steps may lose messages, and restores are checked instead of deliveries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) disasters: bool,
    /// The nodes' configuration options.
    pub(super) settings: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) step: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) site: usize,
    /// The node's index, modulo the number of nodes at that time.
    pub(super) node: usize,
    /// Selects the details, such as a policy or the bit to flip.
    pub(super) choice: u32,
    /// See [`Step::pause`].
    pub(super) pause_ms: u64,
}

impl Step {
    /// The pause that goes with the step.
    pub(super) const fn pause(&self) -> Duration {
        Duration::from_millis(self.pause_ms)
    }

    /// The part of the nodes' environment that it needs.
    pub(super) fn facility(&self) -> Option<Facility> {
        match self.action {
            Action::Isolate | Action::Cut => Some(Facility::Network),
            Action::PowerLoss | Action::PowerLossAll | Action::FillDisk | Action::FailDisk => Some(Facility::Disks),
            Action::JumpClock | Action::JumpAllClocks => Some(Facility::Clocks),
            Action::PartialFailure | Action::MovingFailure | Action::FlappingFailure | Action::CrashDuringBypass => {
                Some(partial::Kind::of(self).facility())
            }
            _ => None,
        }
    }
}

/// docs/internals/chaos.md describes each action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    Heal,
    Settle,

    Stop,
    StopAll,
    Kill,
    KillAll,
    PowerLoss,
    PowerLossAll,
    Freeze,
    Isolate,
    Cut,
    CutSites,
    JumpClock,
    FillDisk,
    FailDisk,
    PartialFailure,

    Starve,
    MovingFailure,
    FlappingFailure,
    CrashDuringBypass,

    BucketOutage,
    BucketDelay,
    AmbiguousWrite,
    LoseObject,
    DamageObject,

    FlipLogTail,
    FlipBit,
    MisplaceBlock,
    LoseSegments,
    RollBack,
    Wipe,
    RestoreMajority,

    LoseOnlyReplica,
    ElectStaleReplica,
    StallQueue,
    RollBackNode,
    RollBackAll,
    Recover,
    JumpAllClocks,
    RestoreDuringOutage,
    UseOtherBucket,

    Declare,
    Import,
    Policy,
    Partitions,
    SiteMode,
    Switchover,
    Rebalance,
    Drain,
    Join,
    Decommission,
    Backup,
    Upgrade,
    Quota,
}

impl Action {
    /// Faults that last until the next repair.
    const FAULTS: [Self; 14] = [
        Self::Stop,
        Self::StopAll,
        Self::Kill,
        Self::KillAll,
        Self::PowerLoss,
        Self::PowerLossAll,
        Self::Freeze,
        Self::Isolate,
        Self::Cut,
        Self::CutSites,
        Self::JumpClock,
        Self::FillDisk,
        Self::FailDisk,
        Self::PartialFailure,
    ];
    /// The same for the bucket. All belong to every schedule with the workload `archive`.
    pub(super) const BUCKET_FAULTS: [Self; 5] =
        [Self::BucketOutage, Self::BucketDelay, Self::AmbiguousWrite, Self::LoseObject, Self::DamageObject];
    /// Sequences of faults that end with their own repair.
    pub(super) const SCENARIOS: [Self; 4] =
        [Self::Starve, Self::MovingFailure, Self::FlappingFailure, Self::CrashDuringBypass];
    const DAMAGE: [Self; 7] = [
        Self::FlipLogTail,
        Self::FlipBit,
        Self::MisplaceBlock,
        Self::LoseSegments,
        Self::RollBack,
        Self::Wipe,
        Self::RestoreMajority,
    ];
    const DISASTERS: [Self; 9] = [
        Self::LoseOnlyReplica,
        Self::ElectStaleReplica,
        Self::StallQueue,
        Self::RollBackNode,
        Self::RollBackAll,
        Self::Recover,
        Self::JumpAllClocks,
        Self::RestoreDuringOutage,
        Self::UseOtherBucket,
    ];
    /// The other faults of a schedule with disasters.
    const BETWEEN_DISASTERS: [Self; 4] = [Self::Kill, Self::KillAll, Self::StopAll, Self::BucketOutage];
    const OPERATIONS: [Self; 13] = [
        Self::Declare,
        Self::Import,
        Self::Policy,
        Self::Partitions,
        Self::SiteMode,
        Self::Switchover,
        Self::Rebalance,
        Self::Drain,
        Self::Join,
        Self::Decommission,
        Self::Backup,
        Self::Upgrade,
        Self::Quota,
    ];

    pub(super) const fn is_repair(self) -> bool {
        matches!(self, Self::Heal | Self::Settle)
    }

    fn needs_repair(self) -> bool {
        Self::FAULTS.contains(&self) || Self::BUCKET_FAULTS.contains(&self)
    }

    fn fits(self, topology: Topology, upgrades: bool) -> bool {
        match self {
            Self::CutSites | Self::SiteMode => topology == Topology::Sites,
            Self::Switchover => matches!(topology, Topology::PrimaryBackup | Topology::Standby),
            Self::Join | Self::Decommission => matches!(topology, Topology::ThreeNodes | Topology::FiveNodes),
            Self::Isolate | Self::Cut | Self::PartialFailure => topology.sites().len() == 1,
            scenario if Self::SCENARIOS.contains(&scenario) => topology.sites().len() == 1,
            Self::Upgrade => upgrades,
            Self::RestoreMajority => topology == Topology::ThreeNodes,
            damage if Self::DAMAGE.contains(&damage) => topology.confirms_on_two_disks(),
            other => !Self::DISASTERS.contains(&other),
        }
    }

    fn fits_disasters(self, topology: Topology) -> bool {
        match self {
            Self::LoseOnlyReplica
            | Self::ElectStaleReplica
            | Self::StallQueue
            | Self::RollBackNode
            | Self::UseOtherBucket
            | Self::Kill => topology != Topology::SingleNode,
            other => Self::DISASTERS.contains(&other) || Self::BETWEEN_DISASTERS.contains(&other),
        }
    }

    /// Whether it may occur before all nodes are upgraded. The other actions would find the faults of the earlier release
    /// that the changelog lists, instead of those of the upgrade.
    const fn suits_earlier_releases(self) -> bool {
        let ends_process = matches!(self, Self::Stop | Self::StopAll | Self::Kill | Self::KillAll);
        let interrupts = matches!(self, Self::Freeze | Self::Isolate | Self::Cut | Self::CutSites | Self::JumpClock);
        ends_process || interrupts || matches!(self, Self::Partitions | Self::Drain | Self::Upgrade)
    }

    /// Whether it is the purpose of its topology or option, and so belongs to every such schedule.
    const fn is_essential(self) -> bool {
        matches!(self, Self::SiteMode | Self::Switchover | Self::Upgrade)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl Schedule {
    /// Generates `steps` faults and operations, with repairs between them. The seed chooses the topology and the
    /// workloads unless they are given. With `upgrades`, nodes are upgraded one by one.
    ///
    /// Each seed uses only a subset of the actions, so that these meet more often (Groce et al., "Swarm Testing").
    #[must_use]
    pub fn generate(
        seed: u32,
        steps: usize,
        topology: Option<Topology>,
        workloads: &[Workload],
        upgrades: bool,
    ) -> Self {
        let random = &mut StdRng::seed_from_u64(seed.into());
        let topology = topology.unwrap_or(Topology::REDUNDANT[random.random_range(0..Topology::REDUNDANT.len())]);
        let mut subset: Vec<Workload> =
            Workload::LOCAL.into_iter().filter(|it| random.random_ratio(2, 3) || *it == Workload::Idle).collect();
        if seed.is_multiple_of(ARCHIVING_SEEDS) && !upgrades {
            subset.push(Workload::Archive);
        }
        let workloads = if workloads.is_empty() { subset } else { workloads.to_vec() };
        let archives = workloads.contains(&Workload::Archive);
        let options = [
            ("cluster.snapshot-interval", &["10", "50", "5000"][..]),
            ("node.segment-size", &["1MiB", "4MiB", "32MiB"]),
            ("node.shards", &["1", "2", "3"]),
            ("balancing.retain-moved", &["0s", "5s"]),
            ("archive.object-size", &["32KiB", "64KiB", "1MiB"]),
            ("archive.restore-window", &["1m", "7d"]),
        ];
        let mut settings = BTreeMap::new();
        for (key, values) in options {
            if key.starts_with("archive.") && !archives {
                continue;
            }
            if let Some(value) = values.choose(random) {
                settings.insert(key.to_owned(), (*value).to_owned());
            }
        }

        let mut actions = [&Action::FAULTS[..], &Action::DAMAGE, &Action::OPERATIONS].concat();
        actions
            .retain(|it| it.fits(topology, upgrades) && (random.random() || it.is_essential() || *it == Action::Kill));
        if archives {
            actions.extend(Action::BUCKET_FAULTS);
        }
        if seed.is_multiple_of(SCENARIO_SEEDS) && !upgrades {
            actions.extend(Action::SCENARIOS.choose(random).filter(|it| it.fits(topology, upgrades)));
        }
        let mut step = Vec::new();
        let mut open_faults = 0;
        let mut push = |action: Action, random: &mut StdRng| {
            let pause_ms = PAUSES.choose_weighted(random, |pause| pause.weight).map_or(0, |pause| pause.pause_ms);
            let pause_ms = if action.needs_repair() { pause_ms } else { pause_ms.min(MAX_PAUSE_WITHOUT_FAULT_MS) };
            let site = random.random_range(0..topology.sites().len());
            let node = random.random_range(0..60);
            let choice = random.random_range(0..1_000_000);
            step.push(Step { action, site, node, choice, pause_ms });
        };
        let while_upgrading: Vec<Action> = actions.iter().copied().filter(|it| it.suits_earlier_releases()).collect();
        actions.retain(|it| *it != Action::Upgrade);
        let mut old_nodes = if upgrades { topology.sites().len() * topology.nodes() } else { 0 };
        for _ in 0..steps {
            let choices = if old_nodes > 0 { &while_upgrading } else { &actions };
            let action = choices[random.random_range(0..choices.len())];
            push(action, random);
            if action == Action::Upgrade {
                old_nodes -= 1;
                if old_nodes == 0 {
                    // The new catalog version takes effect only when all nodes are back.
                    push(Action::Settle, random);
                    open_faults = 0;
                }
            }
            open_faults += usize::from(action.needs_repair());
            if open_faults == MAX_OPEN_FAULTS || (open_faults > 0 && random.random()) {
                push(if random.random() { Action::Heal } else { Action::Settle }, random);
                open_faults = 0;
            }
        }
        Self { seed, topology, workloads, disasters: false, settings, step }
    }

    /// Generates `steps` faults, most of which lose messages. Unless the topology is given, even seeds have three nodes
    /// and odd seeds have one.
    #[must_use]
    pub fn generate_disasters(seed: u32, steps: usize, topology: Option<Topology>) -> Self {
        let topology = topology.unwrap_or([Topology::ThreeNodes, Topology::SingleNode][seed as usize % 2]);
        let mut actions = [&Action::DISASTERS[..], &Action::BETWEEN_DISASTERS].concat();
        actions.retain(|action| action.fits_disasters(topology));
        let mut random = StdRng::seed_from_u64(seed.into());
        let step = |_| Step {
            action: actions[random.random_range(0..actions.len())],
            site: 0,
            node: random.random_range(0..60),
            choice: random.random_range(0..1_000_000),
            pause_ms: random.random_range(0..1000),
        };
        let empty = Self::generate(seed, 0, Some(topology), &[Workload::Archive], false);
        Self { disasters: true, step: (0..steps).map(step).collect(), ..empty }
    }

    /// Replaces the steps by each partial failure in turn, on each role, followed by each scenario.
    ///
    /// # Errors
    /// The topology has more than one site.
    pub fn with_all_partial_failures(self) -> Result<Self, DrillError> {
        let step = |action, choice| Step { action, site: 0, node: 0, choice, pause_ms: 0 };
        let failures = (0..).take(partial::CASES).map(|choice| step(Action::PartialFailure, choice));
        let scenarios = Action::SCENARIOS.map(|action| step(action, 0));
        Self { step: failures.chain(scenarios).collect(), ..self }.checked()
    }

    /// A new seed that is short enough to type.
    #[must_use]
    pub fn random_seed() -> u32 {
        rand::random_range(0..1_000_000)
    }

    /// Reads a schedule that [`Schedule::to_toml`] wrote.
    ///
    /// # Errors
    /// The text is not a schedule.
    pub fn parse(text: &str) -> Result<Self, DrillError> {
        toml::from_str::<Self>(text).map_err(|error| DrillError::Plan(error.to_string()))?.checked()
    }

    /// Returns the schedule if it can run.
    ///
    /// # Errors
    /// Its topology, workloads and steps do not fit each other.
    pub fn checked(self) -> Result<Self, DrillError> {
        let invalid = |reason: &str| Err(DrillError::Plan(reason.to_owned()));
        if self.disasters && (self.topology.has_witness() || self.topology.sites().len() > 1) {
            return invalid("disasters need the topology single-node, three-nodes or five-nodes");
        }
        if self.disasters && self.workloads != [Workload::Archive] {
            return invalid("disasters need the workload 'archive', and no other");
        }
        if !self.disasters && self.topology == Topology::SingleNode {
            return invalid("the topology single-node needs --disasters");
        }
        let fits = |action: Action| {
            if self.disasters { action.fits_disasters(self.topology) } else { action.fits(self.topology, true) }
        };
        let misfit = |step: &Step| step.site >= self.topology.sites().len() || !fits(step.action);
        let faults_bucket = self.step.iter().any(|step| Action::BUCKET_FAULTS.contains(&step.action));
        match (1..).zip(&self.step).find(|(_, step)| misfit(step)) {
            Some((number, Step { action, site, .. })) => Err(DrillError::Plan(format!(
                "step {number} does not fit the topology, which has no action '{action}' at site {site}"
            ))),
            None if self.workloads.is_empty() => Err(DrillError::Plan("the schedule has no workloads".to_owned())),
            None if faults_bucket && !self.workloads.contains(&Workload::Archive) => {
                Err(DrillError::Plan("bucket faults need the workload 'archive'".to_owned()))
            }
            None => Ok(self),
        }
    }

    /// The text of a schedule file.
    #[must_use]
    pub fn to_toml(&self) -> String {
        // TOML can represent all its fields.
        toml::to_string(self).unwrap_or_default()
    }

    /// Removes steps while `still_fails` holds, with at most `attempts` calls. It tries large parts first.
    pub(super) fn shorten<E>(
        mut self,
        mut attempts: usize,
        mut still_fails: impl FnMut(&Self) -> Result<bool, E>,
    ) -> Result<Self, E> {
        let mut size = self.step.len().div_ceil(2);
        let mut start = 0;
        while attempts > 0 && size > 0 {
            if start >= self.step.len() {
                size /= 2;
                start = 0;
                continue;
            }
            let mut shorter = self.clone();
            shorter.step.drain(start..self.step.len().min(start + size));
            attempts -= 1;
            if still_fails(&shorter)? {
                self = shorter;
            } else {
                start += size;
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_a_schedule_that_survives_its_file() {
        for seed in 0..50 {
            let schedule = Schedule::generate(seed, 40, None, &[], false);
            assert_eq!(schedule, Schedule::generate(seed, 40, None, &[], false));
            assert_eq!(schedule.step.iter().filter(|step| !step.action.is_repair()).count(), 40);
            assert_eq!(Schedule::parse(&schedule.to_toml()).unwrap(), schedule);
        }
    }

    #[test]
    fn a_few_seeds_cover_all_actions() {
        let steps: Vec<Step> = (0..60).flat_map(|seed| Schedule::generate(seed, 100, None, &[], true).step).collect();
        for action in [&Action::FAULTS[..], &Action::DAMAGE, &Action::OPERATIONS].concat() {
            assert!(steps.iter().any(|step| step.action == action), "{action}");
        }
    }

    #[test]
    fn disasters_have_schedules_of_their_own() {
        let [cluster, single] = [0, 1].map(|seed| Schedule::generate_disasters(seed, 100, None));
        assert!(Action::DISASTERS.iter().all(|action| cluster.step.iter().any(|step| step.action == *action)));
        assert!(Schedule { topology: single.topology, ..cluster.clone() }.checked().is_err());
        for schedule in [cluster, single] {
            assert_eq!(Schedule::parse(&schedule.to_toml()).unwrap(), schedule);
            assert!(Schedule { disasters: false, ..schedule }.checked().is_err());
        }
    }

    #[test]
    fn a_few_seeds_cover_all_scenarios() {
        let steps: Vec<Step> = (0..150).flat_map(|seed| Schedule::generate(seed, 40, None, &[], false).step).collect();
        for action in Action::SCENARIOS {
            assert!(steps.iter().any(|step| step.action == action), "{action}");
        }
    }

    #[test]
    fn bucket_faults_come_with_the_archiving_workload() {
        let faults = |schedule: &Schedule| {
            Action::BUCKET_FAULTS.map(|fault| schedule.step.iter().any(|step| step.action == fault))
        };
        assert_eq!(faults(&Schedule::generate(4, 300, None, &[], false)), [true; 5]);
        assert_eq!(faults(&Schedule::generate(4, 300, None, &[], true)), [false; 5]);
        assert_eq!(faults(&Schedule::generate(5, 300, None, &[], false)), [false; 5]);
        let forced = Schedule::generate(5, 300, None, &[Workload::Archive], false);
        assert_eq!(faults(&forced), [true; 5]);
        assert!(Schedule { workloads: vec![Workload::Idle], ..forced }.checked().is_err());
    }

    #[test]
    fn disks_are_damaged_only_after_the_last_upgrade() {
        for seed in 0..50 {
            let steps = Schedule::generate(seed, 100, Some(Topology::FiveNodes), &[], true).step;
            let before_damage = steps.iter().take_while(|step| !Action::DAMAGE.contains(&step.action));
            assert_eq!(before_damage.filter(|step| step.action == Action::Upgrade).count(), 5, "seed {seed}");
        }
    }

    #[test]
    fn damage_to_the_only_copy_is_refused() {
        let mut schedule = Schedule::generate(1, 1, Some(Topology::Witness), &[], false);
        schedule.step[0].action = Action::Wipe;
        assert!(Schedule::parse(&schedule.to_toml()).unwrap_err().to_string().contains("step 1 does not fit"));
    }

    #[test]
    fn shortening_keeps_the_steps_that_cause_the_failure() {
        let schedule = Schedule::generate(3, 40, None, &[], false);
        let needed = [schedule.step[5], schedule.step[30]];
        let fails = |shorter: &Schedule| Ok::<_, ()>(needed.iter().all(|step| shorter.step.contains(step)));
        assert_eq!(schedule.clone().shorten(0, fails).unwrap(), schedule);
        assert_eq!(schedule.shorten(100, fails).unwrap().step, needed);
    }
}
