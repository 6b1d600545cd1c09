//! The steps that test the automatic remedies with a sequence of faults. Each begins and ends with a healthy cluster.

use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::json;

use super::partial::{ANY_SPEED, Kind};
use super::run::Run;
use super::schedule::Step;
use super::site::Setting;
use super::topology::{MIN_ONE, Topology};
use super::workload::PROBE;
use crate::cluster::find_queue;
use crate::{DrillError, Evidence};

/// The option that lets leaders return within a step.
pub(super) const RETURN_DELAY: Setting = Setting { key: "balancing.delay", value: "2s" };
/// The mean pauses of starved nodes.
const PAUSES: [Duration; 2] = [Duration::from_millis(800), Duration::from_millis(1600)];
/// The number of nodes that a moving failure hits in turn. It is a majority of five.
const MOVES: usize = 3;
/// The cycles of a flapping failure. Their times are on both sides of those to detect it and to recover.
const FLAPS: [Flap; 4] = [
    Flap { faulty: Duration::from_secs(1), healthy: Duration::from_millis(500) },
    Flap { faulty: Duration::from_secs(4), healthy: Duration::from_secs(1) },
    Flap { faulty: Duration::from_millis(500), healthy: Duration::from_millis(500) },
    Flap { faulty: Duration::from_secs(3), healthy: Duration::from_secs(6) },
];

/// A time with a failure, followed by one without it.
struct Flap {
    faulty: Duration,
    healthy: Duration,
}

impl Run<'_> {
    /// Runs a scenario beside queues whose policy allows a single copy, so that only the remedies' own limits protect them.
    pub(super) fn scenario(
        &mut self,
        step: &Step,
        faults: fn(&mut Self, &Step) -> Result<(), DrillError>,
    ) -> Result<(), DrillError> {
        self.settle()?;
        let chaos = self.chaos;
        let client = self.sites[0].client(0);
        let path = |number| format!("/api/queues/%2F/{MIN_ONE}-{number}");
        let paths: Vec<String> = (0..self.sites[0].nodes().len()).map(path).collect();
        for path in &paths {
            let declare = || client.put::<IgnoredAny>(path, &json!({"durable": true})).map_err(|it| it.to_string());
            chaos.await_value("a queue to be declared", declare)?;
        }
        chaos.await_value("the probe queue", || self.sites[0].probe_roles())?;
        if self.schedule.topology == Topology::PrimaryBackup {
            // The policy's `fail-back` decides whether a primary returns.
            faults(self, step)?;
            self.settle()?;
        } else {
            self.keeping_balance(|run| faults(run, step))?;
        }
        // Later steps may damage a disk, which such a queue need not survive.
        for path in &paths {
            chaos.await_value("a queue to be deleted", || match client.delete::<IgnoredAny>(path, &[]) {
                Err(error) if error.status() != Some(404) => Err(error.to_string()),
                _ => Ok(()),
            })?;
        }
        Ok(())
    }

    /// Starves all nodes until clients of each have done their work, and `warren status` has named the cause.
    pub(super) fn starve(&mut self, step: &Step) -> Result<(), DrillError> {
        let pause = PAUSES[step.choice as usize % PAUSES.len()];
        self.keeping_copies(|run| {
            let site = &run.sites[0];
            let (observed, evidence) = site.local.starve_during(pause, step.choice.into(), || {
                let service = run.await_service(&site.data_nodes(), true, ANY_SPEED)?;
                let diagnosis = || site.diagnosis(&service.node, &service.node, &["for a CPU"]);
                let cause = run.chaos.await_value("status to name the cause", diagnosis)?;
                Ok::<_, DrillError>(format!("clients of all nodes work, and status reports \"{cause}\""))
            })?;
            run.sites[0].record(evidence);
            run.sites[0].record(Evidence { fault: step.action.to_string(), observed: observed? });
            Ok(())
        })
    }

    /// Moves a partial failure to the next node as soon as the cluster has coped with it, so the last one is still recovering.
    pub(super) fn move_failure(&mut self, step: &Step) -> Result<(), DrillError> {
        let kind = Kind::of(step);
        self.keeping_copies_if_slow(kind, |run| {
            for index in (step.node..).take(MOVES) {
                if run.schedule.topology.has_witness() {
                    // Until the last node is in sync again, the other one of the pair has the only complete copy.
                    run.settle()?;
                } else {
                    run.heal()?;
                }
                let node = run.sites[0].node(index).name.clone();
                run.endure(kind, &node)?;
            }
            Ok(())
        })
    }

    /// Injects and repairs a partial failure repeatedly. The cluster must still cope when it finally stays.
    pub(super) fn flap(&mut self, step: &Step) -> Result<(), DrillError> {
        let kind = Kind::of(step);
        let node = self.sites[0].node(step.node).name.clone();
        self.keeping_copies_if_slow(kind, |run| {
            for Flap { faulty, healthy } in FLAPS {
                run.sites[0].impair(kind, &node)?;
                run.chaos.pause(faulty)?;
                run.heal()?;
                run.chaos.pause(healthy)?;
            }
            run.endure(kind, &node)
        })
    }

    /// Slows a mirror until it is bypassed, and kills one of the other replicas. The remaining nodes must serve.
    pub(super) fn crash_during_bypass(&mut self, step: &Step) -> Result<(), DrillError> {
        let chaos = self.chaos;
        let slow = chaos.await_value("the probe queue", || self.sites[0].probe_roles())?.mirror;
        self.keeping_copies(|run| run.endure(Kind::of(step), &slow))?;
        // A pair has no copy to spare, so its slow node must be able to take over instead.
        let is_pair = self.schedule.topology.has_witness();
        let victim = chaos.await_value("the bypass", || {
            let row = find_queue(&self.sites[0].local, PROBE).ok_or("no node lists the queue")?;
            let others: Vec<&String> = row.in_sync.iter().filter(|node| **node != slow).collect();
            if others.is_empty() || row.in_sync.contains(&slow) != is_pair {
                return Err(format!("{:?} are in sync", row.in_sync));
            }
            Ok(others[step.node % others.len()].clone())
        })?;
        self.sites[0].kill(std::slice::from_ref(&victim))?;
        let mut survivors = self.sites[0].data_nodes();
        survivors.retain(|(name, _)| *name != victim);
        let service = self.await_service(&survivors, true, ANY_SPEED)?;
        let observed = format!("clients work without {victim}; confirms take {} ms", service.median.as_millis());
        self.sites[0].record(Evidence { fault: step.action.to_string(), observed });
        Ok(())
    }
}
