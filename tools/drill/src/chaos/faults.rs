//! The steps that inject faults. Each returns whether it applied.

use std::time::Duration;

use warren_local_cluster::process::{self, End};

use super::run::Run;
use super::schedule::{Action, Step};
use super::site::Site;
use crate::{Cluster, Damage, DrillError, Fault, FaultError};

/// A stop waits up to `node.stop-wait` for other replicas, which may be down.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The offsets of a wall clock in seconds. Larger ones would postpone scheduled messages beyond the end of a run.
const JUMPS: [i64; 4] = [-20, -2, 2, 20];

impl Site {
    /// Stops nodes cleanly and at the same time. A frozen node cannot stop, and is killed.
    pub(super) fn stop(&mut self, first: usize, count: usize) -> Result<(), DrillError> {
        let names = self.names()[first..first + count].to_vec();
        for name in &names {
            if self.is_open(&Fault::Thaw(name.clone())) {
                self.kill(name)?;
            }
            self.plan_repair(Fault::Start(name.clone()));
        }
        let ended = process::stop(&self.nodes()[first..first + count], STOP_TIMEOUT, &|| false);
        match ended.map_err(FaultError::from)?.into_iter().find(|(_, end)| *end == End::Killed) {
            Some((node, _)) => Err(FaultError::StopTimeout(node, STOP_TIMEOUT.as_secs()).into()),
            None => Ok(()),
        }
    }

    fn cut_power(&mut self, nodes: &[String]) -> Result<(), FaultError> {
        nodes.iter().try_for_each(|node| self.kill(node))?;
        nodes.iter().try_for_each(|node| self.local.inject(&Fault::CyclePower(node.clone())))
    }

    pub(super) fn fault(&mut self, step: &Step) -> Result<bool, DrillError> {
        let (all, setup) = (self.names(), self.local.setup());
        let (has_network, has_disks, has_clocks) = (setup.namespaces > 0, setup.disk.is_some(), setup.clocks);
        let index = step.node % all.len();
        let (node, is_running) = (all[index].clone(), process::running(self.node(index)).is_some());
        let others: Vec<&String> = all.iter().filter(|other| **other != node).collect();
        let is_disk_intact =
            !self.is_open(&Fault::CyclePower(node.clone())) && !self.is_open(&Fault::Free(node.clone()));
        match step.action {
            Action::Stop if is_running => self.stop(index, 1)?,
            Action::StopAll => self.stop(0, all.len())?,
            Action::Kill if is_running => self.kill(&node)?,
            Action::KillAll => all.iter().try_for_each(|node| self.kill(node))?,
            Action::PowerLoss if has_disks => self.cut_power(&[node])?,
            Action::PowerLossAll if has_disks => self.cut_power(&all)?,
            Action::Freeze if is_running && !self.is_open(&Fault::Start(node.clone())) => {
                self.inject(&Fault::Freeze(node.clone()), Fault::Thaw(node))?;
            }
            Action::Isolate if has_network => {
                for other in others {
                    self.inject(&Fault::Cut(node.clone(), other.clone()), Fault::Heal)?;
                    self.inject(&Fault::Cut(other.clone(), node.clone()), Fault::Heal)?;
                }
            }
            Action::Cut if has_network => {
                let other = others[step.choice as usize % others.len()].clone();
                self.inject(&Fault::Cut(node, other), Fault::Heal)?;
            }
            Action::JumpClock if has_clocks => {
                let seconds = JUMPS[step.choice as usize % JUMPS.len()];
                self.inject(&Fault::Jump(node.clone(), seconds), Fault::Jump(node, 0))?;
            }
            Action::FillDisk if has_disks && is_disk_intact => {
                self.expect_disk_errors(&node);
                self.inject(&Fault::Fill(node.clone()), Fault::Free(node))?;
            }
            Action::FailDisk if has_disks && is_disk_intact => {
                self.expect_disk_errors(&node);
                self.inject(&Fault::FailDisk(node.clone()), Fault::CyclePower(node))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Run<'_> {
    /// Damages one node's files, or wipes them without `damage`. The fault model allows one faulty copy, so all
    /// earlier damage is repaired first.
    pub(super) fn damage(&mut self, step: &Step, damage: Option<Damage>) -> Result<bool, DrillError> {
        self.settle()?;
        let site = &mut self.sites[step.site];
        let (node, seed) = (site.node(step.node).name.clone(), u64::from(step.choice));
        if damage == Some(Damage::RollBack) {
            site.kill(&node)?;
            site.local.inject(&Fault::Damage(node.clone(), Damage::SaveDatabase, seed))?;
            self.settle()?;
        }
        let site = &mut self.sites[step.site];
        // If all nodes crash, no running leader knows what the damaged node had.
        let crashed = if step.choice.is_multiple_of(2) { site.names() } else { vec![node.clone()] };
        crashed.iter().try_for_each(|node| site.kill(node))?;
        site.local.inject(&damage.map_or(Fault::Wipe(node.clone()), |it| Fault::Damage(node.clone(), it, seed)))?;
        site.expect_disk_errors(&node);
        (site.damaged, site.was_damaged) = (Some(node), true);
        site.heal()?;
        Ok(true)
    }
}
