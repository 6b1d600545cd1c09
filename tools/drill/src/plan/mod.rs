//! The plan of a drill: a TOML file with its steps and its load. The catalogue in `deploy/drills`
//! is built into the program.

mod roles;
mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::path::Path;

use serde::Deserialize;
use warren_config::{Period, SourceError, SourceFile, list};

use super::DrillError;
pub use roles::{Roles, Who};
pub use step::Step;

/// One drill.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Plan {
    /// Its name.
    pub name: String,
    /// The purpose of the drill, in a sentence.
    pub about: String,
    /// How many nodes a cluster has that is made for the drill.
    #[serde(default = "default_nodes")]
    pub nodes: usize,
    /// Whether each node needs an IP address of its own, so that the network between nodes can be
    /// cut.
    #[serde(default)]
    pub network: bool,
    /// The size of each node's own disk; without it, nodes share the machine's.
    #[serde(default)]
    pub disk: Option<warren_config::Size>,
    /// How many idle queues there are beside the drill's own.
    #[serde(default)]
    pub queues: usize,
    /// Settings of the cluster that is made for the drill, as in `warren cluster up --set`.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The load.
    #[serde(default)]
    pub load: Load,
    /// The steps, in order.
    pub step: Vec<Step>,
}

const fn default_nodes() -> usize {
    3
}

/// The largest cluster of a drill.
const MAX_NODES: usize = 64;
/// Each extra queue takes two connections.
const MAX_EXTRA_QUEUES: u32 = 500;

/// The load of a drill.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Load {
    /// Messages per second of each of the two publishers; 0 = as many as the window allows.
    pub rate: u32,
    /// Limit of unconfirmed messages per publisher.
    pub window: usize,
    /// Size of a message's body in bytes.
    pub size: usize,
    /// Limit of unacknowledged messages at the consumer.
    pub prefetch: u16,
    /// How long the load runs before the first step.
    pub before: Period,
    /// How long the load runs after the last step.
    pub after: Period,
    /// When messages are consumed.
    pub consume: Consume,
    /// Further queues, each with a publisher and a consumer. These publishers share one `rate`.
    pub extra_queues: u32,
    /// The number of message groups. With groups, each queue has two consumers and order is checked per group.
    pub groups: Option<NonZeroU16>,
    /// The number of partitions of each queue. Roles refer to partition 0.
    pub partitions: Option<NonZeroU16>,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            rate: 2000,
            window: 1000,
            size: 1024,
            prefetch: 1000,
            before: Period::millis(2000),
            after: Period::millis(1000),
            consume: Consume::Always,
            extra_queues: 0,
            groups: None,
            partitions: None,
        }
    }
}

/// When messages are consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consume {
    /// From the start.
    Always,
    /// After the last step; until then the queue grows.
    AtTheEnd,
}

/// The built-in drills.
const CATALOGUE: &[&str] = &[
    include_str!("../../../../deploy/drills/kill-leader.toml"),
    include_str!("../../../../deploy/drills/kill-mirror.toml"),
    include_str!("../../../../deploy/drills/kill-raft-leader.toml"),
    include_str!("../../../../deploy/drills/kill-two.toml"),
    include_str!("../../../../deploy/drills/kill-all.toml"),
    include_str!("../../../../deploy/drills/kill-partitioned.toml"),
    include_str!("../../../../deploy/drills/fall-behind.toml"),
    include_str!("../../../../deploy/drills/freeze-leader.toml"),
    include_str!("../../../../deploy/drills/freeze-mirror.toml"),
    include_str!("../../../../deploy/drills/stop-leader.toml"),
    include_str!("../../../../deploy/drills/rolling-restart.toml"),
    include_str!("../../../../deploy/drills/drain.toml"),
    include_str!("../../../../deploy/drills/grow.toml"),
    include_str!("../../../../deploy/drills/shrink.toml"),
    include_str!("../../../../deploy/drills/catch-up.toml"),
    include_str!("../../../../deploy/drills/catch-up-under-load.toml"),
    include_str!("../../../../deploy/drills/many-queues.toml"),
    include_str!("../../../../deploy/drills/replace-disk.toml"),
    include_str!("../../../../deploy/drills/torn-write.toml"),
    include_str!("../../../../deploy/drills/full-disk.toml"),
    include_str!("../../../../deploy/drills/partition-leader.toml"),
    include_str!("../../../../deploy/drills/partition-one-way.toml"),
    include_str!("../../../../deploy/drills/partition-partial.toml"),
    include_str!("../../../../deploy/drills/partition-flapping.toml"),
    include_str!("../../../../deploy/drills/lossy-network.toml"),
    include_str!("../../../../deploy/drills/slow-network.toml"),
    include_str!("../../../../deploy/drills/slow-mirror.toml"),
    include_str!("../../../../deploy/drills/clock-jump.toml"),
    include_str!("../../../../deploy/drills/handover.toml"),
    include_str!("../../../../deploy/drills/switchover.toml"),
    include_str!("../../../../deploy/drills/standby-takeover.toml"),
    include_str!("../../../../deploy/drills/watch.toml"),
];

impl Plan {
    /// Reads a drill.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn read(file: &Path) -> Result<Self, DrillError> {
        Self::of(SourceFile::read(file))
    }

    /// Reads a built-in drill.
    ///
    /// # Errors
    /// The text is not a valid drill.
    pub fn parse(text: &str) -> Result<Self, DrillError> {
        Self::of(SourceFile::parse(Path::new("drill"), text.to_owned()))
    }

    fn of(source: Result<SourceFile, SourceError>) -> Result<Self, DrillError> {
        let source = source.map_err(|error| DrillError::Plan(error.to_string()))?;
        let plan: Self = source.extract().map_err(|problems| DrillError::Plan(list(&problems)))?;
        if plan.step.is_empty() {
            return Err(DrillError::Plan(format!("{}: the drill has no steps", plan.name)));
        }
        plan.check_sizes()?;
        Ok(plan)
    }

    fn check_sizes(&self) -> Result<(), DrillError> {
        let invalid = |problem: &str| Err(DrillError::Plan(format!("{}: {problem}", self.name)));
        let mut nodes = self.nodes;
        let mut has_shrunk = false;
        if !self.sizes().all(|size| (3..=MAX_NODES).contains(&size)) {
            return invalid(&format!("the cluster must have 3 to {MAX_NODES} nodes"));
        }
        if self.load.partitions.is_some() && self.load.groups.is_none() {
            return invalid("`partitions` requires `groups`, because only groups keep their order");
        }
        if self.load.extra_queues > MAX_EXTRA_QUEUES {
            return invalid(&format!("`extra-queues` must be at most {MAX_EXTRA_QUEUES}"));
        }
        for step in &self.step {
            match *step {
                Step::Grow { .. } if self.network || self.disk.is_some() || has_shrunk => {
                    return invalid("`grow` cannot follow `shrink`, or be combined with `network` or `disk`");
                }
                Step::Grow { to } if to > nodes => nodes = to,
                Step::Shrink { to } if to < nodes => {
                    nodes = to;
                    has_shrunk = true;
                }
                Step::Grow { to } | Step::Shrink { to } => {
                    return invalid(&format!("a step to {to} nodes does not fit a cluster of {nodes}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The numbers of nodes that the cluster has during the drill.
    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        let changes = self.step.iter().filter_map(|step| match step {
            Step::Grow { to } | Step::Shrink { to } => Some(*to),
            _ => None,
        });
        std::iter::once(self.nodes).chain(changes)
    }

    /// Whether the drill adds or removes nodes, so that each run needs a new cluster.
    #[must_use]
    pub fn resizes(&self) -> bool {
        self.sizes().count() > 1
    }

    /// Whether the drill has steps that only a [`Deployed`](crate::Deployed) cluster takes.
    #[must_use]
    pub fn needs_deployment(&self) -> bool {
        self.involves_operator()
            || self.step.iter().any(|step| matches!(step, Step::HandOver { .. } | Step::Switchover { .. }))
    }

    /// Whether the drill needs an operator or disconnects all applications, so that it runs only if it is named.
    #[must_use]
    pub fn involves_operator(&self) -> bool {
        self.step.iter().any(|step| matches!(step, Step::TakeOver {} | Step::GiveBack {} | Step::Watch { .. }))
    }

    /// Whether the drill makes the standby site active.
    pub(super) fn switches_sites(&self) -> bool {
        self.step.iter().any(|step| matches!(step, Step::TakeOver {}))
    }

    /// The most nodes that the drill keeps from working at the same time.
    pub(crate) fn most_faulted(&self, roles: &Roles) -> usize {
        let mut ended = BTreeSet::new();
        let mut frozen = BTreeSet::new();
        let mut isolated = BTreeSet::new();
        let mut most = 0;
        for step in &self.step {
            let mut briefly = Vec::new();
            match step {
                Step::Kill { nodes } | Step::Stop { nodes } => ended.extend(roles.of(*nodes)),
                Step::Start { nodes } => roles.of(*nodes).iter().for_each(|node| _ = ended.remove(node)),
                Step::Freeze { nodes } => frozen.extend(roles.of(*nodes)),
                Step::Thaw { nodes } => roles.of(*nodes).iter().for_each(|node| _ = frozen.remove(node)),
                Step::Cut { from, .. } => isolated.extend(roles.of(*from)),
                Step::Heal {} => isolated.clear(),
                Step::Flap { from, .. } => briefly = roles.of(*from),
                Step::Roll {} => briefly.push(String::new()),
                _ => {}
            }
            most =
                most.max(ended.iter().chain(&frozen).chain(&isolated).chain(&briefly).collect::<BTreeSet<_>>().len());
        }
        most
    }

    /// All drills that are built in.
    ///
    /// # Errors
    /// A built-in drill is invalid, which a test rules out.
    pub fn catalogue() -> Result<Vec<Self>, DrillError> {
        CATALOGUE.iter().map(|text| Self::parse(text)).collect()
    }

    /// Describes the steps, one line each.
    #[must_use]
    pub fn describe_steps(&self, roles: &Roles) -> Vec<String> {
        self.step.iter().map(|step| step.describe(roles)).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn built_in_drills_are_valid_and_have_unique_names() {
        let plans = Plan::catalogue().unwrap();
        let names: BTreeSet<&str> = plans.iter().map(|plan| plan.name.as_str()).collect();
        assert_eq!(names.len(), plans.len());
        for plan in &plans {
            assert_eq!(plan.describe_steps(&Roles::unknown()).len(), plan.step.len(), "{}", plan.name);
        }
    }

    #[test]
    fn a_misspelt_step_or_role_is_refused() {
        let plan = |step: &str| Plan::parse(&format!("name = \"x\"\nabout = \"y\"\n[[step]]\n{step}"));
        assert!(plan("do = \"kill\"\nnodes = \"leader\"").is_ok());
        assert!(plan("do = \"kil\"\nnodes = \"leader\"").is_err());
        assert!(plan("do = \"kill\"\nnodes = \"boss\"").is_err());
        assert!(plan("do = \"kill\"\nnodes = \"leader\"\nmore = 1").is_err());
        assert!(plan("do = \"grow\"\nto = 4").is_ok_and(|plan| plan.resizes()));
        assert!(plan("do = \"grow\"\nto = 3").is_err() && plan("do = \"shrink\"\nto = 2").is_err());
    }

    #[test]
    fn faults_that_overlap_are_counted_together() {
        let plans = Plan::catalogue().unwrap();
        let most = |name: &str| plans.iter().find(|plan| plan.name == name).unwrap().most_faulted(&Roles::unknown());
        let names =
            ["drain", "kill-leader", "rolling-restart", "partition-leader", "kill-two", "fall-behind", "kill-all"];
        assert_eq!(names.map(most), [0, 1, 1, 1, 2, 2, 3]);
    }

    #[test]
    fn only_faulted_nodes_are_affected() {
        let roles = Roles {
            leader: "a".into(),
            mirrors: vec!["b".into(), "c".into()],
            others: Vec::new(),
            raft_leader: "b".into(),
        };
        let affected = |text: &str| {
            let plan = Plan::parse(&format!("name = \"x\"\nabout = \"y\"\n{text}")).unwrap();
            roles.affected(&plan.step).into_iter().collect::<Vec<_>>().join("")
        };
        assert_eq!(affected("[[step]]\ndo = \"kill\"\nnodes = \"leader\""), "a");
        assert_eq!(affected("[[step]]\ndo = \"kill\"\nnodes = \"raft-leader\""), "b");
        assert_eq!(affected("[[step]]\ndo = \"cut\"\nfrom = \"leader\"\nto = \"mirrors\""), "a");
        assert_eq!(affected("[[step]]\ndo = \"cut\"\nfrom = \"leader\"\nto = \"mirror\""), "ab");
        assert_eq!(affected("[[step]]\ndo = \"roll\""), "abc");
    }

    #[test]
    fn a_pair_has_no_second_mirror_and_all_includes_a_witness() {
        let roles =
            Roles { leader: "a".into(), mirrors: vec!["b".into()], others: vec!["c".into()], raft_leader: "c".into() };
        assert_eq!(roles.of(Who::All), ["a", "b", "c"]);
        let plans = Plan::catalogue().unwrap();
        let steps = |name: &str| &plans.iter().find(|plan| plan.name == name).unwrap().step;
        assert!(roles.inapplicable(steps("catch-up")).is_some() && roles.inapplicable(steps("kill-all")).is_none());
        for (name, moves) in [("drain", true), ("kill-leader", true), ("kill-mirror", false), ("freeze-mirror", false)]
        {
            assert_eq!(roles.moves(steps(name)), moves, "{name}");
        }
    }
}
