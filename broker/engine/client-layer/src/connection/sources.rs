//! Polls the sources of a connection's events.

use std::pin::pin;
use std::task::{Context, Poll, ready};

use tokio::time::Instant;

use super::{CloseReason, Connection, Event, ReportRequest};
use crate::mailbox::Request;

#[derive(Clone, Copy)]
enum Deadline {
    Probe,
    Quota,
    Timeouts,
    Barrier,
    Token,
    Transaction,
}

impl Connection {
    /// Polls for the next event. After a turn, it must be called again before the task waits.
    pub(crate) fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        const GROUPS: u8 = 4;
        // Polling resumes behind the group that was ready last, so that a busy group cannot starve the others.
        for _ in 0..GROUPS {
            self.last_group = (self.last_group + 1) % GROUPS;
            let event = match self.last_group {
                0 => self.poll_queues(cx),
                1 => self.poll_requested(cx),
                2 => self.poll_deadlines(cx),
                _ => self.poll_background(cx),
            };
            if event.is_ready() {
                return event;
            }
        }
        Poll::Pending
    }

    fn poll_queues(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        let Some(receiver) = &mut self.context.queue_events else { return Poll::Pending };
        // The channel closes only when the node is stopping, which is an event of its own.
        let Some(events) = ready!(receiver.poll_recv(cx)) else { return Poll::Pending };
        self.context.refresh();
        Poll::Ready(Event::Queues(self.context.channel_events(events)))
    }

    /// Polls the sources that exist only after a command of the client. Direct replies are last, because only they are unlimited.
    fn poll_requested(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Some(renewal) = &mut self.renewal
            && let Poll::Ready(verified) = renewal.as_mut().poll(cx)
        {
            return Poll::Ready(Event::TokenRenewed(self.on_token_verified(verified)));
        }
        let has_room = self.has_room();
        let context = &mut self.context;
        if context.pause.take_if(|pause| pause.as_mut().poll(cx).is_ready()).is_some() {
            return Poll::Ready(Event::Alarm);
        }
        if context.has_delayed_fanout && context.poll_fanouts(cx).is_ready() {
            return Poll::Ready(Event::Alarm);
        }
        while !context.proposals.is_empty()
            && let Poll::Ready(joined) = context.proposals.poll_join_next(cx)
        {
            if let Some(Ok(result)) = joined {
                context.refresh();
                return Poll::Ready(Event::Proposal(result));
            }
        }
        match &mut context.inbox {
            // The inbox keeps the waker when the future is dropped.
            Some(inbox) if has_room => pin!(inbox.next()).poll(cx).map(Event::DirectReply),
            Some(inbox) => {
                inbox.park(cx, &context.clients.settings.spool);
                Poll::Pending
            }
            None => Poll::Pending,
        }
    }

    fn earliest_deadline(&mut self) -> Option<(Instant, Deadline)> {
        let mut earliest = None;
        let mut consider = |at: Option<Instant>, deadline| {
            if let Some(at) = at.filter(|at| earliest.is_none_or(|(other, _)| *at < other)) {
                earliest = Some((at, deadline));
            }
        };
        consider(self.alarm.next_probe(), Deadline::Probe);
        consider(self.alarm.throttle.check_at(), Deadline::Quota);
        consider(self.context.next_timeout_check, Deadline::Timeouts);
        consider(self.context.barrier_deadline, Deadline::Barrier);
        consider(self.token_expiry, Deadline::Token);
        consider(self.alarm.transaction_deadline(|| self.context.has_costly_transaction()), Deadline::Transaction);
        earliest
    }

    fn poll_deadlines(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        loop {
            let (at, deadline) = self.earliest_deadline().unzip();
            ready!(self.timer.poll(cx, at));
            if let Some(event) = deadline.and_then(|deadline| self.on_deadline(deadline)) {
                return Poll::Ready(event);
            }
        }
    }

    /// Clears or postpones a deadline that has passed.
    #[cold]
    fn on_deadline(&mut self, deadline: Deadline) -> Option<Event> {
        match deadline {
            Deadline::Probe => {
                self.alarm.on_probe();
                Some(Event::Probe)
            }
            Deadline::Quota => {
                self.context.refresh_account();
                self.alarm.throttle.poll(&mut self.context.account).then_some(Event::Alarm)
            }
            Deadline::Timeouts => self.context.next_timeout_check.take().map(|_| Event::CheckTimeouts),
            Deadline::Barrier => self.context.barrier_deadline.take().map(|_| Event::BarrierTimeout),
            Deadline::Transaction => {
                self.alarm.clear_transaction_deadline();
                let reason = "open transactions do not fit into the node's memory: retry, or commit more often";
                Some(Event::Close(CloseReason::Forced(reason.to_owned())))
            }
            Deadline::Token => self.is_token_expired().then_some(Event::Close(CloseReason::TokenExpired)),
        }
    }

    /// Polls the sources that every connection has and that are rarely ready. Skipping them is safe: each keeps its waker
    /// between polls, and none is polled elsewhere. Only the idle timer depends on the turns.
    fn poll_background(&mut self, cx: &Context<'_>) -> Poll<Event> {
        let transferred = self.received + self.sent;
        let Self { context, requests, alarm, ticks, idle, stop, background, .. } = self;
        if idle.needs_timer(transferred) {
            background.reset();
        }
        background.poll(cx, |cx| {
            Poll::Ready(if alarm.poll_changed(cx).is_ready() {
                Event::Alarm
            } else if ticks.poll_tick(cx).is_ready() {
                Event::Tick
            } else if idle.poll(cx, transferred).is_ready() {
                context.written.shrink();
                Event::Idle
            } else if let Poll::Ready(request) = requests.poll_next(cx) {
                match request {
                    Request::Report(sender) => Event::Report(ReportRequest(sender)),
                    Request::Close(reason) if context.access.visitor.is_some() => {
                        Event::Close(CloseReason::Redirected(reason))
                    }
                    Request::Close(reason) => {
                        context.is_closed_by_outage = context.clients.has_outage();
                        Event::Close(CloseReason::Forced(reason))
                    }
                }
            } else {
                // Last, because it stays ready.
                ready!(stop.as_mut().poll(cx));
                Event::Close(CloseReason::Shutdown)
            })
        })
    }
}
