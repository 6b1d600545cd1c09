//! The world's clients: publishers behind their entry nodes, and consumers.

use warren_types::{Epoch, Session};

use super::{Exit, MILLI, Offset, Process, Proposal, Scheduled, Verdict, World};

impl World {
    pub(super) fn publish(&mut self, nth: usize) -> Verdict {
        if !self.faults && self.publishers[nth].is_idle() {
            return Ok(());
        }
        self.later(5, 60, Scheduled::Publish(nth));
        // The leader that one of the nodes knows, in the role of the entry node.
        let via = self.rng.below(self.nodes.len() as u64) as usize;
        let seen = self.nodes[via].applied.saturating_sub(1);
        let assignment = self.catalog.history[seen].clone();
        let publisher = &mut self.publishers[nth];
        let Some(leader) = assignment.leader.filter(|_| assignment.epoch >= publisher.epoch) else { return Ok(()) };
        let lost_touch = self.rng.permille(150);
        if assignment.epoch > publisher.epoch || lost_touch {
            publisher.epoch = assignment.epoch;
            if let Some(proposal) = publisher.again(0) {
                self.send_to_leader(nth, leader, assignment.epoch, proposal);
            }
        }
        let pauses = self.history.merging.is_some_and(|merging| self.rng.permille(merging.pauses));
        let publisher = &mut self.publishers[nth];
        if self.faults && !pauses {
            if publisher.is_idle() && self.rng.permille(20) {
                let over = publisher.reopen();
                self.send_to_leader(nth, leader, assignment.epoch, Proposal::EndSession(over));
            }
            let proposal = self.publishers[nth].publish(&mut self.rng);
            self.send_to_leader(nth, leader, assignment.epoch, proposal);
        }
        Ok(())
    }

    /// Sends in order. A broken link loses what is in flight.
    fn send_to_leader(&mut self, nth: usize, to: Process, epoch: Epoch, proposal: Proposal) {
        if self.lost() {
            return;
        }
        let at = self.sent_until[nth].max(self.now + self.rng.between(0, 10 * MILLI));
        self.sent_until[nth] = at;
        self.ordinal += 1;
        self.schedule.insert((at, self.ordinal), Scheduled::Send { to, epoch, proposal });
    }

    pub(super) fn receive(&mut self, to: Process, epoch: Epoch, proposal: Proposal) -> Verdict {
        let node = to.node.0 as usize;
        let now = self.clock(node);
        let mut out = Vec::new();
        if self.nodes[node].process != to {
            return Ok(());
        }
        match self.nodes[node].replica.as_mut() {
            Some(replica) if replica.is_leading() && replica.known_epoch() == epoch => {
                replica.propose(now, proposal, &mut out);
                if self.rng.permille(700) {
                    replica.seal(now, &mut out);
                }
            }
            _ => {}
        }
        self.perform(node, out)
    }

    pub(super) fn reply(&mut self, epoch: Epoch, session: Session, confirmed: Vec<u64>, again: Option<u64>) {
        if !self.lost() {
            self.later(0, 10, Scheduled::Answer { epoch, session, confirmed, again });
        }
    }

    pub(super) fn answer(&mut self, epoch: Epoch, session: Session, confirmed: &[u64], again: Option<u64>) -> Verdict {
        let nth = session.connection as usize;
        let publisher = &mut self.publishers[nth];
        if publisher.session != session || publisher.epoch != epoch {
            return Ok(());
        }
        for &sequence in confirmed {
            if publisher.on_confirmed(sequence) {
                self.stats.confirmed += 1;
                self.oracle.on_confirmed(session, sequence)?;
            }
        }
        let leader = self.catalog.history.iter().find(|a| a.epoch == epoch).and_then(|a| a.leader);
        if let (Some(from), Some(leader)) = (again, leader)
            && let Some(proposal) = self.publishers[nth].again(from)
        {
            self.send_to_leader(nth, leader, epoch, proposal);
        }
        Ok(())
    }

    /// Consumers settle and return messages that some replica has as live.
    pub(super) fn consume(&mut self) -> Verdict {
        if self.faults {
            self.later(5, 40, Scheduled::Consume);
        }
        if self.history.archiving.is_some_and(|archiving| self.rng.permille(archiving.backlog)) {
            return Ok(());
        }
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        // Objects expire only if consumers keep up, so archived queues favour the leader.
        let leader = self.catalog.now().leader.filter(|_| self.history.archiving.is_some() && self.rng.permille(500));
        let node = leader.map_or(node, |leader| leader.node.0 as usize);
        let now = self.clock(node);
        let Some(replica) = self.nodes[node].replica.as_mut() else { return Ok(()) };
        let live: Vec<u64> = replica.queue_state().live().iter().flatten().take(40).collect();
        let greedy = self.rng.permille(500);
        let mut offsets = Vec::new();
        for offset in live {
            if self.rng.permille(if greedy { 800 } else { 200 }) {
                offsets.push(offset);
            }
        }
        let is_kept = |offset: &u64| self.history.merging.is_some_and(|it| offset.is_multiple_of(it.kept_every));
        let proposal = match self.rng.below(6) {
            0 => {
                let returned = offsets.iter().map(|&offset| {
                    let stale = u32::from(self.rng.permille(200));
                    (Offset(offset), replica.queue_state().count(Offset(offset)) + 1 + stale)
                });
                Proposal::Return { offsets: returned.collect() }
            }
            1 => Proposal::Watermark(replica.next_offset()),
            // An offset that was settled long ago or does not exist yet.
            2 => Proposal::Settle { offsets: vec![Offset(self.rng.below(200))], exit: Exit::Acknowledged },
            _ => {
                let offsets = offsets.into_iter().filter(|offset| !is_kept(offset)).map(Offset).collect();
                Proposal::Settle { offsets, exit: Exit::Acknowledged }
            }
        };
        let mut out = Vec::new();
        replica.propose(now, proposal, &mut out);
        self.perform(node, out)
    }
}
