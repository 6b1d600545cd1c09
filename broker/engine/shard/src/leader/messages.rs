//! How a leader handles messages of entry nodes, immediately or as soon as that is allowed.

use std::collections::BTreeMap;

use warren_queue::{Leave, Reason, Window};
use warren_queue_messages::{
    ClaimedMessage, ConsumeOutcome, ConsumerKey, ConsumerSpec, Flow, ONLY_WAITS, ToEntry, ToLeader,
};
use warren_ranges::RangeSet;
use warren_replication::message::SettleReason;
use warren_replication::mutation::{self, Mutation};
use warren_replication::notes::{Note, Purge};
use warren_replication::step::Proposal;
use warren_replication::types::{Offset, Process, SessionKind};

use super::notes::propose_return;
use super::queries::Query;
use super::{Leader, Log, only, options, with_senders};
use crate::cluster_view::ClusterView;
use crate::step::{Discard, TraceEvent};
use crate::takeover::Blocker;

/// The number of purges whose results the log keeps.
const RECENT_PURGES: usize = 4;

impl Leader {
    /// Handles a message that an entry node has sent to this epoch's leader.
    pub(crate) fn message(&mut self, from: Process, message: ToLeader, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        let Some(message) = self.hold_commands(message) else { return };
        let Some(message) = self.hold_publish(from, message, log, cluster.settings.early_bytes) else { return };
        match message {
            // The entry node repeats the publish, or nacks it once the queue is gone.
            ToLeader::Publish { .. } if self.is_closed() => {}
            ToLeader::Publish { session, floor, prev, mut messages } => {
                self.traces.received(cluster.settings.codec, session, &messages);
                let mut senders = self.senders.take(&mut messages, log);
                if session.kind == SessionKind::Restore {
                    self.before_restore(messages.len(), &mut senders, log);
                }
                let terms = with_senders(self.terms(session, &messages, log, cluster.settings), senders);
                let weighs = self.counts_uncommitted_bytes();
                let bodies = if weighs { messages.iter().map(|(_, m)| m.body.len() as u64).sum() } else { 0 };
                let start = log.replica.next_offset();
                let entry = log.propose(Proposal::Publish { session, floor, prev, messages, terms });
                self.queries.publishing(session, entry);
                let end = log.replica.next_offset();
                // Repeated publishes add nothing, and no commit would release their bytes.
                if weighs && end > start {
                    self.gate.proposed(end.0, bodies);
                }
                if session.kind == SessionKind::Restore {
                    self.after_restore(log);
                }
            }
            ToLeader::Block(published) if published.session.kind != SessionKind::Client => {
                self.message(from, ToLeader::Block(published).unpacked(), log, cluster);
            }
            ToLeader::Block(published) => {
                let session = published.session;
                self.queries.publishing(session, log.propose(Proposal::Block(published)));
            }
            ToLeader::EndSession { session } => {
                if log.queue_state().sessions().get(&session).is_some() {
                    log.propose(Proposal::EndSession(session));
                }
            }
            ToLeader::Written { consumer, messages } => {
                if let Some(queue) = &mut self.queue {
                    queue.written(&consumer, messages);
                }
                if let Some(browsers) = &mut self.browsers {
                    browsers.readers.written(&consumer, messages);
                }
            }
            ToLeader::Named { request, named } => {
                self.named.request((from, request, *named), &self.rules, log, &mut self.outboxes);
            }
            ToLeader::Claim { .. } => {
                // The claim replaces everything that this process sent before. Unanswered requests
                // follow it.
                self.waiting.retain(|(process, _)| *process != from);
                self.claimed_before.remove(&from.node);
                self.waiting.push_back((from, message));
                self.process_waiting(log, cluster);
            }
            message => {
                if self.waiting.is_empty() && self.may(&message, cluster) {
                    self.take(from, message, log, cluster.settings.window);
                } else {
                    self.waiting.push_back((from, message));
                }
            }
        }
    }

    /// Whether this message may be handled now (§6.4).
    fn may(&mut self, message: &ToLeader, cluster: &ClusterView<'_>) -> bool {
        match (message, self.waits(cluster)) {
            // A share or credit must not overtake its consumer.
            (ToLeader::Consume { .. } | ToLeader::Share { .. } | ToLeader::Flow { .. }, None) => !self.is_closed(),
            (_, None) => true,
            (ToLeader::Claim { .. }, Some(waits)) => waits != Blocker::Log && self.queue.is_some(),
            (ToLeader::Settle { .. }, Some(waits)) => waits == Blocker::Claims || self.delivers_early(cluster),
            (ToLeader::Return { .. } | ToLeader::Release { .. } | ToLeader::Annotate { .. }, Some(waits)) => {
                waits == Blocker::Claims
            }
            _ => false,
        }
    }

    /// Handles waiting messages that no longer have to wait.
    pub(super) fn process_waiting(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        for _ in 0..self.waiting.len() {
            let Some((from, message)) = self.waiting.pop_front() else { return };
            if self.may(&message, cluster) {
                self.take(from, message, log, cluster.settings.window);
                if self.claimed_before.remove(&from.node) {
                    self.suspend(from.node);
                }
            } else {
                self.waiting.push_back((from, message));
            }
        }
    }

    fn take(&mut self, from: Process, message: ToLeader, log: &mut Log<'_>, window: Window) {
        let is_use = matches!(message, ToLeader::Get { .. })
            || matches!(message, ToLeader::Count { request } if request & ONLY_WAITS == 0);
        if is_use && !self.is_closed() {
            self.usage.touch(log.clock.now);
            self.note_usage(log);
        }
        let Some(queue) = &mut self.queue else { return };
        match message {
            ToLeader::Claim { consumers, held, .. } => {
                let (browsers, consumers): (Vec<_>, Vec<_>) =
                    consumers.into_iter().partition(|it| it.reading.is_some());
                self.claim(from, &consumers, &held, log);
                self.detach_browsers(|key| key.process == from);
                browsers.iter().for_each(|spec| self.attach_browser(spec, window));
            }
            ToLeader::Consume { spec } if spec.reading.is_some() => {
                self.attach_browser(&spec, window);
                let message = ToEntry::Consuming { consumer: spec.key, outcome: ConsumeOutcome::Attached };
                self.outboxes.to(from).consuming.push(message);
            }
            ToLeader::Consume { spec } => {
                let outcome = match queue.attach_with(spec.key, options(&spec, &mut self.sites), spec.selector.as_ref())
                {
                    Ok(()) => ConsumeOutcome::Attached,
                    Err(_) => ConsumeOutcome::ExclusiveUse,
                };
                self.tags.note(&spec, &self.rules, queue);
                self.is_abandoned = false;
                let message = ToEntry::Consuming { consumer: spec.key, outcome };
                self.outboxes.to(from).consuming.push(message);
                self.attached(&spec, log);
                self.note_usage(log);
            }
            ToLeader::Cancel { consumer } => {
                self.is_abandoned |= queue.detach(&consumer);
                self.demand.unsubscribe(&consumer);
                self.detach_browsers(|key| *key == consumer);
                self.promise_order(log.clock.now);
            }
            ToLeader::Share { consumer, share } => self.set_share(consumer, share),
            ToLeader::Flow { consumer, received, flow } => self.set_flow(consumer, received, &flow),
            ToLeader::Settle { offsets, reason } => self.settle(from, offsets, reason, log),
            ToLeader::Return { offsets, unused } => {
                let limit = self.rules.delivery_limit.unwrap_or(u32::MAX);
                let mut dead = Vec::new();
                let mut counting = Vec::with_capacity(offsets.len());
                for (offset, count) in offsets {
                    // A return counts only if it comes from the holder and carries the next
                    // delivery count (§6.8).
                    let holder = queue.holder(offset.0).filter(|holder| {
                        holder.key.process == from && holder.count + 1 == count
                            || mutation::on(Mutation::CountForeignReturn)
                    });
                    match holder {
                        // A settle or return of it is in the log already. The holder is told when
                        // that commits.
                        Some(holder) if holder.leaving => {}
                        // A message reserved for another site is not dead before that site says so.
                        Some(_) if count > limit && !queue.is_reserved(offset.0) => dead.push(offset),
                        Some(_) => {
                            queue.start_return(offset.0);
                            counting.push((offset, count));
                        }
                        None => self.outboxes.to(from).returned.push(offset),
                    }
                }
                if unused || mutation::on(Mutation::TakeBackReturned) {
                    let theirs = counting.iter().map(|(offset, _)| *offset);
                    // An earlier link may have published the message at its site and lost the
                    // acknowledgement, so only the first link that got it can be trusted.
                    let trusted = |offset: &Offset| {
                        queue.is_first_sent(offset.0)
                            || queue.is_reserved(offset.0) && mutation::on(Mutation::TrustLaterLink)
                    };
                    let theirs: Vec<Offset> = theirs.filter(trusted).collect();
                    if !theirs.is_empty() {
                        log.propose(Proposal::Reclaim { offsets: theirs });
                    }
                }
                if unused {
                    self.retries.returning(&self.rules, &counting);
                }
                if !counting.is_empty() {
                    let entry = propose_return(counting, unused, queue, &self.rules, log);
                    self.queries.returning(from, entry);
                }
                self.retire_for_client(from, &dead, Reason::DeliveryLimit, log);
            }
            ToLeader::Release { offsets } => {
                for (offset, count) in offsets {
                    if queue.holder(offset.0).is_some_and(|holder| (holder.key.process, holder.count) == (from, count))
                    {
                        queue.release(offset.0);
                    }
                }
            }
            ToLeader::Annotate { offset, annotations } => {
                if queue.holder(offset.0).is_some_and(|holder| holder.key.process == from && !holder.leaving) {
                    self.annotations.add(offset, annotations, log);
                }
            }
            ToLeader::Get { key } => self.queries.push(from, Query::Get(key), queue.head().is_none()),
            ToLeader::Purge { request } => self.queries.push(from, Query::Purge(request), false),
            ToLeader::Count { request } => self.queries.push(from, Query::Count(request), false),
            ToLeader::Close { request, if_unused, if_empty } => {
                self.queries.push(from, Query::Close { request, if_unused, if_empty }, false);
            }
            // Only streams are acknowledged by count, or fetched from.
            ToLeader::Acknowledged { .. } | ToLeader::Fetch { .. } => {}
            ToLeader::Publish { .. }
            | ToLeader::Block(_)
            | ToLeader::EndSession { .. }
            | ToLeader::Written { .. }
            | ToLeader::Named { .. } => {}
        }
    }

    /// Answers the questions that are due. By then consumers have got what they could and the rules
    /// have been applied.
    pub(super) fn answer_due(&mut self, log: &mut Log<'_>) {
        let Some(queue) = &self.queue else { return };
        // A consumer has room and gets the next message as soon as the watermark is committed, so
        // that message must not be counted.
        if !self.rules.standby && queue.has_room() && queue.head().is_some_and(|head| head >= queue.watermark()) {
            return;
        }
        let goes = self.is_closed() || self.usage.auto_delete && self.is_abandoned && queue.counts().consumers == 0;
        for (from, query) in self.queries.due(goes) {
            self.answer(from, query, log);
        }
    }

    /// Answers a question, or starts what its answer needs.
    fn answer(&mut self, from: Process, query: Query, log: &mut Log<'_>) {
        let Some(queue) = &mut self.queue else { return };
        match query {
            Query::Get(key) => self.queries.get(key),
            Query::Purge(request) => self.purge(from, request, log),
            Query::Count(request) => {
                let counts = queue.counts();
                let message = ToEntry::Counted { request, ready: counts.ready, consumers: counts.consumers };
                self.outboxes.to(from).answers.push(message);
            }
            Query::Close { request, if_unused, if_empty } => {
                let closing = self.close(if_unused, if_empty, log);
                self.outboxes.to(from).answers.push(ToEntry::Closed { request, closing });
            }
        }
    }

    fn purge(&mut self, from: Process, request: u64, log: &mut Log<'_>) {
        let Some(queue) = self.queue.as_mut().filter(|_| !self.queries.is_purging(from, request)) else { return };
        // The answer was lost with a link or a leader. Purging again would remove newer messages.
        if let Some(purge) = self.recent_purges.iter().find(|purge| (purge.from, purge.request) == (from, request)) {
            return self.outboxes.to(from).answers.push(ToEntry::Purged { request, messages: purge.messages });
        }
        let purged = RangeSet::from_iter(queue.purge());
        self.purged_so_far += purged.len();
        if self.intake.has_more() {
            // The others may need notices, so they are purged once they have been examined.
            if !purged.is_empty() {
                self.drop_all(purged, Reason::Purged, log);
            }
            return self.queries.push(from, Query::Purge(request), false);
        }
        let messages = std::mem::take(&mut self.purged_so_far);
        self.queries.purge(from, request, messages, purged.clone());
        self.drop_all(purged, Reason::Purged, log);
        if messages > 0 && self.rules.format_3 {
            self.recent_purges.push(Purge { from, request, messages });
            self.recent_purges.drain(..self.recent_purges.len().saturating_sub(RECENT_PURGES));
            self.queries.noting(log.propose(Proposal::Note(Note::Purges(self.recent_purges.clone()))));
        }
        self.answer_purges();
    }

    pub(super) fn set_flow(&mut self, consumer: ConsumerKey, received: u32, flow: &Flow) {
        let Some(queue) = &mut self.queue else { return };
        queue.grant(&consumer, received, flow.credit);
        self.browsers.iter_mut().for_each(|browsers| browsers.readers.grant(&consumer, received, flow.credit));
        self.drains.update(consumer, flow);
    }

    fn settle(&mut self, from: Process, mut offsets: Vec<Offset>, reason: SettleReason, log: &mut Log<'_>) {
        if reason == SettleReason::Rejected && self.rules.dead_letter.is_some() {
            return self.retire_for_client(from, &offsets, Reason::Rejected, log);
        }
        if let Some(queue) = self.queue.as_ref().filter(|queue| queue.has_watched()) {
            let watched: Vec<Offset> = offsets.extract_if(.., |offset| queue.is_watched(offset.0)).collect();
            let reason = if reason == SettleReason::Rejected { Reason::Rejected } else { Reason::Acknowledged };
            self.retire_for_client(from, &watched, reason, log);
        }
        let Some(queue) = &mut self.queue else { return };
        offsets.retain(|offset| {
            // The holder is told of the commit anyway; others have to be listed as askers.
            let holds = queue.holder(offset.0).is_some_and(|holder| holder.key.process == from);
            match queue.settle(offset.0) {
                Leave::Unknown => {
                    // It was settled before and that is committed, so the sender is told immediately.
                    self.outboxes.to(from).settled.push(*offset);
                    false
                }
                leave => {
                    if mutation::on(Mutation::SettleUncommitted) {
                        self.outboxes.to(from).settled.push(*offset);
                    }
                    if !holds {
                        self.settle_waiters.entry(offset.0).or_default().push(from);
                    }
                    leave == Leave::Leaving
                }
            }
        });
        // An earlier leader may still deliver these messages, and a committed settle has to be final.
        if !self.takeover.is_fenced(log.clock.now) {
            let floor = self.takeover.floor;
            let inherited: Vec<Offset> = offsets.extract_if(.., |offset| offset.0 < floor).collect();
            self.postponed_settles.extend((!inherited.is_empty()).then_some((from, inherited, reason)));
        }
        self.propose_settle(from, offsets, reason, log);
    }

    pub(super) fn propose_settle(
        &mut self,
        from: Process,
        offsets: Vec<Offset>,
        reason: SettleReason,
        log: &mut Log<'_>,
    ) {
        if !offsets.is_empty() {
            match reason {
                SettleReason::Acked => self.totals.acked += offsets.len() as u64,
                SettleReason::Rejected => self.totals.discard(Discard::Rejected, offsets.len() as u64),
                _ => {}
            }
            self.traces.all(offsets.iter().copied().map(only), &TraceEvent::Leaves(reason));
            let entry = log.propose(Proposal::Settle { offsets, reason });
            if self.expedite_settles(log) {
                self.queries.returning(from, entry);
            }
        }
    }

    /// Sets the consumers and unacknowledged messages of a process to what its claim says (§6.8). A
    /// claim is the first message in an epoch or on a new link, so nothing older is still on its
    /// way.
    fn claim(&mut self, from: Process, consumers: &[ConsumerSpec], held: &[ClaimedMessage], log: &Log<'_>) {
        let Some(queue) = &mut self.queue else { return };
        self.takeover.claimed(from);
        self.departed.claimed(from);
        self.queries.forget(|process| process == from);
        for key in queue.consumers() {
            if key.process == from && !consumers.iter().any(|spec| spec.key == key) {
                self.is_abandoned |= queue.detach(&key);
            }
        }
        for spec in consumers {
            // This cannot fail: consumers that were attached may stay, and two exclusive consumers
            // were never attached at the same time.
            let _ = queue.attach_with(spec.key, options(spec, &mut self.sites), spec.selector.as_ref());
            self.tags.note(spec, &self.rules, queue);
        }
        let claimed: BTreeMap<u64, u32> = held.iter().map(|held| (held.offset.0, held.count)).collect();
        for (offset, count) in queue.held_by(|key| key.process == from) {
            // The latest delivery of this message never arrived there, so no client has seen it,
            // whatever became of earlier deliveries.
            let vouched = claimed.get(&offset);
            if vouched != Some(&count) && !(vouched.is_some() && mutation::on(Mutation::ClaimAnyDelivery)) {
                queue.release(offset);
            }
        }
        for held in held.iter().filter(|_| !mutation::on(Mutation::ForgetClaims)) {
            queue.claim(held.offset.0, held.consumer, held.count, log.queue_state().count(held.offset));
        }
        if !held.is_empty() {
            self.recipients.add(from);
        }
        self.review_recipients_soon(log.clock.now);
        consumers.iter().for_each(|spec| self.attached(spec, log));
        self.restore_turns(consumers);
    }

    /// Applies the parts of a consumer's description that change while it is attached.
    fn attached(&mut self, spec: &ConsumerSpec, log: &Log<'_>) {
        self.record_consumer(spec, log.clock.now);
        self.note_standing(spec);
        self.set_share(spec.key, spec.share);
        spec.flow.iter().for_each(|flow| self.set_flow(spec.key, 0, flow));
    }
}
