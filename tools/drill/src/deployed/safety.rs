//! Decides whether a deployed cluster is fit for a drill, and tolerates its faults.

use std::time::{Duration, Instant};

use serde_json::Value;
use warren_http_client::model::{QueueRow, Role, StandbyView};
use warren_local_cluster::Interrupts;
use warren_types::plural;

use super::Deployed;
use super::commands::Action;
use super::proof::Process;
use super::scope::Path;
use super::site::Site;
use crate::applications::replicas_needed;
use crate::policy::Mode;
use crate::{FaultError, Plan, Roles, Step, Who};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A standby has caught up if it lacks fewer messages. Under load, it always lacks some.
const MAX_STANDBY_LAG: u64 = 10_000;

/// The categories in which a queue lacks a replica.
const UNSYNCED: [Category; 3] = [
    Category { key: "down", state: "without a leader" },
    Category { key: "short", state: "below min-in-sync" },
    Category { key: "behind", state: "with a replica out of sync" },
];
/// The other categories that make a cluster degraded.
const SUSPECT: [Category; 2] = [
    Category { key: "unclean", state: "with an unacknowledged unclean takeover" },
    Category { key: "damaged", state: "with a damaged replica" },
];

/// A category of queues in `/api/unwell`.
struct Category {
    key: &'static str,
    /// Describes its queues.
    state: &'static str,
}

fn refuse(reason: impl Into<String>) -> Result<(), FaultError> {
    Err(FaultError::Refused(reason.into()))
}

/// What keeps the cluster from tolerating a failure. With `is_strict`, also what `warren status --strict` adds.
fn problems(site: &Site, is_strict: bool) -> Result<Vec<String>, FaultError> {
    let view = site.view()?;
    let mut problems = Vec::new();
    if view.raft_leader.is_none() {
        problems.push("the catalog has no leader".to_owned());
    }
    for node in &view.nodes {
        if !node.alive {
            problems.push(format!("{} is down", node.name));
        }
        if is_strict {
            if node.drained {
                problems.push(format!("{} is drained", node.name));
            }
            problems.extend(node.alarms.iter().map(|alarm| format!("{} has an alarm: {alarm}", node.name)));
        }
    }
    let unwell: Value = site.ask(|client| client.get("/api/unwell", &[]))?;
    let suspect: &[Category] = if is_strict { &SUSPECT } else { &[] };
    for Category { key, state } in UNSYNCED.iter().chain(suspect) {
        let count = unwell["queues"][key]["count"].as_u64().unwrap_or(0);
        if count > 0 {
            problems.push(format!("{} {state}", plural(count, "queue")));
        }
    }
    let links = unwell["links"].as_array().map_or(0, Vec::len);
    if is_strict && links > 0 {
        problems.push(format!("{} unable to connect", plural(links, "link")));
    }
    Ok(problems)
}

/// Whether all nodes run, and all queues have all their replicas in sync.
pub(super) fn is_in_sync(site: &Site) -> bool {
    problems(site, false).is_ok_and(|problems| problems.is_empty())
}

pub(super) fn await_health(site: &Site, timeout: Duration, interrupts: &Interrupts) -> Result<(), FaultError> {
    await_none(timeout, interrupts, || problems(site, true))
}

/// Like [`await_health`], between two faults of a drill: its own drains and the alarms that it has caused do not count.
pub(super) fn await_sync(site: &Site, timeout: Duration, interrupts: &Interrupts) -> Result<(), FaultError> {
    await_none(timeout, interrupts, || problems(site, false))
}

fn await_none(
    timeout: Duration,
    interrupts: &Interrupts,
    problems: impl Fn() -> Result<Vec<String>, FaultError>,
) -> Result<(), FaultError> {
    let deadline = Instant::now() + timeout;
    loop {
        let problems = problems().unwrap_or_else(|error| vec![error.to_string()]);
        if interrupts.count() > 0 {
            return Err(FaultError::Interrupted);
        }
        if problems.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return refuse(format!("the cluster is degraded: {}", problems.join("; ")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Checks that `other` is a healthy standby of `here`.
pub(super) fn check_standby(here: &Site, other: &Site) -> Result<(), FaultError> {
    let [active, standby] = [here, other].map(|site| site.ask(|client| client.get::<StandbyView>("/api/standby", &[])));
    let active = active?;
    let standby = standby?;
    if active.role != Role::Active || standby.role != Role::Standby || standby.other.as_ref() != Some(&active.site) {
        return refuse(format!("site '{}' is not the standby of site '{}'", standby.site.name, active.site.name));
    }
    let problems = [standby.problems, problems(other, false)?].concat();
    if problems.is_empty() { Ok(()) } else { refuse(format!("the standby site is degraded: {}", problems.join("; "))) }
}

/// Whether `other` is a healthy standby of `here`, and has replicated its queues. It starts empty after each takeover.
pub(super) fn has_caught_up(here: &Site, other: &Site) -> bool {
    let lag = || other.ask(|client| client.get::<StandbyView>("/api/standby", &[])).ok()?.lag;
    check_standby(here, other).is_ok() && lag().is_some_and(|lag| lag.unknown == 0 && lag.messages < MAX_STANDBY_LAG)
}

/// The separately replicated parts of all queues.
fn parts(site: &Site) -> Result<Vec<QueueRow>, FaultError> {
    let queues: Vec<QueueRow> = site.ask(|client| client.get("/api/queues", &[]))?;
    Ok(queues.iter().flat_map(QueueRow::parts).cloned().collect())
}

impl Deployed {
    /// Checks that a drill can run on this cluster, and that the cluster tolerates its faults.
    ///
    /// # Errors
    /// [`FaultError::Refused`] with the reason, or the cluster does not answer.
    pub fn check(&self, plan: &Plan) -> Result<(), FaultError> {
        let is_plain = plan.load.extra_queues == 0 && plan.load.groups.is_none();
        if plan.queues > 0 || plan.disk.is_some() || plan.resizes() || !plan.settings.is_empty() {
            return refuse("the drill needs nodes that are made for it; omit --node");
        }
        if self.scope.path != Path::Local && !is_plain {
            return refuse("links do not carry the drill's message groups and extra queues");
        }
        plan.step.iter().try_for_each(|step| self.check_step(step))?;
        self.here.check_login(&self.runtime)?;
        self.check_tolerance(plan, &Roles::unknown_among(self.here.nodes().len()))?;
        let ends_processes = |action: &Action| matches!(action, Action::Kill | Action::Stop);
        if plan.step.iter().flat_map(Action::of).any(ends_processes) { self.check_exit_records() } else { Ok(()) }
    }

    /// Checks that all nodes can prove a crash or a shutdown.
    fn check_exit_records(&self) -> Result<(), FaultError> {
        for (node, _) in self.here.nodes() {
            let process = Process::read(&self.here, &node)?;
            if process.answers() && !process.records_its_end() {
                return refuse(format!("{node} cannot report whether it crashed or shut down; upgrade it to 0.6.0"));
            }
        }
        Ok(())
    }

    fn check_step(&self, step: &Step) -> Result<(), FaultError> {
        let is_pair = self.scope.mode == Mode::PrimaryBackup;
        match step {
            Step::Cut { to: Who::All, one_way: false, .. } | Step::Flap { to: Who::All, .. } => {}
            Step::Cut { .. } | Step::Flap { .. } => return refuse("commands can only cut a node off from all others"),
            Step::HandOver { .. } if is_pair => return refuse("a primary-backup policy needs the drill `switchover`"),
            Step::Switchover { .. } if !is_pair => return refuse("name a primary-backup policy with --policy"),
            Step::TakeOver {} if self.scope.path != Path::Local => return refuse("name a policy without a link"),
            Step::TakeOver {} => check_standby(&self.here, self.other()?)?,
            Step::Wipe { .. }
            | Step::Tear { .. }
            | Step::Fill { .. }
            | Step::Free { .. }
            | Step::Slow { .. }
            | Step::Lose { .. }
            | Step::Jump { .. }
            | Step::Rebalance { .. }
            | Step::Publish { .. } => {
                return refuse(format!("the step '{}' is for nodes on this machine", step.describe(&Roles::unknown())));
            }
            _ => {}
        }
        for &action in Action::of(step) {
            if action != Action::Start && self.deployment.commands.get(action).is_none() {
                let key = action.key();
                return refuse(format!("it needs a file with the command `{key}`: give one with --commands"));
            }
        }
        Ok(())
    }

    /// Checks that the catalog keeps its majority, and that every mirrored queue keeps enough replicas for confirms.
    pub(super) fn check_tolerance(&self, plan: &Plan, roles: &Roles) -> Result<(), FaultError> {
        let faulted = plan.most_faulted(roles);
        if faulted == 0 {
            return Ok(());
        }
        let too_many = |what: String| refuse(format!("it faults {} at a time, but {what}", plural(faulted, "node")));
        let voters =
            self.here.view()?.nodes.iter().filter(|node| ["leader", "follower"].contains(&&*node.raft)).count();
        if 2 * faulted >= voters {
            return too_many(format!("the catalog needs a majority of its {}", plural(voters, "voter")));
        }
        for queue in parts(&self.here)? {
            if queue.mirrors.is_empty() {
                continue;
            }
            let replicas = queue.mirrors.len() + 1;
            let needed = replicas_needed(&queue);
            if faulted + needed > replicas {
                let QueueRow { name, vhost, .. } = queue;
                return too_many(format!(
                    "queue '{name}' in vhost '{vhost}' needs {needed} of its {replicas} replicas"
                ));
            }
        }
        Ok(())
    }
}
