//! The simulated driver, which steps a replica and performs its actions on the disk, the network and the catalog.

use std::sync::Arc;

use warren_history::violation;

use super::{Kind, MILLI, Node, Plan, REPORTS, Verdict, What, World};
use crate::message::MirrorMessage;
use crate::record;
use crate::replica::Replica;
use crate::step::{Action, Conflict, Event, Write};
use crate::types::{Clock, Durability, Epoch, Moment, NodeId, Process};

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
        self.carry_out(node, out)
    }

    pub(super) fn seal(&mut self, node: usize) -> Verdict {
        let now = self.clock(node);
        let mut out = Vec::new();
        let Some(replica) = self.nodes[node].replica.as_mut() else { return Ok(()) };
        replica.seal(now, &mut out);
        replica.check_invariants().map_err(|error| violation!(Invariant, "{error}"))?;
        self.carry_out(node, out)
    }

    /// Performs the actions as a driver does. The node may crash before any action.
    pub(super) fn carry_out(&mut self, node: usize, actions: Vec<Action>) -> Verdict {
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
                            self.tally.truncations += 1;
                            self.tally.aside += u64::from(*aside);
                        }
                        Write::Rewrite { entries, .. } => self.tally.compacted += entries.len() as u64,
                        Write::Install { aside, .. } => {
                            self.tally.aside += u64::from(aside.is_some());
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
                        self.later(1, 12, What::Sync(process));
                    }
                }
                Action::Send { to, message } => {
                    if let Node { replica: Some(replica), disk, .. } = &self.nodes[node] {
                        match disk.answers_for(replica, &message) {
                            Err(early) if early.kind == Kind::EpochNotDurable => {
                                self.deferred.get_or_insert(early);
                            }
                            verdict => verdict?,
                        }
                    }
                    self.send(node, to, message);
                }
                Action::Read { reader, first, .. } => {
                    let most = if reader == process.node { self.rng.between(1, 4) } else { self.rng.below(5) };
                    let event = Event::LogRead { reader, first, entries: Vec::new() };
                    self.later(1, 10, What::Read { at: process, event, first, most });
                }
                Action::Offer { to, end } => {
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        self.later(1, 30, What::Offer { by: process, to, end });
                    }
                }
                Action::ProposeIsr { from, isr, trailing } => {
                    // The reply comes through the applied catalog. The request may be lost or duplicated.
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        let (from, isr, trailing) = (from.clone(), isr.clone(), trailing.clone());
                        self.later(1, 30, What::ProposeIsr { by: process, from, isr, trailing });
                    }
                    if self.faults && self.rng.permille(100) {
                        self.later(1, 500, What::ProposeIsr { by: process, from, isr, trailing });
                    }
                }
                Action::Damaged(damage) => {
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        self.later(1, 30, What::Damaged { by: process, damage });
                    }
                }
                Action::Leading => {
                    self.tally.epochs += 1;
                    self.log(|| format!("{node} leads epoch {epoch}"));
                    self.hear_again(node);
                    if let Some(replica) = &self.nodes[node].replica {
                        // The elected replica may have crashed before it could lead.
                        let later = self.unclean.split_off(&epoch.next());
                        if let Some((elected, allowed)) = std::mem::replace(&mut self.unclean, later).pop_last() {
                            self.tally.unclean += 1;
                            self.tally.lost += self.oracle.on_unclean(elected, replica, allowed)?;
                        }
                        // A leader with a shortened log may be elected, but must not commit anything.
                        if self.shortened != Some(node) {
                            self.oracle.on_leading(process, replica)?;
                        }
                    }
                }
                Action::Stepped => {}
                Action::Committed(told) => {
                    let stored = self.nodes[node].disk.read(told.index, 1).pop();
                    self.log(|| format!("{node} commits {} in epoch {epoch}", told.index));
                    self.oracle.on_committed(epoch, &told, stored)?;
                    let assignment = self.nodes[node].replica.as_ref().and_then(Replica::assignment);
                    if self.history.plan == Plan::Memory
                        && assignment.is_some_and(|assignment| assignment.durability == Durability::Fsync)
                    {
                        self.oracle.on_synced(epoch, told.index);
                    }
                    for (session, runs) in &told.confirmed {
                        self.tell(epoch, *session, sequences(runs), None);
                    }
                }
                Action::Repeated { session, confirmed, refused } => {
                    if !refused.is_empty() {
                        return Err(violation!(FalseConfirm, "{session:?} {refused:?} refused, which nobody did"));
                    }
                    self.tally.repeated += 1;
                    self.tell(epoch, session, sequences(&confirmed), None);
                }
                Action::Again { session, from } => self.tell(epoch, session, Vec::new(), Some(from)),
                Action::Resign => {
                    if !self.nodes[node].cut_from_catalog {
                        self.later(1, 50, What::Elect { unwilling: Some(process.node) });
                    }
                }
                Action::Contest(from) => {
                    if !self.nodes[node].cut_from_catalog && !self.lost() {
                        self.later(1, 30, What::Contest { by: process, from });
                    }
                }
                Action::Conflict(_, Conflict::Overruled) => self.tally.overruled += 1,
                Action::Conflict(_, Conflict::Kept) if self.history.plan == Plan::LostTail => self.tally.kept += 1,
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
            MirrorMessage::Install { .. } => self.tally.installs += 1,
            MirrorMessage::Fetched { entries } => self.tally.put_back += entries.len() as u64,
            MirrorMessage::Append { entries, .. } => {
                let compacted = entries.iter().filter(|entry| record::gone(entry).is_ok_and(|gone| !gone.is_empty()));
                self.tally.fed_compacted += compacted.count() as u64;
            }
            _ => {}
        }
        let process = self.nodes[from].process;
        if let (MirrorMessage::Durable { .. }, Some(reports)) = (&message, self.reports.get_mut(target)) {
            reports.truncate(REPORTS - 1);
            reports.push_front((process, message.clone()));
        }
        let (often, latest) = (self.history.echoes, self.history.echo_delay);
        if self.faults && self.rng.permille(often) {
            let late = What::Deliver { to: target, from: process, message: message.clone() };
            self.later(1, latest, late);
        }
        let message = if self.faults && self.rng.permille(15) { self.damage(message) } else { message };
        let slowest = if self.faults && self.rng.permille(50) { 200 } else { 8 };
        self.later(1, slowest, What::Deliver { to: target, from: process, message });
    }

    pub(super) fn sync(&mut self, process: Process) -> Verdict {
        let node = process.node.0 as usize;
        if self.nodes[node].process != process || self.nodes[node].replica.is_none() {
            return Ok(());
        }
        let received = self.nodes[node].replica.as_ref().is_some_and(Replica::counts_received);
        if received && (self.nodes[node].stalled || self.rng.permille(800)) {
            // The store has accepted the writes, and syncs them later.
            self.later(1, 12, What::Sync(process));
            let taken = self.nodes[node].disk.taken();
            return self.step(node, Event::Persisted(taken));
        }
        if self.nodes[node].stalled {
            self.later(50, 50, What::Sync(process));
            return Ok(());
        }
        let most = self.rng.between(1, 20);
        let ordinal = self.nodes[node].disk.sync(most);
        self.nodes[node].syncing = !self.nodes[node].disk.is_idle();
        if self.nodes[node].syncing {
            self.later(1, 12, What::Sync(process));
        }
        self.step(node, Event::Persisted(ordinal))
    }

    pub(super) fn apply_catalog(&mut self, node: usize) -> Verdict {
        let next = self.nodes[node].applied;
        let Some(assignment) = self.catalog.history.get(next) else { return Ok(()) };
        let event = Event::Assigned(Arc::clone(assignment));
        self.nodes[node].applied += 1;
        self.step(node, event)
    }
}

fn sequences(confirms: &[crate::types::Confirm]) -> Vec<u64> {
    confirms.iter().flat_map(|confirm| confirm.first..=confirm.last).collect()
}
