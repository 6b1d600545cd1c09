//! The steps that inject faults. Each returns whether it applied.

use std::time::Duration;

use super::run::{NO_ARCHIVES, Run};
use super::schedule::{Action, Step};
use super::site::Site;
use crate::local::reports_clock;
use crate::{Damage, DrillError, Evidence, Fault, FaultError};

/// The offsets of a wall clock in seconds that any number of nodes may have. A majority with a larger one would postpone
/// scheduled messages beyond the end of a run, or expire messages.
const JUMPS: [i64; 4] = [-MAX_JUMP, -2, 2, MAX_JUMP];
/// The largest error of the cluster's time in seconds.
pub(super) const MAX_JUMP: i64 = 20;
/// The offsets that one node of a site may have, as long as all nodes compare their clocks.
const LARGE_JUMPS: [i64; 3] = [-2 * 86_400, 86_400, 30 * 86_400];
/// How long a rolled-back node runs before the others start, if it starts first.
const HEAD_START: Duration = Duration::from_secs(3);
/// Why the clock of a node that awaits its upgrade does not jump.
const FIXED_CLOCK: &str = "libfaketime cannot move the queue clock of releases up to 0.4.0";

impl Site {
    fn cut_power(&mut self, nodes: &[String]) -> Result<bool, FaultError> {
        self.kill(nodes)?;
        self.inject(&nodes.iter().cloned().map(Fault::CyclePower).collect::<Vec<_>>())
    }

    /// `is_upgraded` is true if all nodes run the build under test.
    pub(super) fn fault(&mut self, step: &Step, is_upgraded: bool) -> Result<bool, FaultError> {
        let all = self.names();
        let node = self.node(step.node).name.clone();
        let others: Vec<&String> = all.iter().filter(|other| **other != node).collect();
        let is_awake = !self.is_open(&Fault::Start(node.clone())) && !self.is_open(&Fault::Thaw(node.clone()));
        let is_disk_intact =
            !self.is_open(&Fault::CyclePower(node.clone())) && !self.is_open(&Fault::Free(node.clone()));
        // Other nodes may restart or begin to leave at any time, and then do not report their clocks.
        let is_stable = is_awake && !self.faulty_disks.contains(&node) && !self.is_leaving(&node);
        match step.action {
            Action::Stop => self.stop(&[node]),
            Action::StopAll => self.stop(&all),
            Action::Kill => self.kill(&[node]),
            Action::KillAll => self.kill(&all),
            Action::PowerLoss => self.cut_power(&[node]),
            Action::PowerLossAll => self.cut_power(&all),
            Action::Freeze if is_awake => self.inject_until(&[Fault::Freeze(node.clone())], Fault::Thaw(node)),
            Action::Isolate => {
                let both_ways =
                    |other: &String| [Fault::Cut(node.clone(), other.clone()), Fault::Cut(other.clone(), node.clone())];
                self.inject_until(&others.into_iter().flat_map(both_ways).collect::<Vec<_>>(), Fault::Heal)
            }
            Action::Cut => {
                let other = others[step.choice as usize % others.len()].clone();
                self.inject_until(&[Fault::Cut(node, other)], Fault::Heal)
            }
            Action::JumpClock if is_stable && reports_clock(self.node(step.node)) => {
                let is_only = others.iter().all(|other| !self.is_open(&Fault::Jump((*other).clone(), 0)));
                let large = if is_only && is_upgraded { &LARGE_JUMPS[..] } else { &[] };
                let jumps = [&JUMPS[..], large].concat();
                let seconds = jumps[step.choice as usize % jumps.len()];
                self.inject_until(&[Fault::Jump(node.clone(), seconds)], Fault::Jump(node, 0))
            }
            Action::FillDisk if is_disk_intact => {
                self.expect_disk_errors(&node);
                self.inject_until(&[Fault::Fill(node.clone())], Fault::Free(node))
            }
            Action::FailDisk if is_disk_intact => {
                self.expect_disk_errors(&node);
                self.inject_until(&[Fault::FailDisk(node.clone())], Fault::CyclePower(node))
            }
            _ => Ok(false),
        }
    }
}

impl Run<'_> {
    /// Why a step cannot run on this machine or with its node's release.
    pub(super) fn obstacle(&self, step: &Step) -> Option<String> {
        if Action::BUCKET_FAULTS.contains(&step.action) && self.archive.is_none() {
            return Some(NO_ARCHIVES.to_owned());
        }
        if let Some((_, reason)) = self.missing.iter().find(|(facility, _)| Some(*facility) == step.facility()) {
            return Some(reason.clone());
        }
        let site = &self.sites[step.site];
        let is_earlier = site.local.program(&site.node(step.node).name) != self.chaos.program;
        if step.action == Action::JumpClock && is_earlier {
            return Some(FIXED_CLOCK.to_owned());
        }
        None
    }

    pub(super) fn cut_sites(&mut self) -> Result<bool, DrillError> {
        self.relay.set_cut(true);
        let observe = || Ok(self.relay.observe_cut());
        let evidence = Evidence::collect(&Action::CutSites, self.chaos.timeout, &self.chaos.interrupts, observe)?;
        self.sites[0].record(evidence);
        Ok(true)
    }

    /// Damages one node's files, or wipes them without `damage`. The fault model allows one faulty copy, so all
    /// earlier damage is repaired first.
    pub(super) fn damage(&mut self, step: &Step, damage: Option<Damage>) -> Result<bool, DrillError> {
        self.settle()?;
        let site = &mut self.sites[step.site];
        let node = site.node(step.node).name.clone();
        let seed = u64::from(step.choice);
        if damage == Some(Damage::RollBack) {
            site.kill(std::slice::from_ref(&node))?;
            site.inject(&[Fault::Damage(node.clone(), Damage::SaveDatabase, seed)])?;
            self.settle()?;
        }
        let site = &mut self.sites[step.site];
        // If all nodes crash, no running leader knows what the damaged node had.
        let crashed = if step.choice.is_multiple_of(2) { site.names() } else { vec![node.clone()] };
        site.kill(&crashed)?;
        let fault = match damage {
            Some(damage) => Fault::Damage(node.clone(), damage, seed),
            None => Fault::Wipe(node.clone()),
        };
        let has_applied = match site.inject(&[fault]) {
            Err(error @ FaultError::NothingToDamage(..)) => {
                (site.say)(&format!("          {error}"));
                false
            }
            result => result?,
        };
        if has_applied {
            site.expect_disk_errors(&node);
            site.damaged = Some(node.clone());
            site.was_damaged = true;
        }
        if has_applied && damage == Some(Damage::RollBack) && crashed.len() > 1 && step.choice.is_multiple_of(4) {
            // It finds no node that knows of the rollback.
            site.start_first(&node)?;
            self.chaos.pause(HEAD_START)?;
        }
        site.heal()?;
        Ok(has_applied)
    }
}
