//! Applies a queue's entry in the catalog: new epochs and rules, handovers, and the removal of its replica.

use std::sync::Arc;

use warren_queue::{Capability, Kind};
use warren_replication::recovery::Recovery;
use warren_replication::replica::Replica;
use warren_replication::step::Event;
use warren_types::NodeId;

use super::{LocalQueue, Turn};
use crate::handover::{Handover, HandoverRequest};
use crate::leader::{LeaderSide, Log};
use crate::step::{CatalogRequest, QueueInfo, Transfers};

impl LocalQueue {
    /// The applied catalog has changed the queue.
    pub(crate) fn assigned(&mut self, info: QueueInfo, turn: &mut Turn<'_>) {
        let QueueInfo {
            assignment, handover, avoided, bypass_floor, witnesses, generation, auto_delete, rules, ..
        } = info;
        self.generation = generation;
        self.auto_delete = auto_delete && !rules.standby;
        let has_grown = rules.partition.count > self.rules.partition.count;
        let stops_archiving = self.rules.archive.is_some() && rules.archive.is_none();
        self.rules = rules;
        let before = self.assignment.replace(Arc::clone(&assignment));
        let me = turn.cluster.me;
        let member = me.member();
        let keeps = assignment.keeps(member);
        if keeps {
            self.reinstate(turn);
        }
        if keeps && self.copy.is_none() {
            let settings = turn.cluster.settings.replica.clone();
            self.recovered(Replica::new(me, Recovery::empty(self.queue), settings));
        }
        if before.as_ref().is_none_or(|before| before.epoch != assignment.epoch) {
            self.detach();
            if let Some(client) = &mut self.client {
                client.failed_over(&mut turn.effects.replies);
            }
        }
        if let Some(client) = self.client.as_mut().filter(|_| has_grown) {
            client.resend_publishes(&turn.cluster.settings);
        }
        for (epoch, _) in witnesses.into_iter().filter(|(_, members)| members.contains(&member)) {
            if let Some(next) = self.copy.as_ref().and_then(|copy| copy.replica.end_before(epoch)) {
                turn.effects.requests.push((self.queue, CatalogRequest::Witness { epoch, next }));
            }
        }
        if let Some(copy) = &mut self.copy {
            copy.replica.allow_format_3(self.rules.supports(Capability::Envelopes));
            copy.replica.allow_merging(self.rules.supports(Capability::MergedEntries));
            copy.replica.set_bypass(avoided, bypass_floor);
            copy.replica.set_archiving(self.rules.archive.is_some() && self.retained_until.is_none());
            copy.replica.set_stream(matches!(self.rules.kind, Kind::Stream(_)));
            copy.replica.set_key_compaction(self.rules.stream().compaction.is_some());
        }
        self.step(Event::Assigned(Arc::clone(&assignment)), turn);
        if stops_archiving {
            // An idle replica gets no ticks, and would keep the entries that awaited their upload.
            self.step(Event::Tick, turn);
        }
        match (&mut self.leading, &mut self.copy) {
            (Some(LeaderSide::Queue(leader)), Some(copy)) => {
                leader.assigned(&assignment, generation);
                let mut log = Log { clock: turn.cluster.clock(), replica: &mut copy.replica, actions: turn.actions };
                leader.adopt(&self.rules, &mut log);
            }
            (Some(LeaderSide::Stream(stream)), _) => stream.adopt(&self.rules),
            _ => {}
        }
        self.plan_handover(handover, turn);
        // §6.6: only the applied catalog makes a node drop its replica. If a leader has added this node again since, it
        // relies on this very replica, and the applied catalog is outdated.
        if !keeps && self.copy.as_ref().is_some_and(|copy| copy.replica.leader_version() <= assignment.version) {
            self.retain(turn);
        }
        self.attach(turn);
        self.early_bytes = 0;
        for (from, message) in std::mem::take(&mut self.early) {
            self.peer(from, message, turn);
        }
    }

    /// Follows the handover that the catalog has planned. When a plan ends within the epoch, its version is above that
    /// of all this leader's requests, so the leader may deliver again (§6.5).
    fn plan_handover(&mut self, to: Option<NodeId>, turn: &mut Turn<'_>) {
        let leads = self.assignment.as_ref().is_some_and(|assignment| self.leads(assignment.epoch));
        if leads && to.is_some() {
            self.flush_counters(turn);
        }
        let last = self.copy.as_ref().map(|copy| copy.replica.last_awaited());
        match (to, &mut self.handover) {
            (Some(to), Some(handover)) if leads && handover.to() == to => handover.amended(),
            (Some(to), _) if leads => {
                self.handover = Some(Handover::new(to, last.unwrap_or_default(), turn.cluster.now));
            }
            _ => self.handover = None,
        }
        let released = self.handover.as_ref().is_some_and(Handover::released);
        if let Some(leader) = self.leader_mut() {
            leader.set_released(released);
        }
    }

    /// Advances a handover. The deliveries of this turn are sent before the request to the catalog.
    pub(super) fn hand_over(&mut self, turn: &mut Turn<'_>) {
        let (Some(handover), Some(copy), Some(assignment)) = (&mut self.handover, &self.copy, &self.assignment) else {
            return;
        };
        let free = match &self.leading {
            Some(LeaderSide::Queue(leader)) => leader.is_alone(turn.cluster.now),
            _ => true,
        };
        let request = match handover.step(turn.cluster.now, free, &copy.replica, &turn.cluster.settings) {
            Some(HandoverRequest::Election(to)) => CatalogRequest::HandOver { from: Arc::clone(assignment), to },
            Some(HandoverRequest::KeepLeading) => CatalogRequest::KeepLeading(Arc::clone(assignment)),
            None => return,
        };
        if let Some(LeaderSide::Queue(leader)) = &mut self.leading {
            leader.set_released(handover.released());
        }
        turn.effects.requests.push((self.queue, request));
    }

    pub(super) fn end_epoch(&mut self, turn: &mut Turn<'_>) {
        self.handover = None;
        if let Some(leading) = self.leading.take()
            && leading.end(turn.budget)
        {
            turn.effects.transfers.push((self.queue, Transfers::Over));
        }
    }

    pub(super) fn drop_copy(&mut self, turn: &mut Turn<'_>) {
        self.end_epoch(turn);
        self.copy = None;
        self.retained_until = None;
        self.damage = None;
        turn.effects.writes.push((self.queue, None));
    }
}
