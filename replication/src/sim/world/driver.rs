//! The simulated driver, which steps a replica and performs its actions on the disk, the network and the catalog.

use std::sync::Arc;

use warren_history::violation;
use warren_types::{Clock, Durability, Epoch, Index, Moment, NodeId, Process};

use super::{Kind, MILLI, Node, Plan, REPORTS, Scheduled, Verdict, World};
use crate::message::MirrorMessage;
use crate::record;
use crate::replica::Replica;
use crate::step::{Action, Conflict, Event, Write};

impl World {
    /// Wall clocks differ by seconds, and jump.
    pub(super) fn clock(&self, node: usize) -> Clock {
        let skew = 2_000 * node as u64 + self.now / MILLI % 7 * 300;
        Clock { now: Moment(self.now), wall: 1_000_000 + self.now / MILLI + skew }
    }

    pub(super) fn step(&mut self, node: usize, event: Event) -> Verdict {
        let now = self.clock(node);
        let mut out = Vec::new();
        let Some(replica) = self.nodes[node].replica.as_mut() else { return Ok(()) };
        let before = replica.known_epoch();
        replica.step(now, event, &mut out);
        if replica.known_epoch() < before {
            return Err(violation!(EpochRegressed, "{node} goes from epoch {before} to {}", replica.known_epoch()));
        }
        replica.check_invariants().map_err(|error| violation!(Invariant, "{error}"))?;
        self.perform(node, out)
    }

    pub(super) fn seal(&mut self, node: usize) -> Verdict {
        let now = self.clock(node);
        let mut out = Vec::new();
        let Some(replica) = self.nodes[node].replica.as_mut() else { return Ok(()) };
        replica.seal(now, &mut out);
        replica.check_invariants().map_err(|error| violation!(Invariant, "{error}"))?;
        self.perform(node, out)
    }

    /// Performs the actions as a driver does. The node may crash before any action.
    pub(super) fn perform(&mut self, node: usize, actions: Vec<Action>) -> Verdict {
        let process = self.nodes[node].process;
        let epoch = self.nodes[node].replica.as_ref().map_or(Epoch(0), Replica::known_epoch);
        for action in actions {
            if self.faults && self.rng.permille(self.history.crashes) {
                self.log(|| format!("{node} crashes before {action:?}"));
                self.crash(node);
                return Ok(());
            }
            match action {
                Action::Write(write) => {
                    match &write {
                        Write::Truncate { aside, .. } => {
                            self.stats.truncations += 1;
                            self.stats.aside += u64::from(*aside);
                        }
                        Write::Rewrite { entries, .. } => self.stats.compacted += entries.len() as u64,
                        Write::Merge { .. } => self.stats.merged += 1,
                        Write::Checkpoint { .. } => self.stats.checkpoints += 1,
                        Write::Install { aside, .. } => {
                            self.stats.installs_ahead += u64::from(self.nodes[node].is_ahead());
                            self.stats.aside += u64::from(aside.is_some());
                            let is_intact = self.shortened != Some(node) && self.nodes[node].disk.is_sound();
                            if is_intact && self.catalog.now().may_lead(&process.member()) {
                                return Err(violation!(MemberWiped, "{process:?} under {:?}", self.catalog.now()));
                            }
                        }
                        Write::Append { entries, .. } => {
                            for position in entries.iter().filter_map(|entry| record::position(entry).ok()) {
                                self.oracle.on_appended(position, self.now);
                            }
                        }
                        _ => {}
                    }
                    self.nodes[node].disk.write(write);
                    if !self.nodes[node].syncing {
                        self.nodes[node].syncing = true;
                        self.later(1, 12, Scheduled::Sync(process));
                    }
                }
                Action::Send { to, message } => {
                    if let Node { replica: Some(replica), disk, .. } = &self.nodes[node] {
                        match disk.check_report(replica, &message) {
                            Err(early) if early.kind == Kind::EpochNotDurable => {
                                self.deferred.get_or_insert(early);
                            }
                            verdict => verdict?,
                        }
                    }
                    self.send(node, to, message);
                }
                Action::Read { reader, first, .. } => {
                    let limit = if reader == process.node { self.rng.between(1, 4) } else { self.rng.below(5) };
                    let event = Event::LogRead { reader, first, entries: Vec::new() };
                    self.later(1, 10, Scheduled::Read { at: process, event, first, limit });
                }
                Action::Offer { to, end } => {
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        self.later(1, 30, Scheduled::Offer { by: process, to, end });
                    }
                }
                Action::ProposeIsr { from, isr, trailing } => {
                    // The reply comes through the applied catalog. The request may be lost or duplicated.
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        let from = from.clone();
                        let isr = isr.clone();
                        let trailing = trailing.clone();
                        self.later(1, 30, Scheduled::ProposeIsr { by: process, from, isr, trailing });
                    }
                    if self.faults && self.rng.permille(100) {
                        self.later(1, 500, Scheduled::ProposeIsr { by: process, from, isr, trailing });
                    }
                }
                Action::Damaged(damage) => {
                    self.stats.outdated += u64::from(damage.is_some_and(|it| it.unsynced && it.entry == Index(0)));
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        self.later(1, 30, Scheduled::Damaged { by: process, damage });
                    }
                }
                Action::Leading => {
                    self.stats.epochs += 1;
                    self.stats.leaders_ahead += u64::from(self.nodes[node].is_ahead());
                    self.log(|| format!("{node} leads epoch {epoch}"));
                    self.redeliver_reports(node);
                    if let Some(replica) = &self.nodes[node].replica {
                        // The elected replica may have crashed before it could lead.
                        let later = self.unclean.split_off(&epoch.next());
                        if let Some((elected, allowed)) = std::mem::replace(&mut self.unclean, later).pop_last() {
                            self.stats.unclean += 1;
                            self.stats.lost += self.oracle.on_unclean(elected, replica, allowed)?;
                        }
                        // A leader with a shortened log may be elected, but must not commit anything.
                        if self.shortened != Some(node) {
                            self.oracle.on_leading(process, replica)?;
                        }
                    }
                }
                Action::Stepped => {}
                Action::Committed(effects) => {
                    let stored = self.nodes[node].disk.read(effects.index, 1).pop();
                    self.log(|| format!("{node} commits {} in epoch {epoch}", effects.index));
                    self.oracle.on_committed(epoch, &effects, stored)?;
                    let assignment = self.nodes[node].replica.as_ref().and_then(Replica::assignment);
                    if self.history.plan == Plan::Memory
                        && assignment.is_some_and(|assignment| assignment.durability == Durability::Fsync)
                    {
                        self.oracle.on_synced(epoch, effects.index);
                    }
                    for (session, runs) in &effects.confirmed {
                        self.reply(epoch, *session, sequences(runs), None);
                    }
                }
                Action::Repeated { session, confirmed, refused } => {
                    if !refused.is_empty() {
                        return Err(violation!(FalseConfirm, "{session:?} {refused:?} refused, which nobody did"));
                    }
                    self.stats.repeated += 1;
                    self.reply(epoch, session, sequences(&confirmed), None);
                }
                Action::Again { session, from } => self.reply(epoch, session, Vec::new(), Some(from)),
                Action::Resign => {
                    if !self.nodes[node].cut_from_catalog {
                        self.later(1, 50, Scheduled::Elect { unwilling: Some(process.node) });
                    }
                }
                Action::Contest(from) => {
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        self.later(1, 30, Scheduled::Contest { by: process, from });
                    }
                }
                Action::Conflict(_, Conflict::Overruled) => self.stats.overruled += 1,
                Action::Conflict(_, Conflict::Kept) if self.history.plan == Plan::LostTail => self.stats.kept += 1,
                Action::Conflict(from, conflict) => {
                    return Err(violation!(CommitContested, "{node}: {conflict:?} from entry {from} on"));
                }
            }
        }
        self.check(node)
    }

    fn check(&self, node: usize) -> Verdict {
        let Node { process, replica, disk, .. } = &self.nodes[node];
        if let Some(what) = &disk.wrong {
            return Err(violation!(BodyLost, "{process:?}: {what}"));
        }
        match replica {
            Some(replica) => self.oracle.check(*process, replica, disk),
            None => Ok(()),
        }
    }

    pub(super) fn lost(&mut self) -> bool {
        self.faults && self.rng.permille(self.history.loss)
    }

    fn send(&mut self, from: usize, to: NodeId, message: MirrorMessage) {
        let target = to.0 as usize;
        if self.blocked.contains(&(from, target)) || self.lost() {
            return;
        }
        match &message {
            MirrorMessage::Install { .. } => self.stats.installs += 1,
            MirrorMessage::Fetched { entries } => self.stats.repaired += entries.len() as u64,
            MirrorMessage::Append { entries, .. } => {
                let compacted = entries.iter().filter(|entry| record::gone(entry).is_ok_and(|gone| !gone.is_empty()));
                self.stats.fed_compacted += compacted.count() as u64;
                self.stats.fed_merged += entries.iter().filter(|entry| record::is_merged(entry)).count() as u64;
            }
            _ => {}
        }
        let process = self.nodes[from].process;
        if let (MirrorMessage::Durable { .. }, Some(reports)) = (&message, self.reports.get_mut(target)) {
            reports.truncate(REPORTS - 1);
            reports.push_front((process, message.clone()));
        }
        let often = self.history.echoes;
        let latest = self.history.echo_delay;
        if self.faults && self.rng.permille(often) {
            let late = Scheduled::Deliver { to: target, from: process, message: message.clone() };
            self.later(1, latest, late);
        }
        let message = if self.faults && self.rng.permille(15) { self.damage(message) } else { message };
        let slowest = if self.faults && self.rng.permille(50) { 200 } else { 8 };
        self.later(1, slowest, Scheduled::Deliver { to: target, from: process, message });
    }

    pub(super) fn sync(&mut self, process: Process) -> Verdict {
        let node = process.node.0 as usize;
        if self.nodes[node].process != process || self.nodes[node].replica.is_none() {
            return Ok(());
        }
        let received = self.nodes[node].replica.as_ref().is_some_and(Replica::counts_received);
        if received && (self.nodes[node].stalled || self.rng.permille(800)) {
            // The store has accepted the writes, and syncs them later.
            self.later(1, 12, Scheduled::Sync(process));
            let taken = self.nodes[node].disk.taken();
            return self.step(node, Event::Persisted(taken));
        }
        if self.nodes[node].stalled {
            self.later(50, 50, Scheduled::Sync(process));
            return Ok(());
        }
        let limit = self.rng.between(1, 20);
        let ordinal = self.nodes[node].disk.sync(limit);
        self.nodes[node].syncing = !self.nodes[node].disk.is_idle();
        if self.nodes[node].syncing {
            self.later(1, 12, Scheduled::Sync(process));
        }
        let was_ahead = self.nodes[node].is_ahead();
        self.step(node, Event::Persisted(ordinal))?;
        if was_ahead && !self.nodes[node].is_ahead() && self.faults && self.rng.permille(500) {
            // The checkpoint that ends the rebuild stays unsynced, while the replica joins the in-sync set.
            self.nodes[node].stalled = true;
            self.later(30, 120, Scheduled::FailOverTo(node));
        }
        Ok(())
    }

    pub(super) fn apply_catalog(&mut self, node: usize) -> Verdict {
        let next = self.nodes[node].applied;
        let Some(assignment) = self.catalog.history.get(next) else { return Ok(()) };
        let event = Event::Assigned(Arc::clone(assignment));
        self.nodes[node].applied += 1;
        self.step(node, event)
    }
}

fn sequences(confirms: &[warren_types::Confirm]) -> Vec<u64> {
    confirms.iter().flat_map(|confirm| confirm.first..=confirm.last).collect()
}
