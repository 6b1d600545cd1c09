//! Routes the requests of entry nodes to the parts, immediately or as soon as the takeover allows (§6.4).

use warren_message::COUNTS_ANNOTATION;
use warren_queue::Cause;
use warren_queue_messages::{ONLY_WAITS, ToEntry, ToLeader};
use warren_types::Process;

use super::admission::{self, Admission};
use super::queries::{Close, Query};
use super::{Blocker, Leader};
use crate::cluster::Cluster;
use crate::leader::Log;

impl Leader {
    /// Handles a message that an entry node has sent to this epoch's leader.
    pub(crate) fn message(&mut self, from: Process, message: ToLeader, log: &mut Log<'_>, cluster: &Cluster) {
        let shared = &mut self.shared;
        match message {
            ToLeader::Publish { .. } | ToLeader::Block(_) | ToLeader::EndSession { .. } => {
                self.admit(log, cluster, |admission, cx| admission.accept(message, cx));
            }
            ToLeader::Written { consumer, messages } => self.dispatch.written(&consumer, messages, shared),
            ToLeader::Named { request, named } => {
                shared.common.named_request((from, request, *named), &shared.rules, log)
            }
            ToLeader::Claim { .. } => {
                // The claim replaces everything that this process sent before. Its open requests follow.
                shared.common.waiting.retain(|(process, _)| *process != from);
                self.takeover.stale_claims.remove(&from.node);
                shared.common.waiting.push_back((from, message));
                self.process_waiting(log, cluster);
            }
            message if self.shared.common.waiting.is_empty() && self.prepare(&message, log, cluster) => {
                self.handle(from, message, log, cluster);
            }
            message => self.shared.common.waiting.push_back((from, message)),
        }
    }

    /// Runs a step of admission.
    pub(super) fn admit(
        &mut self,
        log: &mut Log<'_>,
        cluster: &Cluster,
        step: impl FnOnce(&mut Admission, &mut admission::Context<'_, '_>),
    ) {
        let Self { shared, takeover, admission, retirement, lifecycle, .. } = self;
        step(
            admission,
            &mut admission::Context { shared, takeover, retirement, lifecycle, log, settings: &cluster.settings },
        );
    }

    /// Returns whether a request may be handled now. While a consumer waits for its note, so do all later requests.
    fn prepare(&mut self, message: &ToLeader, log: &mut Log<'_>, cluster: &Cluster) -> bool {
        if !self.may_handle(message, cluster) {
            return false;
        }
        if matches!(message, ToLeader::Consume { spec } if spec.reading.is_none() && spec.site.is_none()) {
            self.lifecycle.expect_consumer(&self.shared, log);
        }
        !self.lifecycle.is_noting_consumer()
    }

    fn may_handle(&self, message: &ToLeader, cluster: &Cluster) -> bool {
        match (message, self.blocker(cluster)) {
            // A share or credit must not overtake its consumer.
            (ToLeader::Consume { .. } | ToLeader::Share { .. } | ToLeader::Flow { .. }, None) => {
                !self.lifecycle.is_closed()
            }
            (_, None) => true,
            (ToLeader::Claim { .. }, Some(blocker)) => blocker != Blocker::Log,
            (ToLeader::Settle { .. }, Some(blocker)) => {
                blocker == Blocker::Claims || self.takeover.delivers_early(&self.shared, cluster)
            }
            (
                ToLeader::Return { .. } | ToLeader::Release { .. } | ToLeader::Annotate { .. } | ToLeader::Decline(_),
                Some(blocker),
            ) => blocker == Blocker::Claims,
            _ => false,
        }
    }

    /// Handles the waiting requests that are allowed now.
    pub(super) fn process_waiting(&mut self, log: &mut Log<'_>, cluster: &Cluster) {
        for _ in 0..self.shared.common.waiting.len() {
            let Some((from, message)) = self.shared.common.waiting.pop_front() else { return };
            if self.prepare(&message, log, cluster) {
                self.handle(from, message, log, cluster);
                if self.takeover.stale_claims.remove(&from.node) {
                    self.dispatch.suspend(from.node, &mut self.shared);
                }
            } else {
                self.shared.common.waiting.push_back((from, message));
            }
        }
    }

    fn handle(&mut self, from: Process, message: ToLeader, log: &mut Log<'_>, cluster: &Cluster) {
        let Self { shared, takeover, dispatch, retirement, lifecycle, .. } = self;
        let is_use = matches!(message, ToLeader::Get { .. })
            || matches!(message, ToLeader::Count { request } if request & ONLY_WAITS == 0);
        if is_use && !lifecycle.is_closed() {
            lifecycle.touch(cluster.now);
            lifecycle.note_usage(shared, log);
        }
        match message {
            ToLeader::Claim { consumers, held, declined, .. } => {
                takeover.fence.claimed(from);
                retirement.departed.claimed(from);
                shared.queries.forget(|process| process == from);
                lifecycle.claimed(from, dispatch.claim(from, consumers, &held, shared, log, cluster));
                declined.iter().for_each(|declined| retirement.decline(from, declined, shared, log));
            }
            ToLeader::Decline(declined) => retirement.decline(from, &declined, shared, log),
            ToLeader::Consume { spec } => {
                dispatch.consume(from, &spec, shared, cluster);
                // A browser does not count as use.
                if spec.reading.is_none() {
                    lifecycle.consumer_arrived(shared, log);
                }
            }
            ToLeader::Cancel { consumer, arrived } => {
                if let Some(arrived) = arrived.filter(|_| shared.queue.sole_consumer() == Some(consumer)) {
                    retirement.return_in_flight(consumer, &arrived, shared, log);
                }
                lifecycle.consumer_left(dispatch.cancel(consumer, shared, cluster.now));
            }
            ToLeader::Share { consumer, share } => dispatch.demand.set_share(consumer, share, &mut shared.queue),
            ToLeader::Flow { consumer, received, flow } => dispatch.set_flow(consumer, received, &flow, shared),
            ToLeader::Settle { offsets, reason } => {
                dispatch.sites.count_moved(&offsets, &shared.queue);
                retirement.settle(from, offsets, reason, takeover, shared, log);
            }
            ToLeader::Return { offsets, unused, is_excusable } => {
                retirement.requeue(from, offsets, Cause::new(unused, is_excusable), shared, log);
            }
            ToLeader::Release { offsets } => {
                for (offset, count) in offsets {
                    if shared.queue.holder(offset.0).is_some_and(|it| (it.key.process, it.count) == (from, count)) {
                        shared.queue.release(offset.0);
                        retirement.retries.released(offset, shared, log);
                    }
                }
            }
            ToLeader::Annotate { offset, annotations } => {
                if shared.queue.holder(offset.0).is_some_and(|holder| holder.key.process == from && !holder.leaving) {
                    retirement.retries.request(offset, cluster.settings.codec.redelivery_time(&annotations));
                    if annotations.iter().any(|(name, _)| name == COUNTS_ANNOTATION) {
                        retirement.retries.releasing(offset, shared, log);
                    }
                    shared.annotations.add(offset, annotations, log);
                }
            }
            ToLeader::Get { key } => shared.queries.push(from, Query::Get(key), shared.queue.head().is_none()),
            ToLeader::Purge { request } => shared.queries.push(from, Query::Purge(request), false),
            ToLeader::Count { request } => shared.queries.push(from, Query::Count(request), false),
            ToLeader::Close { request, if_unused, if_empty } => {
                let close = Close { request, if_unused, if_empty, received_at: cluster.now };
                shared.queries.push(from, Query::Close(close), false);
            }
            // Only streams are acknowledged by count, or fetched from.
            ToLeader::Acknowledged { .. } | ToLeader::Fetch { .. } => {}
            // These never wait.
            ToLeader::Publish { .. }
            | ToLeader::Block(_)
            | ToLeader::EndSession { .. }
            | ToLeader::Written { .. }
            | ToLeader::Named { .. } => {}
        }
    }

    /// Answers the queries that are due, or starts the work that their answers need.
    pub(super) fn answer_queries(&mut self, log: &mut Log<'_>) {
        let Self { shared, retirement, lifecycle, .. } = self;
        let queue = &shared.queue;
        // A consumer gets the next message as soon as the watermark is committed, so that message must not be counted.
        if !shared.rules.standby && queue.has_room() && queue.head().is_some_and(|head| head >= queue.watermark()) {
            return;
        }
        for (from, query) in shared.queries.due(lifecycle.is_deleting(queue)) {
            match query {
                Query::Get(key) => shared.queries.get(key),
                Query::Purge(request) => retirement.purge(from, request, shared, log),
                Query::Count(request) => {
                    let counts = shared.counts();
                    let answer = ToEntry::Counted { request, ready: counts.ready, consumers: counts.consumers };
                    shared.common.outboxes.to(from).answers.push(answer);
                }
                Query::Close(close) => match lifecycle.close(close, retirement, shared, log) {
                    Some(closing) => {
                        let answer = ToEntry::Closed { request: close.request, closing };
                        shared.common.outboxes.to(from).answers.push(answer);
                    }
                    None => shared.queries.push(from, query, false),
                },
            }
        }
    }
}
