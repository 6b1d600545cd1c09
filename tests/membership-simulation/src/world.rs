//! Runs one history: advances the time from event to event, applies the actions, and calls the checks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use warren_history::Rng;

use crate::history::{Action, Direction, History, Target};
use crate::kernel::{self, HostId};
use crate::machine::{Machine, Starvation};
use crate::node::{Node, Stage, Surroundings};
use crate::progress;
use crate::safety::Safety;

const REVIEW_INTERVAL: Duration = Duration::from_millis(50);
/// The time within which nodes must work again, or be healthy again. The slowest documented recovery takes about a minute
/// (§6.14).
const DEADLINE: Duration = Duration::from_secs(120);

pub(crate) struct World {
    surroundings: Arc<Surroundings>,
    machines: Vec<Machine>,
    pub(crate) safety: Safety,
    /// For each node, when it proposed the last change that was acknowledged.
    last_success: Vec<Option<Duration>>,
    next_review: Duration,
    rng: Rng,
}

fn now() -> Duration {
    kernel::with(|kernel| kernel.now)
}

impl World {
    /// The nodes keep their data below `directory`.
    pub(crate) fn new(history: History, directory: &Path) -> Self {
        kernel::boot(history.nodes, history.jitter);
        let mut rng = Rng::new(!history.jitter);
        let machine = |host| Machine::new(host, directory.join(format!("node-{host}")), Rng::new(rng.below(1 << 40)));
        Self {
            machines: (0..history.nodes).map(machine).collect(),
            safety: Safety::default(),
            last_success: vec![None; history.nodes],
            next_review: Duration::ZERO,
            surroundings: Arc::new(Surroundings::new(history)),
            rng,
        }
    }

    /// Forms the cluster, takes the history's steps, and ends when the cluster is healthy again.
    ///
    /// # Errors
    /// The first broken promise.
    pub(crate) fn run(&mut self) -> anyhow::Result<()> {
        self.await_health().context("at the start")?;
        for (nth, step) in self.surroundings.history.steps.clone().iter().enumerate() {
            tracing::info!("step {nth}: {:?}", step.action);
            let result = self.act(&step.action).and_then(|()| self.pass(Duration::from_millis(step.wait)));
            result.with_context(|| format!("in step {nth}"))?;
        }
        self.await_health().context("after the last repair")
    }

    /// Ends all processes.
    pub(crate) fn end(mut self) -> anyhow::Result<()> {
        self.machines.iter_mut().try_for_each(Machine::kill)
    }

    fn pass(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = now() + time;
        while now() < end {
            let turns = self.machines.iter().filter_map(|machine| machine.next_turn(now()));
            let next =
                turns.chain(kernel::with(|kernel| kernel.next_event())).fold(end.min(self.next_review), Duration::min);
            kernel::with(|kernel| kernel.advance(next));
            for host in 0..self.machines.len() {
                if self.machines[host].next_turn(next) == Some(next) {
                    self.take_turn(host)?;
                }
            }
            if next == self.next_review {
                self.next_review += REVIEW_INTERVAL;
                self.safety.review(&self.machines)?;
            }
        }
        Ok(())
    }

    fn take_turn(&mut self, host: HostId) -> anyhow::Result<()> {
        self.machines[host].take_turn()?;
        let acknowledged = std::mem::take(&mut *self.surroundings.acknowledged.lock());
        for change in acknowledged {
            self.last_success[change.host] = self.last_success[change.host].max(Some(change.proposed_at));
            self.safety.acknowledge(change, &self.machines)?;
        }
        match self.machines[host].node().map(Node::stage) {
            Some(Stage::Failed(reason)) => bail!("node {host} has failed: {reason}"),
            Some(Stage::Stopped) => self.machines[host].kill(),
            _ => Ok(()),
        }
    }

    /// Lets the time pass until `lack` finds nothing.
    fn await_condition(&mut self, mut lack: impl FnMut(&mut Self) -> Option<String>) -> anyhow::Result<()> {
        let deadline = now() + DEADLINE;
        while let Some(lack) = lack(self) {
            if now() >= deadline {
                bail!("{lack} after {DEADLINE:?}");
            }
            self.pass(REVIEW_INTERVAL)?;
        }
        Ok(())
    }

    /// Waits until each of these nodes has been seen working.
    fn await_work(&mut self, mut hosts: Vec<HostId>) -> anyhow::Result<()> {
        let since = now();
        self.await_condition(|world| {
            let lack = |host: &HostId| progress::lack_of_work(*host, &world.machines, world.last_success[*host], since);
            hosts.retain(|host| lack(host).is_some());
            hosts.first().and_then(lack)
        })?;
        tracing::info!("the nodes have worked after {:?}", now() - since);
        Ok(())
    }

    fn await_health(&mut self) -> anyhow::Result<()> {
        self.await_condition(|world| {
            let stopping = world.machines.iter().filter_map(Machine::node).find(|it| it.stage() == Stage::Stopping);
            stopping.map(|node| format!("node {} has not stopped", node.host))
        })?;
        self.act(&Action::Repair)?;
        self.await_work((0..self.machines.len()).collect())?;
        self.await_condition(|world| world.machines.iter().find_map(|it| progress::lack_of_health(it, &world.machines)))
    }

    fn await_quiet(&mut self) -> anyhow::Result<()> {
        self.await_health()?;
        self.await_condition(|world| {
            let busy = world.machines.iter().filter_map(Machine::node).find(|node| !node.membership.is_quiet());
            busy.map(|node| format!("node {} is not quiet", node.host))
        })
    }

    fn expect_lost(&mut self, lost: &[HostId], time: Duration) -> anyhow::Result<()> {
        let end = now() + time;
        while now() <= end {
            let observers = self.machines.iter().filter_map(Machine::node).filter(|node| !lost.contains(&node.host));
            for node in observers {
                let live = node.membership.live().borrow().len();
                let expected = self.machines.len() - lost.len();
                ensure!(live == expected, "node {} finds {live} nodes alive instead of {expected}", node.host);
            }
            self.pass(REVIEW_INTERVAL)?;
        }
        Ok(())
    }

    fn hosts(&self, target: Target) -> Vec<HostId> {
        match target {
            Target::Node(host) => Vec::from_iter((host < self.machines.len()).then_some(host)),
            Target::All => (0..self.machines.len()).collect(),
            Target::CatalogLeader => Vec::from_iter(self.catalog_leader().map(|(_, host)| host)),
        }
    }

    /// The term and the machine of the newest leader.
    fn catalog_leader(&self) -> Option<(u64, HostId)> {
        let led_term = |node: &Node| {
            let quorum = node.membership.quorum().filter(|it| it.leader == node.membership.process().node)?;
            Some((quorum.term, node.host))
        };
        self.machines.iter().filter_map(Machine::node).filter_map(led_term).max()
    }

    fn act(&mut self, action: &Action) -> anyhow::Result<()> {
        match *action {
            Action::AwaitProgress => return self.await_work(progress::expected_to_work(&self.machines)),
            Action::AwaitQuiet => return self.await_quiet(),
            Action::ExpectLost(ref hosts, millis) => return self.expect_lost(hosts, Duration::from_millis(millis)),
            Action::ExpectTerm(expected) => {
                let term = self.catalog_leader().map(|(term, _)| term);
                ensure!(term == Some(expected), "the catalog leader's term is {term:?} instead of {expected}");
            }
            Action::HealNetwork => self.change_paths(Target::All, |path, _, _| *path = kernel::Path::default()),
            Action::Repair => {
                self.act(&Action::HealNetwork)?;
                for machine in &mut self.machines {
                    machine.starvation = None;
                    machine.frozen_until = Duration::ZERO;
                    machine.disk_delay = Duration::ZERO;
                    machine.set_drift(0);
                    machine.start(&self.surroundings)?;
                }
            }
            Action::Delay(target, millis) => {
                self.change_paths(target, |path, _, _| path.delay = Duration::from_millis(millis))
            }
            Action::Loss(target, percent) => self.change_paths(target, |path, _, _| path.loss_percent = percent),
            Action::Cut { target, ref peers, ref traffic, direction } => {
                self.change_paths(target, |path, peer, way| {
                    if peers.contains(&peer) && [way, Direction::Both].contains(&direction) {
                        path.dropped.extend(traffic);
                    }
                })
            }
            Action::Kill(target)
            | Action::PowerOff(target)
            | Action::Stop(target)
            | Action::Start(target)
            | Action::Restart(target)
            | Action::Freeze(target, _)
            | Action::Starve { target, .. }
            | Action::Drift(target, _)
            | Action::SlowDisk(target, _) => {
                return self.hosts(target).into_iter().try_for_each(|host| self.act_on(host, action));
            }
        }
        Ok(())
    }

    /// Changes the paths of the target. `change` also gets the machine at the other end, and the direction.
    fn change_paths(&self, target: Target, change: impl Fn(&mut kernel::Path, HostId, Direction)) {
        for host in self.hosts(target) {
            for peer in (0..self.machines.len()).filter(|peer| *peer != host) {
                kernel::with(|kernel| change(kernel.path(host, peer), peer, Direction::Sent));
                kernel::with(|kernel| change(kernel.path(peer, host), peer, Direction::Received));
            }
        }
    }

    fn act_on(&mut self, host: HostId, action: &Action) -> anyhow::Result<()> {
        let machine = &mut self.machines[host];
        machine.enter();
        tracing::info!("is the target");
        match *action {
            Action::Kill(_) => machine.kill()?,
            Action::PowerOff(_) => {
                kernel::with(|kernel| kernel.set_power(host, false));
                machine.kill()?;
            }
            Action::Stop(_) => {
                machine.node().into_iter().for_each(Node::request_stop);
                machine.wake();
            }
            Action::Start(_) => machine.start(&self.surroundings)?,
            Action::Restart(_) => {
                machine.kill()?;
                machine.start(&self.surroundings)?;
            }
            Action::Freeze(_, millis) => machine.frozen_until = now() + Duration::from_millis(millis),
            Action::Starve { pause, run, .. } => {
                // Machines that starve together do not run at the same times.
                let since = now().saturating_sub(Duration::from_millis(self.rng.below(pause + run)));
                machine.starvation =
                    Some(Starvation { since, run: Duration::from_millis(run), pause: Duration::from_millis(pause) });
            }
            Action::Drift(_, drift) => machine.set_drift(drift),
            Action::SlowDisk(_, millis) => machine.disk_delay = Duration::from_millis(millis),
            _ => {}
        }
        Ok(())
    }
}
