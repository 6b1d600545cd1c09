//! Injects faults. Each injection returns the [`Check`] that observes its effect.

use rustix::process::Signal;

use super::{Local, PROCESS_TIMEOUT, clock, damage, disk, slow_sync};
use crate::evidence::Observation;
use crate::{Evidence, Fault, FaultError};

/// Observes the effect of one injection. It is called until the result is not [`Observation::Pending`].
pub(super) type Check = Box<dyn FnMut(&mut Local) -> Result<Observation, FaultError>>;

/// Creates a [`Check`].
pub(super) fn check(observe: impl FnMut(&mut Local) -> Result<Observation, FaultError> + 'static) -> Check {
    Box::new(observe)
}

impl Local {
    /// Injects all faults before it observes any, so that they happen at the same time.
    pub(super) fn inject_all(&mut self, faults: &[Fault]) -> Vec<Result<Evidence, FaultError>> {
        let checks: Vec<_> = faults.iter().map(|fault| self.apply(fault)).collect();
        faults.iter().zip(checks).map(|(fault, check)| self.observe(fault, check?)).collect()
    }

    fn observe(&mut self, fault: &Fault, mut check: Check) -> Result<Evidence, FaultError> {
        let timeout = self.setup.timeout.max(PROCESS_TIMEOUT);
        let interrupts = self.setup.interrupts.clone();
        let evidence = Evidence::collect(fault, timeout, &interrupts, || check(self));
        if let (Err(FaultError::NoEffect { .. }), Fault::Stop(node)) = (&evidence, fault) {
            // Otherwise the node could not be started again. The failed stop is the error to report.
            let _ = self.end(node, Signal::KILL);
        }
        evidence
    }

    pub(super) fn apply(&mut self, fault: &Fault) -> Result<Check, FaultError> {
        match fault {
            Fault::Kill(node) => self.end(node, Signal::KILL),
            Fault::Stop(node) => self.end(node, Signal::TERM),
            Fault::Start(node) => self.start(node),
            Fault::Freeze(node) => self.set_frozen(node, true),
            Fault::Thaw(node) => self.set_frozen(node, false),
            Fault::Wipe(node) => damage::wipe(&self.stopped(node)?.config.node.data).map(damage::check),
            Fault::Tear(node) => {
                self.has_damaged = true;
                damage::tear(&self.stopped(node)?.config.node.data).map(damage::check)
            }
            Fault::Damage(node, kind, seed) => {
                self.has_damaged = true;
                let node = self.stopped(node)?;
                kind.inflict(&node.config.node.data, &node.directory.join("saved-db"), *seed).map(damage::check)
            }
            Fault::FailDisk(node) => disk::fail(&self.node(node)?.config.node.data),
            Fault::CyclePower(node) => disk::cycle_power(&self.stopped(node)?.config.node.data),
            Fault::Fill(node) => disk::fill(&self.node(node)?.config.node.data),
            Fault::Free(node) => disk::free(&self.node(node)?.config.node.data),
            Fault::SlowDisk(node, delay) => slow_sync::set(&self.node(node)?.directory, *delay),
            Fault::Block(node, traffic) => {
                let node = self.index_of(node)?;
                self.network()?.block(node, *traffic)
            }
            Fault::Cut(from, to) => {
                let from = self.index_of(from)?;
                let to = self.index_of(to)?;
                self.network()?.cut(from, to)
            }
            Fault::Heal => self.network()?.heal(),
            Fault::Slow(node, delay, loss) => {
                let node = self.index_of(node)?;
                self.network()?.impair(node, Some(*delay), *loss)
            }
            Fault::Lose(node, percent) => {
                let node = self.index_of(node)?;
                self.network()?.impair(node, None, *percent)
            }
            Fault::Drain(node) => self.set_drained(node, true),
            Fault::Undrain(node) => self.set_drained(node, false),
            Fault::Rebalance => self.rebalance_leaders(),
            Fault::RebalanceReplicas => self.rebalance_replicas(),
            Fault::Grow(nodes) => self.grow(*nodes),
            Fault::Shrink(nodes) => self.shrink(*nodes),
            Fault::Jump(node, seconds) => clock::jump(self.node(node)?, *seconds),
            Fault::Isolate(_)
            | Fault::Reconnect(_)
            | Fault::HandOver(_)
            | Fault::Switchover(_)
            | Fault::TakeOver
            | Fault::GiveBack
            | Fault::Watch(_) => Err(FaultError::Refused(format!("only a drill with --node can {fault}"))),
        }
    }
}
