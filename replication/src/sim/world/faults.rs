//! The faults of the simulated world, and the recovery from them.

use bytes::Bytes;
use warren_history::violation;
use warren_types::{Incarnation, Index, Member};

use super::super::disk::Disk;
use super::super::publisher::SimulatedPublisher;
use super::{Fault, Kind, Moment, NodeId, Plan, QUEUE, Replica, Scheduled, Verdict, World};
use crate::message::MirrorMessage;
use crate::step::Event;

impl World {
    pub(super) fn fault(&mut self, fault: Fault) -> Verdict {
        if !self.faults {
            return Ok(());
        }
        self.log(|| format!("{fault:?}"));
        match fault {
            Fault::Crash(node) => self.crash(node),
            Fault::Stop(node) => self.stop(node),
            Fault::Restart(first) => {
                let mut nodes = (first..self.nodes.len()).chain(0..first);
                if let Some(node) = nodes.find(|node| self.nodes[*node].replica.is_none()) {
                    return self.restart(node);
                }
            }
            Fault::Block(from, to) => drop(self.blocked.insert((from, to))),
            Fault::Disconnect(node, other) => {
                self.blocked.extend([(node, other), (other, node)]);
                self.step(node, Event::LinkDown(NodeId(other as u64)))?;
            }
            Fault::Reconnect(node, other) => {
                self.blocked.clear();
                if self.nodes[other].replica.is_some() {
                    let process = self.nodes[other].process;
                    self.step(node, Event::LinkUp(process))?;
                }
            }
            Fault::CutFromCatalog(node) => self.nodes[node].cut_from_catalog = true,
            Fault::ReconnectCatalog => self.nodes.iter_mut().for_each(|node| node.cut_from_catalog = false),
            Fault::StallDisk(node) => self.nodes[node].stalled = true,
            Fault::ResumeDisks => self.nodes.iter_mut().for_each(|node| node.stalled = false),
            Fault::Synchronize(on) => self.catalog.synchronize(on),
            Fault::Durability(durability) => self.catalog.put_durability(durability),
            Fault::BucketDown(is_down) => self.bucket.is_down = is_down,
            Fault::Archive(is_on) => self.is_archiving = is_on,
        }
        Ok(())
    }

    /// Shuts a node down cleanly: all writes are synced, and the disk records that (§5.7).
    fn stop(&mut self, node: usize) {
        if self.nodes[node].replica.take().is_some() {
            let boot = self.nodes[node].process.boot;
            self.log(|| format!("{node} stops"));
            self.nodes[node].disk.stop(boot);
            self.nodes[node].syncing = false;
            self.nodes[node].stalled = false;
            self.notify_peers(node, Event::LinkDown(NodeId(node as u64)));
        }
    }

    pub(super) fn crash(&mut self, node: usize) {
        let Some(last) = self.nodes[node].replica.take().map(|replica| replica.last().index) else { return };
        self.stats.crashes += 1;
        self.nodes[node].disk.crash(&mut self.rng);
        self.nodes[node].syncing = false;
        self.nodes[node].stalled = false;
        // A disk may be lost only while another in-sync, eligible or trailing member is intact (guarantee 1).
        let now = self.catalog.now();
        let whole = now.isr.iter().chain(&now.eligible).chain(&now.trailing).any(|member| {
            let other = &self.nodes[member.node.0 as usize];
            member.node.0 as usize != node && other.process.member() == *member && other.disk.is_sound()
        });
        // Only one disk at a time may be damaged.
        let sound = self.nodes.iter().all(|node| node.disk.is_sound());
        if self.history.flips_bits
            && whole
            && sound
            && self.rng.permille(400)
            && self.nodes[node].disk.flip(&mut self.rng)
        {
            self.stats.flipped += 1;
            self.cancel_proposals(node);
            self.log(|| format!("a bit flips on the disk of {node}"));
        }
        if self.history.plan == Plan::LostTail {
            self.shorten(node, last);
        } else if whole && !self.history.changes_durability() && self.rng.permille(100) {
            self.cancel_proposals(node);
            self.nodes[node].disk = Disk::default();
            self.nodes[node].applied = self.catalog.history.len();
            self.nodes[node].process.incarnation = Incarnation(1_000 + self.now);
            self.log(|| format!("{node} loses its disk"));
        }
        if self.rng.permille(700) {
            self.notify_peers(node, Event::LinkDown(NodeId(node as u64)));
        }
    }

    /// Crashes all nodes, and restarts this one first and without its unsynced writes.
    pub(super) fn fail_over_to(&mut self, node: usize) -> Verdict {
        if !self.faults {
            return Ok(());
        }
        self.nodes[node].disk.power_loss(0);
        for other in 0..self.nodes.len() {
            self.crash(other);
            self.later(100, 400, Scheduled::Fault(Fault::Restart(other)));
        }
        self.restart(node)
    }

    /// A proposal that is still in flight could make a node with a faulty disk the only member.
    fn cancel_proposals(&mut self, node: usize) {
        let process = self.nodes[node].process;
        self.schedule.retain(|_, what| !matches!(what, Scheduled::ProposeIsr { by, .. } if *by == process));
    }

    /// Removes synced entries from a node's disk without a trace, as a damaged write-ahead log or a bug does.
    fn shorten(&mut self, node: usize, last: Index) {
        // A leader can still commit lost entries, based on earlier reports.
        let is_decided = self.oracle.head() >= self.shortened_from;
        let is_refilled = |other: &usize| is_decided && self.oracle.is_on(&self.nodes[*other].disk);
        if self.shortened.filter(|other| !is_refilled(other)).is_some() || self.rng.permille(400) {
            return;
        }
        self.shortened = Some(node);
        self.shortened_from = last;
        self.nodes[node].disk.shorten(self.rng.one_of([1, 2, 5, u64::MAX]));
        self.log(|| format!("the disk of {node} loses entries"));
    }

    fn notify_peers(&mut self, node: usize, event: Event) {
        for at in (0..self.nodes.len()).filter(|&at| at != node) {
            self.later(0, 60, Scheduled::Link { at, event: event.clone() });
        }
    }

    /// Starts a new process, which is registered before it replies to any request (§1).
    fn restart(&mut self, node: usize) -> Verdict {
        self.nodes[node].process.boot = self.nodes[node].process.boot.next();
        let process = self.nodes[node].process;
        let recovery = self.nodes[node].disk.recover(QUEUE, self.now.is_multiple_of(2));
        let recovery = recovery.map_err(|error| violation!(Unreadable, "{process:?}: {error}"))?;
        let replica = super::start_replica(process, recovery, &self.history);
        self.catalog.register(process, replica.damage());
        self.log(|| {
            let last = replica.last();
            let commit = replica.commit();
            let damage = replica.damage();
            format!("{node} is back with {last:?}, applied {commit:?}, {damage:?}")
        });
        self.nodes[node].replica = Some(replica);
        self.apply_archive_policy(node);
        self.stats.restarts_ahead += u64::from(self.nodes[node].is_ahead());
        // The node has the catalog states that it had applied, and possibly later ones. With a new disk, it has joined
        // the cluster again.
        let newest = self.catalog.history.len() as u64 - 1;
        let known = (self.nodes[node].applied as u64).saturating_sub(1).min(newest);
        self.nodes[node].applied = self.rng.between(known, newest) as usize;
        self.notify_peers(node, Event::LinkUp(process));
        self.apply_catalog(node)
    }

    /// Delivers old reports again. A network may delay messages for any time, so those of an
    /// earlier epoch may arrive in the next one.
    pub(super) fn redeliver_reports(&mut self, node: usize) {
        let Some(reports) = self.reports.get(node).filter(|_| self.faults).cloned() else { return };
        for (from, message) in reports {
            if self.rng.permille(500) {
                self.later(1, 100, Scheduled::Deliver { to: node, from, message });
            }
        }
    }

    /// Flips a bit in one of the entries in transit.
    pub(super) fn damage(&mut self, message: MirrorMessage) -> MirrorMessage {
        match message {
            MirrorMessage::Append { epoch, version, prev, commit, unclean, proven, mut entries } => {
                let nth = self.rng.below(entries.len() as u64) as usize;
                if let Some(entry) = entries.get_mut(nth) {
                    let mut bytes = entry.to_vec();
                    let middle = bytes.len() / 2;
                    bytes[middle] ^= 4;
                    *entry = Bytes::from(bytes);
                }
                MirrorMessage::Append { epoch, version, prev, commit, unclean, proven, entries }
            }
            other => other,
        }
    }

    pub(super) fn heal(&mut self) -> Verdict {
        self.faults = false;
        // Elections, rebuilds and confirms must not need the bucket (§7.3).
        self.bucket.is_down = true;
        self.blocked.clear();
        // This allows rebuilds on all disks that exist by then.
        self.later(400, 600, Scheduled::Synchronize);
        for node in 0..self.nodes.len() {
            self.nodes[node].cut_from_catalog = false;
            self.nodes[node].stalled = false;
            if self.nodes[node].replica.is_none() {
                self.restart(node)?;
            } else {
                self.notify_peers(node, Event::LinkUp(self.nodes[node].process));
            }
        }
        Ok(())
    }

    /// Guarantee 10: all replicas are in sync and have the same state, and every publish is confirmed.
    pub(super) fn has_converged(&self) -> bool {
        let now = self.catalog.now();
        let trailing = |member: &Member| now.max_lag.is_some() && now.trailing.contains(member);
        let full = self.nodes.iter().map(|node| node.process.member()).all(|m| now.isr.contains(&m) || trailing(&m));
        let replicas = || self.nodes.iter().filter_map(|node| node.replica.as_ref());
        full && now.damaged.is_empty()
            && replicas().filter(|replica| replica.is_leading()).count() == 1
            && self.publishers.iter().all(SimulatedPublisher::is_idle)
            && replicas()
                .all(|replica| replica.commit() == self.oracle.head() && replica.commit() == replica.last().index)
            && replicas().all(|replica| *replica.queue_state() == self.oracle.queue_state)
            && replicas().filter(|replica| replica.is_leading()).all(Replica::is_quiet)
    }

    pub(super) fn why_not_converged(&self) -> String {
        let mut text = format!("{:?}, head {}", self.catalog.now(), self.oracle.head());
        for node in &self.nodes {
            let Some(replica) = &node.replica else { continue };
            text += &format!(
                "\n  {:?} leads {} known {} last {:?} base {:?} durable {} commit {} quiet {} {:?}",
                node.process,
                replica.is_leading(),
                replica.known_epoch(),
                replica.last(),
                replica.base(),
                replica.durable(),
                replica.commit(),
                replica.is_quiet(),
                replica.mirrors(Moment(self.now)),
            );
        }
        for publisher in &self.publishers {
            text += &format!("\n  publisher {:?} idle {}", publisher.session, publisher.is_idle());
        }
        text
    }
}
