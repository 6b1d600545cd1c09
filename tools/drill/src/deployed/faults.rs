//! Injects faults into a deployed cluster, observes their effects through its API, and repairs them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;
use warren_http_client::encode;
use warren_http_client::model::{DrainView, MovePrimary, NodeRow, QueueAction, Role, StandbyView};
use warren_local_cluster::Interrupts;

use super::commands::Action;
use super::{Deployed, safety};
use crate::evidence::Observation;
use crate::{Evidence, Fault, FaultError};

/// The least time that the effect of a fault or a repair may take.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a takeover of the standby site may take.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);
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
        let checked = self.check_others(&faults);
        let mut begin = |fault| self.note_repair(fault).and_then(|()| self.apply(fault));
        if let Err(error) = checked.and_then(|()| faults.iter().try_for_each(&mut begin)) {
            return vec![Err(error)];
        }
        faults.iter().map(|fault| self.observe(fault, &interrupts)).collect()
    }

    /// Undoes the faults that are left, the last one first. Returns whether that has succeeded.
    pub(super) fn repair(&mut self) -> bool {
        let mut is_repaired = true;
        while let Some(repair) = self.repairs.pop() {
            (self.log)(&format!("undoing the drill's fault: {repair}"));
            match self.apply(&repair).and_then(|()| self.observe(&repair, &Interrupts::default())) {
                Ok(evidence) => (self.log)(&format!("  {evidence}")),
                Err(error) => {
                    (self.log)(&format!("cannot {repair}, so do that yourself: {error}"));
                    is_repaired = false;
                }
            }
        }
        is_repaired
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
        self.deployment.commands.run(action, node)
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
        if let Fault::Kill(node) | Fault::Stop(node) = fault {
            self.boots.insert(node.clone(), self.node(node)?.boot);
        }
        self.repairs.retain(|known| Some(known) != repair.as_ref());
        self.repairs.extend(repair);
        Ok(())
    }

    fn apply(&self, fault: &Fault) -> Result<(), FaultError> {
        let (here, vhost) = (&self.here, self.here.vhost().to_owned());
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
        let (other, deadline) = (self.other()?, Instant::now() + self.deployment.timeout.max(EFFECT_TIMEOUT));
        while !safety::has_caught_up(other, &self.here) && Instant::now() < deadline {
            std::thread::sleep(WATCH_INTERVAL);
        }
        other.order("/api/standby/give-back", &json!(null), TAKEOVER_TIMEOUT)
    }

    fn observe(&mut self, fault: &Fault, interrupts: &Interrupts) -> Result<Evidence, FaultError> {
        if let Fault::Watch(time) = fault {
            return Ok(Evidence { fault: fault.to_string(), observed: self.watch(*time)? });
        }
        let timeout = self.deployment.timeout.max(EFFECT_TIMEOUT);
        let evidence = Evidence::collect(fault, timeout, interrupts, || self.look(fault))?;
        self.repairs.retain(|repair| repair != fault);
        Ok(evidence)
    }

    fn look(&self, fault: &Fault) -> Result<Observation, FaultError> {
        let has_restarted = |node: &NodeRow| self.boots.get(&node.name).is_none_or(|boot| node.boot > *boot);
        let state = |node: &NodeRow| format!("the cluster reports it {}", if node.alive { "up" } else { "down" });
        Ok(match fault {
            // A supervisor may restart the node before the others miss it.
            Fault::Kill(name) | Fault::Stop(name) => match self.node(name)? {
                node if has_restarted(&node) => Observation::Effect("it has restarted".to_owned()),
                node => Observation::of(!node.alive, state(&node)),
            },
            Fault::Freeze(name) | Fault::Isolate(name) => {
                self.node(name).map(|node| Observation::of(!node.alive, state(&node)))?
            }
            Fault::Start(name) | Fault::Thaw(name) | Fault::Reconnect(name) => {
                self.node(name).map(|node| Observation::of(node.alive, state(&node)))?
            }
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
        let (start, mut down, mut events) = (Instant::now(), BTreeSet::new(), Vec::new());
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
