//! The disasters, and the operator's responses to them.

use std::process::Command;
use std::slice;
use std::time::Duration;

use serde::de::IgnoredAny;
use warren_types::WallTime;

use super::Disasters;
use super::history::TOLERANCE;
use super::queues::Queue;
use crate::chaos::archive::SETTLE_MARGIN;
use crate::chaos::ledger::now;
use crate::chaos::schedule::{Action, Step};
use crate::{Damage, DrillError, Evidence, Fault, FaultError};

/// The offsets of all clocks in seconds.
const CLOCK_ERRORS: [i64; 6] = [30 * 86_400, 3600, 40, 10, -20, -3600];
/// The time for the nodes to follow their clocks, or to upload a change.
pub(super) const REACTION_TIME: Duration = Duration::from_secs(3);
/// The queues that survive the loss of any one node.
const REDUNDANT: [Queue; 3] = [Queue::Mirrored, Queue::Pair, Queue::Stream];

/// The reading at `time` of a clock that is this many seconds ahead, or behind if they are negative.
fn shifted(time: WallTime, seconds: i64) -> WallTime {
    let error = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { time.minus(error) } else { time.plus(error) }
}

impl Disasters<'_, '_> {
    /// Injects a step's faults. [`Self::repair`] ends those that remain.
    pub(super) fn inflict(&mut self, step: &Step) -> Result<(), DrillError> {
        let all = self.site().names();
        let node = self.site().node(step.node).name.clone();
        let last = Queue::Solo.replicas(&all);
        match step.action {
            Action::LoseOnlyReplica => {
                self.crash(last)?;
                self.on_each(last, Fault::Wipe)
            }
            Action::ElectStaleReplica => self.elect_stale(&Queue::Pair.replicas(&all)[0], last),
            Action::StallQueue => {
                self.site().kill(last)?;
                self.await_leaders(&REDUNDANT)?;
                self.change(&REDUNDANT)?;
                self.restore_present(REDUNDANT[step.choice as usize % REDUNDANT.len()])
            }
            Action::RollBackNode => self.roll_back(&[node]),
            Action::RollBackAll => self.roll_back(&all),
            Action::Recover => self.recover(step.node),
            Action::JumpAllClocks => self.jump_clocks(CLOCK_ERRORS[step.choice as usize % CLOCK_ERRORS.len()]),
            Action::RestoreDuringOutage => self.restore_during_outage(step),
            Action::UseOtherBucket => self.use_other_bucket(),
            Action::BucketOutage => {
                self.run.fault_bucket(step)?;
                // A consumer could wait for the bucket.
                for queue in Queue::ALL {
                    self.apply(queue, None);
                }
                self.chaos.pause(REACTION_TIME)
            }
            _ => {
                self.site().fault(step, true)?;
                Ok(())
            }
        }
    }

    /// Ends all faults, and waits until all replicas are in sync.
    pub(super) fn repair(&mut self) -> Result<(), DrillError> {
        self.run.heal()?;
        let all = self.site().names();
        for index in 0..all.len() {
            self.await_node(index)?;
        }
        self.await_leaders(&Queue::ALL)?;
        self.chaos.await_value("all replicas to be in sync", || {
            for queue in Queue::ALL {
                let row = self.run.sites[0].row(queue)?;
                let is_in_sync = queue.replicas(&all).iter().all(|node| row.in_sync.contains(node));
                if !is_in_sync {
                    return Err(format!("{} is in sync on {:?}", row.name, row.in_sync));
                }
            }
            Ok(())
        })
    }

    fn await_node(&self, index: usize) -> Result<(), DrillError> {
        let site = &self.run.sites[0];
        self.chaos.eventually(&site.node(index).name, || {
            site.check_exits()?;
            Ok(site.client(index).get::<IgnoredAny>("/health", &[]).map(drop).map_err(|error| error.to_string()))
        })
    }

    /// Forces an election for those queues that a disaster has left without a leader.
    pub(super) fn await_leaders(&mut self, queues: &[Queue]) -> Result<(), DrillError> {
        let site = &mut self.run.sites[0];
        for &queue in queues {
            let may_lose = self.histories[queue as usize].messages().is_none();
            self.chaos.await_value("a leader", || {
                let row = site.row(queue)?;
                if row.state == "running" && row.leader.is_some_and(|node| !site.is_open(&Fault::Start(node))) {
                    return Ok(());
                }
                let state = format!("{} was {}: {}", row.name, row.state, row.why);
                if may_lose && row.state == "down" {
                    site.run(&["queues", "elect", "--unclean", queue.name()])?;
                    site.record(Evidence { fault: "unclean election".to_owned(), observed: state.clone() });
                }
                Err(state)
            })?;
        }
        Ok(())
    }

    fn on_each(&mut self, nodes: &[String], fault: impl Fn(String) -> Fault) -> Result<(), DrillError> {
        self.site().inject(&nodes.iter().cloned().map(fault).collect::<Vec<_>>())?;
        Ok(())
    }

    /// Kills nodes whose data is about to be lost.
    fn crash(&mut self, nodes: &[String]) -> Result<(), DrillError> {
        self.interrupt(now());
        self.site().kill(nodes)?;
        Ok(())
    }

    /// Elects a replica that lacks archived changes.
    fn elect_stale(&mut self, stale: &String, current: &[String]) -> Result<(), DrillError> {
        self.site().kill(slice::from_ref(stale))?;
        self.await_leaders(&Queue::ALL)?;
        self.advance()?;
        self.change(&Queue::ALL)?;
        self.crash(current)?;
        self.site().start_first(stale)?;
        self.await_leaders(&REDUNDANT)
    }

    /// Returns nodes to a snapshot that lacks archived changes.
    fn roll_back(&mut self, nodes: &[String]) -> Result<(), DrillError> {
        self.site().kill(nodes)?;
        self.on_each(nodes, |node| Fault::Damage(node, Damage::SaveDirectory, 0))?;
        self.repair()?;
        self.advance()?;
        self.change(&Queue::ALL)?;
        self.crash(nodes)?;
        self.on_each(nodes, |node| Fault::Damage(node, Damage::SwapDirectory, 0))
    }

    /// Rebuilds the cluster from one node.
    fn recover(&mut self, index: usize) -> Result<(), DrillError> {
        let survivor = self.site().node(index).name.clone();
        let config = self.site().node(index).config_file();
        let mut nodes = self.site().names();
        self.crash(&nodes)?;
        nodes.retain(|node| *node != survivor);
        self.on_each(&nodes, Fault::Wipe)?;
        let program = &self.chaos.program;
        let output = Command::new(program).args(["recover", "--yes", "--config"]).arg(config).output();
        let output = output.map_err(FaultError::file(program))?;
        if !output.status.success() {
            return Err(DrillError::Violation(format!("warren recover: {}", String::from_utf8_lossy(&output.stderr))));
        }
        self.site().start_first(&survivor)?;
        self.await_node(index)
    }

    /// Changes the queues while all clocks are wrong, and corrects the clocks.
    fn jump_clocks(&mut self, seconds: i64) -> Result<(), DrillError> {
        let wrong_time = || shifted(now(), seconds);
        let first_shown = wrong_time().minus(SETTLE_MARGIN);
        // A time that the cluster skips or passes twice has no single state.
        let ambiguous_since = self.point.plus(TOLERANCE).min(first_shown);
        let all = self.site().names();
        self.on_each(&all, |node| Fault::Jump(node, seconds))?;
        self.chaos.pause(REACTION_TIME)?;
        self.change(&Queue::ALL)?;
        self.chaos.pause(REACTION_TIME)?;
        self.on_each(&all, |node| Fault::Jump(node, 0))?;
        self.chaos.pause(REACTION_TIME)?;
        self.interrupt(ambiguous_since);
        let expired = self.window_start(wrong_time());
        for history in &mut self.histories {
            history.expire(expired);
            history.exclude(first_shown..wrong_time().plus(SETTLE_MARGIN));
        }
        Ok(())
    }
}
