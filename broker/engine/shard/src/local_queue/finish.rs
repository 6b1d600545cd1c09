//! The end of a queue's turn.

use warren_queue_messages::QueueMessage;
use warren_types::mutate;

use super::{LocalQueue, Turn, needs_lease};
use crate::leader::queue::Leader;
use crate::leader::{LeaderSide, Log};
use crate::step::AlarmKind;

impl LocalQueue {
    /// Does all work that has become possible, and writes the proposals as one log entry.
    pub(crate) fn finish(&mut self, turn: &mut Turn<'_>) {
        let is_held_back = self.leading.as_ref().is_some_and(|leading| !leading.common().held_back.is_empty());
        if (is_held_back || !self.parked.is_empty()) && turn.cluster.leased() {
            self.needs_pump = true;
            self.resume_leased(turn);
        }
        let is_remote = self.attached.is_some_and(|(_, leader)| leader != turn.cluster.me);
        loop {
            if let Some(client) = &mut self.client {
                client.flush(self.queue, &mut turn.effects.replies);
                // The next message of a group waits for the acknowledgement, which must not be delayed.
                let may_delay = is_remote && self.rules.groups.is_none();
                for message in client.take_out(self.queue, may_delay, &mut turn.budget.lanes, turn.cluster) {
                    self.send_to_leader(message, turn);
                }
            }
            if self.is_leading() {
                self.finish_leading(turn);
            } else {
                self.counters_due = None;
            }
            // Only a leader in this process can have answered already.
            if is_remote || self.client.as_ref().is_none_or(|client| !client.has_more()) {
                break;
            }
        }
        self.hand_over(turn);
        self.clean(turn);
        if let Some(client) = &mut self.client {
            client.trim(&turn.cluster.settings);
        }
        if let Some(mut client) = self.client.take_if(|client| client.is_idle()) {
            client.pacing.release(&mut turn.budget.lanes);
        }
        self.account(turn);
    }

    fn finish_leading(&mut self, turn: &mut Turn<'_>) {
        let pumps = std::mem::take(&mut self.needs_pump) || self.leader().is_none_or(Leader::has_incremental_work);
        if pumps {
            self.pump(turn);
            self.note_counters(turn);
        }
        if let (Some(leading), Some(copy)) = (&mut self.leading, &mut self.copy) {
            if let LeaderSide::Queue(leader) = leading {
                let keeps_leading = self.handover.is_none() && turn.cluster.leased();
                copy.replica.let_linger(leader.may_linger().filter(|_| keeps_leading));
            }
            copy.replica.seal(turn.cluster.clock(), turn.actions);
            if let LeaderSide::Queue(leader) = leading {
                let traces = leader.sealed(copy.replica.last_awaited());
                turn.effects.traces.extend(traces.map(|trace| (self.queue, trace)));
            }
        }
        self.counters_sealed();
        self.run_actions(turn);
        self.send_to_entry_nodes(turn);
        if pumps {
            self.read_ahead(turn);
            self.send_transfers(turn);
        }
    }

    fn pump(&mut self, turn: &mut Turn<'_>) {
        let (Some(leading), Some(copy)) = (&mut self.leading, &mut self.copy) else { return };
        let mut log = Log { clock: turn.cluster.clock(), replica: &mut copy.replica, actions: turn.actions };
        match leading {
            LeaderSide::Queue(leader) => {
                let request = leader.pump(&mut log, turn.budget, turn.cluster, self.auto_delete);
                turn.effects.requests.extend(request.map(|request| (self.queue, request)));
            }
            LeaderSide::Stream(stream) => {
                if let Some(start) = copy.cleaner.as_ref().and_then(|cleaner| cleaner.start(log.replica)) {
                    stream.trim(start, &mut log);
                }
                stream.pump(&mut log, turn.budget, turn.cluster);
                let notice = stream.eviction_notice(log.replica);
                turn.effects.alarms.extend(notice.map(|text| (self.queue, AlarmKind::Evicted, text)));
            }
        }
    }

    /// Sends and handles the messages that were waiting for a lease.
    fn resume_leased(&mut self, turn: &mut Turn<'_>) {
        for message in std::mem::take(&mut self.parked) {
            let is_lease_needed = needs_lease(&message);
            mutate!(HandOutUnleased: let is_lease_needed = false);
            turn.effects.leased |= is_lease_needed;
            self.entry_message_now(message, turn);
        }
        let queue = self.queue;
        let me = turn.cluster.me;
        let effects = &mut *turn.effects;
        let mut here = Vec::new();
        let mut send = |epoch, to, message| {
            if to == me.node {
                here.push((epoch, message));
            } else {
                effects.leased = true;
                effects.messages.push((to, queue, QueueMessage::ToEntry(epoch, message)));
            }
        };
        if let Some(leading) = self.leading.as_mut().filter(|leading| !leading.is_released()) {
            let epoch = leading.common().epoch;
            leading.send_held_back(|to, message| send(epoch, to, message));
        }
        for (epoch, message) in here {
            if self.attached == Some((epoch, me)) {
                self.entry_message(message, turn);
            }
        }
    }
}
