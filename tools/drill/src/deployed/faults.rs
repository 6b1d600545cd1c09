//! Injects faults into a deployed cluster, observes their effects through its API, and repairs them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use backon::{BlockingRetryable, ConstantBuilder};
use serde_json::json;
use warren_http_client::encode;
use warren_http_client::model::{DrainView, MovePrimary, NodeRow, QueueAction, Role, StandbyView};
use warren_local_cluster::Interrupts;

use super::commands::Action;
use super::proof::Process;
use super::{Deployed, safety};
use crate::evidence::Observation;
use crate::{Evidence, Fault, FaultError};

/// The least time that the effect of a fault or a repair may take.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a takeover of the standby site may take.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the command of a repair is repeated before the operator has to step in.
const REPAIR_RETRIES: usize = 2;
const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

impl Deployed {
    /// Injects all faults before it observes any. It stops at the first that fails.
    pub(super) fn inject_all(&mut self, faults: &[Fault]) -> Vec<Result<Evidence, FaultError>> {
        let interrupts = self.interrupts.clone();
        let faults: Vec<Fault> = match faults {
            [Fault::Heal] => {
                self.repairs.iter().filter(|repair| matches!(repair, Fault::Reconnect(_))).cloned().collect()
            }
            faults => faults.to_vec(),
        };
        if let Err(error) = self.begin(&faults) {
            return vec![Err(error)];
        }
        let mut results = Vec::new();
        for fault in &faults {
            results.push(self.observe(fault, &interrupts));
            if results.last().is_some_and(Result::is_err) {
                break;
            }
        }
        results
    }

    fn begin(&mut self, faults: &[Fault]) -> Result<(), FaultError> {
        self.check_others(faults)?;
        let mut victims: BTreeSet<&str> = faults.iter().filter_map(Fault::node_down).collect();
        for node in victims.iter().copied() {
            // A node that an earlier fault keeps down cannot report, and its process is already known.
            if !self.repairs.iter().any(|repair| repair.node_up() == Some(node)) {
                self.processes.insert(node.to_owned(), Process::read(&self.here, node)?);
            }
        }
        if !victims.is_empty() {
            victims.extend(self.repairs.iter().filter_map(Fault::node_up));
            self.here.avoid(&victims);
        }
        faults.iter().try_for_each(|fault| self.note_repair(fault).and_then(|()| self.apply(fault)))
    }

    /// Undoes the faults that are left, the last one first. Returns what has gone wrong, in sentences.
    pub(super) fn repair_all(&mut self) -> Vec<String> {
        let repairs = std::mem::take(&mut self.repairs).into_iter().rev();
        let (of_nodes, operations): (Vec<Fault>, Vec<Fault>) = repairs.partition(|repair| repair.node_up().is_some());
        // No node waits for the effect of another's repair. Operations come last, because they need the nodes.
        let applied: Vec<_> = of_nodes.iter().map(|repair| self.apply_repair(repair)).collect();
        let mut problems = Vec::new();
        for (repair, applied) in of_nodes.iter().zip(applied) {
            problems.extend(self.await_repair(repair, applied));
        }
        for repair in &operations {
            let applied = self.apply_repair(repair);
            problems.extend(self.await_repair(repair, applied));
        }
        problems
    }

    fn apply_repair(&self, repair: &Fault) -> Result<(), FaultError> {
        (self.log)(&format!("undoing the drill's fault: {repair}"));
        // The cause of a failed fault, such as a broken connection of ssh, may last for a moment.
        let retries = if repair.node_up().is_some() { REPAIR_RETRIES } else { 0 };
        let delays = ConstantBuilder::new().with_delay(REPAIR_RETRY_DELAY).with_max_times(retries);
        (|| self.apply(repair)).retry(delays).sleep(std::thread::sleep).call()
    }

    /// Returns the problem, if there is one.
    fn await_repair(&mut self, repair: &Fault, applied: Result<(), FaultError>) -> Option<String> {
        match applied.and_then(|()| self.observe(repair, &Interrupts::default())) {
            Ok(evidence) => {
                (self.log)(&format!("  {evidence}"));
                None
            }
            Err(error @ FaultError::WrongFault { .. }) => Some(error.to_string()),
            Err(error) => Some(format!("cannot {repair}, so do that yourself: {error}")),
        }
    }

    /// Checks that no failure outside the drill adds to a fault.
    fn check_others(&self, faults: &[Fault]) -> Result<(), FaultError> {
        if !faults.iter().any(|fault| fault.node_down().is_some()) {
            return Ok(());
        }
        let own: BTreeSet<&str> = self.repairs.iter().filter_map(Fault::node_up).collect();
        if own.is_empty() {
            return safety::await_sync(&self.here, self.deployment.timeout, &self.interrupts);
        }
        match self.here.view()?.nodes.iter().find(|node| !node.alive && !own.contains(node.name.as_str())) {
            Some(node) => Err(FaultError::Refused(format!("{} has failed during the drill", node.name))),
            None => Ok(()),
        }
    }

    /// The command of a fault. It needs no answer of the cluster, so that a repair runs in any case.
    fn run(&self, action: Action, name: &str) -> Result<(), FaultError> {
        let node = self.here.member(name).ok_or_else(|| FaultError::NotRunning(name.to_owned()))?;
        self.deployment.commands.run(action, node, &self.interrupts)
    }

    fn node(&self, name: &str) -> Result<NodeRow, FaultError> {
        let node = self.here.view()?.nodes.into_iter().find(|node| node.name == name);
        node.ok_or_else(|| FaultError::Refused(format!("{name} has left the cluster")))
    }

    fn queue_name(&self) -> String {
        self.topology.as_ref().map(|topology| topology.queue_of(0).to_string()).unwrap_or_default()
    }

    fn leader(&self) -> Result<Option<String>, FaultError> {
        Ok(self.here.queue(&self.queue_name())?.and_then(|row| row.leader))
    }

    fn standby_role(&self, site: &super::Site) -> Result<Role, FaultError> {
        Ok(site.ask(|client| client.get::<StandbyView>("/api/standby", &[]))?.role)
    }

    /// Notes a fault's repair before the fault begins, because a command that fails may have had its effect.
    fn note_repair(&mut self, fault: &Fault) -> Result<(), FaultError> {
        let repair = match fault {
            Fault::Switchover(_) if self.repairs.iter().any(|repair| matches!(repair, Fault::Switchover(_))) => None,
            Fault::Switchover(to) => self.leader()?.filter(|primary| primary != to).map(Fault::Switchover),
            _ => fault.repair(),
        };
        self.repairs.retain(|known| Some(known) != repair.as_ref());
        self.repairs.extend(repair);
        Ok(())
    }

    fn apply(&self, fault: &Fault) -> Result<(), FaultError> {
        let here = &self.here;
        let vhost = self.here.vhost().to_owned();
        let drain = |node: &str| format!("/api/nodes/{}/drain", encode(node));
        match fault {
            Fault::Kill(node) => self.run(Action::Kill, node),
            Fault::Stop(node) => self.run(Action::Stop, node),
            Fault::Start(node) => self.run(Action::Start, node),
            Fault::Freeze(node) => self.run(Action::Freeze, node),
            Fault::Thaw(node) => self.run(Action::Thaw, node),
            Fault::Isolate(node) => self.run(Action::Isolate, node),
            Fault::Reconnect(node) => self.run(Action::Reconnect, node),
            Fault::Drain(node) => here.ask(|client| client.put::<DrainView>(&drain(node), &())).map(drop),
            Fault::Undrain(node) => here.ask(|client| client.delete::<DrainView>(&drain(node), &[])).map(drop),
            Fault::HandOver(node) => {
                let path = format!("/api/queues/{}/{}/actions", encode(&vhost), encode(&self.queue_name()));
                here.ask(|client| {
                    client.post(&path, &QueueAction { action: "hand_over".to_owned(), node: Some(node.clone()) })
                })
            }
            Fault::Switchover(node) => {
                let order =
                    MovePrimary { vhost, policy: self.scope.policy.clone().unwrap_or_default(), node: node.clone() };
                here.ask(|client| client.put("/api/policies/primary", &order))
            }
            Fault::TakeOver => {
                self.other()?.order("/api/standby/take-over", &json!({"force": false}), TAKEOVER_TIMEOUT)
            }
            // A takeover that failed has left the site active.
            Fault::GiveBack if self.standby_role(here)? == Role::Active => Ok(()),
            Fault::GiveBack => self.give_back(),
            Fault::Watch(_) => Ok(()),
            other => Err(FaultError::Refused(format!("cannot {other} in a deployed cluster"))),
        }
    }

    /// Waits until this site has replicated the queues again, because a failback is refused before that. After the
    /// timeout, that refusal is the best explanation.
    fn give_back(&self) -> Result<(), FaultError> {
        let other = self.other()?;
        let deadline = Instant::now() + self.deployment.timeout.max(EFFECT_TIMEOUT);
        while !safety::has_caught_up(other, &self.here) && Instant::now() < deadline {
            std::thread::sleep(WATCH_INTERVAL);
        }
        other.order("/api/standby/give-back", &json!(null), TAKEOVER_TIMEOUT)
    }

    fn observe(&mut self, fault: &Fault, interrupts: &Interrupts) -> Result<Evidence, FaultError> {
        if let Fault::Watch(time) = fault {
            return Ok(Evidence { fault: fault.to_string(), observed: self.watch(*time)? });
        }
        let began = Instant::now();
        let timeout = self.deployment.timeout.max(EFFECT_TIMEOUT);
        // Starting a node that is still shutting down would have no effect, so that wait outlasts an interrupt.
        let interrupts = if matches!(fault, Fault::Stop(_)) { &Interrupts::default() } else { interrupts };
        let mut evidence = Evidence::collect(fault, timeout, interrupts, || self.look(fault))?;
        self.repairs.retain(|repair| repair != fault);
        if let Some(node) = fault.node_down() {
            // The end of a process hides an earlier freeze or partition of its node, and a freeze hides a partition.
            let hides_earlier = match self.unproven.get(node) {
                None | Some((Fault::Isolate(_), _)) => true,
                Some(_) => matches!(fault, Fault::Kill(_) | Fault::Stop(_)),
            };
            if hides_earlier {
                self.unproven.insert(node.to_owned(), (fault.clone(), Instant::now()));
            }
        }
        if let Some(node) = fault.node_up()
            && let Some((cause, down_since)) = self.unproven.remove(node)
            && let Some(before) = self.processes.get(node)
        {
            let proof = self.await_process(node, timeout)?.prove(&cause, before, began - down_since)?;
            evidence.observed = format!("{}; {proof}", evidence.observed);
        }
        Ok(evidence)
    }

    fn await_process(&self, node: &str, timeout: Duration) -> Result<Process, FaultError> {
        let deadline = Instant::now() + timeout;
        loop {
            match Process::read(&self.here, node) {
                Ok(process) if process.answers() => return Ok(process),
                read if Instant::now() > deadline => return read.and(Err(FaultError::NotRunning(node.to_owned()))),
                _ => std::thread::sleep(WATCH_INTERVAL),
            }
        }
    }

    fn look(&self, fault: &Fault) -> Result<Observation, FaultError> {
        let has_restarted =
            |node: &NodeRow| self.processes.get(&node.name).is_some_and(|before| node.boot > before.boot());
        let state = |node: &NodeRow| format!("the cluster reports it {}", if node.alive { "up" } else { "down" });
        Ok(match fault {
            // A supervisor may restart the node before the others miss it.
            Fault::Kill(name) | Fault::Stop(name) | Fault::Freeze(name) | Fault::Isolate(name) => {
                match self.node(name)? {
                    node if has_restarted(&node) => Observation::Effect("it has restarted".to_owned()),
                    node if !node.alive && matches!(fault, Fault::Freeze(_)) && self.here.hears_from(name) => {
                        let observed = "the node is cut off, but its process still answers";
                        return Err(FaultError::WrongFault { fault: fault.to_string(), observed });
                    }
                    node => Observation::of(!node.alive, state(&node)),
                }
            }
            // After a failed command, the others may not have missed the node yet.
            Fault::Start(name) | Fault::Thaw(name) | Fault::Reconnect(name) => match self.node(name)? {
                node if node.alive && !Process::read(&self.here, name)?.answers() => {
                    Observation::Pending("it does not answer".to_owned())
                }
                node => Observation::of(node.alive, state(&node)),
            },
            Fault::Drain(name) | Fault::Undrain(name) => {
                let view = self.here.ask(|client| client.get(&format!("/api/nodes/{}/drain", encode(name)), &[]))?;
                Observation::of_drain(&view, matches!(fault, Fault::Drain(_)))
            }
            Fault::HandOver(name) | Fault::Switchover(name) => {
                let leader = self.leader()?;
                Observation::of(
                    leader.as_ref() == Some(name),
                    format!("{} leads the queue", leader.as_deref().unwrap_or("no node")),
                )
            }
            Fault::TakeOver | Fault::GiveBack => {
                let roles = [self.standby_role(&self.here)?, self.standby_role(self.other()?)?];
                let wanted = if *fault == Fault::TakeOver {
                    [Role::Standby, Role::Active]
                } else {
                    [Role::Active, Role::Standby]
                };
                let [here, other] = roles.map(|role| json!(role).as_str().unwrap_or_default().to_owned());
                Observation::of(roles == wanted, format!("this site is {here}, and the other one is {other}"))
            }
            other => Observation::Missing(format!("cannot observe '{other}'")),
        })
    }

    /// Logs each node that fails or returns, and describes them all at the end.
    fn watch(&self, time: Duration) -> Result<String, FaultError> {
        let start = Instant::now();
        let mut down = BTreeSet::new();
        let mut events = Vec::new();
        while start.elapsed() < time {
            if self.interrupts.count() > 0 {
                return Err(FaultError::Interrupted);
            }
            let now: BTreeSet<String> = match self.here.view() {
                Ok(view) => view.nodes.into_iter().filter(|node| !node.alive).map(|node| node.name).collect(),
                Err(_) => BTreeSet::from(["the API".to_owned()]),
            };
            for name in now.symmetric_difference(&down) {
                let event = format!(
                    "{name} is {} after {:.1} s",
                    if now.contains(name) { "down" } else { "up" },
                    start.elapsed().as_secs_f64()
                );
                (self.log)(&format!("  {event}"));
                events.push(event);
            }
            down = now;
            std::thread::sleep(WATCH_INTERVAL);
        }
        Ok(if events.is_empty() { "no node was down".to_owned() } else { events.join(", ") })
    }
}
