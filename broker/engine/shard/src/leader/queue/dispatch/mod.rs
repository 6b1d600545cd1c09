//! Delivers messages to consumers, gets, browsers and other sites.
//!
//! A leader delivers only committed messages (§4.2) below a committed watermark (§3), only while its node holds a
//! lease, and only to processes that its log lists as `recipients` (§6.7). The queue chooses the consumer: by priority
//! and then round-robin, within its prefetch and delivery window. Every delivery passes through `delivery`, and those
//! of one turn travel as one message per node. The consumer's connection reports its write, which reopens the window,
//! so memory stays bounded when a client stops reading.

mod browsers;
mod consumers;
mod delivery;
mod demand;
mod recipients;
mod scan;
mod selecting;
mod sites;
mod standings;
mod tags;

use std::ops::ControlFlow::{self, Break, Continue};

use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::ConsumerKey;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_types::{Clock, Offset, mutate};

use super::{Part, Retirement, Shared};
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::leader::{Disconnect, Log};
use crate::settings::Settings;
use crate::wakeup::Wakeup;
use browsers::Browsers;
use demand::Demand;
use recipients::Recipients;
use scan::Scan;
use sites::Sites;
use standings::Standings;
use tags::Tags;

/// The state that a step of dispatch may use.
pub(super) struct Context<'a, 'log> {
    pub(super) shared: &'a mut Shared,
    pub(super) log: &'a mut Log<'log>,
    pub(super) budget: &'a mut Budget,
    pub(super) cluster: &'a Cluster,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Dispatch {
    pub(super) recipients: Recipients,
    /// The highest watermark that was proposed.
    watermark: u64,
    browsers: Option<Box<Browsers>>,
    /// Exists while there are browsers or selective consumers.
    pub(super) scan: Option<Box<Scan>>,
    pub(super) sites: Sites,
    pub(super) demand: Demand,
    pub(super) standings: Standings,
    pub(super) tags: Tags,
}

impl Part for Dispatch {
    fn wakeup(&self, shared: &Shared, clock: Clock) -> Wakeup {
        let queue = &shared.queue;
        let Self { recipients, browsers, sites, standings, watermark: _, scan: _, demand: _, tags: _ } = self;
        // A possible delivery may wait for the lease, whose renewal does not cause a turn.
        let may_deliver = queue.head().is_some() && (queue.has_room() || sites.have_room(queue))
            || sites.have_deliverable(queue)
            || browsers.is_some()
            || queue.is_selecting();
        Wakeup::ticks_if(may_deliver)
            .or_at(standings.due)
            .or_at(recipients.review_due)
            .or_at(shared.prefetch_check(clock.now))
    }

    fn disconnected(&mut self, disconnect: Disconnect<'_>, shared: &mut Shared) {
        match disconnect {
            Disconnect::Link(node) => self.suspend(node, shared),
            Disconnect::Gone(cluster) => {
                self.detach_browsers(|key| cluster.is_gone(key.process));
                self.recipients.review_if_gone(cluster);
            }
        }
    }

    fn inspects_publishes(&self, _: &Shared) -> bool {
        false
    }
}

impl Dispatch {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { recipients: Recipients::new(settings.review_delay), ..Self::default() }
    }

    /// Continues from the committed inherited log.
    pub(super) fn inherit(&mut self, queue: &mut Queue<ConsumerKey>, state: &QueueState) {
        for (offset, site) in state.reserved().iter() {
            mutate!(ForgetReserved: continue);
            queue.inherit_reserved(offset, self.sites.number(site));
        }
        self.watermark = queue.watermark();
        self.standings = Standings::new(queue.next_turn());
    }

    /// Delivers all that can be delivered. Breaks if messages wait for a note of the recipients, whose commit causes
    /// the next turn.
    pub(super) fn run(&mut self, retirement: &Retirement, cx: &mut Context<'_, '_>) -> ControlFlow<()> {
        self.recipients.record(!retirement.transfers.is_idle(), &self.sites, cx);
        let Shared { queue, queries, .. } = &*cx.shared;
        if queue.has_room() || queries.has_gets() || self.sites.have_room(queue) || self.demand.has_subscribers() {
            self.raise_watermark(None, cx);
        }
        let Shared { queue, rules, .. } = &*cx.shared;
        if !self.recipients.may_send(cx.shared, cx.log.queue_state())
            && (queue.head().is_some() || self.sites.have_deliverable(queue))
        {
            return Break(());
        }
        if cx.shared.intake.awaits_bucket() {
            return Continue(());
        }
        // Newer messages must not overtake those that return from the previous single active consumer.
        let awaits_returns =
            rules.single_active && (queue.is_any_returning() || retirement.departed.is_returning(cx.cluster));
        let is_scanning = self.has_browsers() || queue.is_selective();
        cx.serve_gets();
        if !is_scanning {
            self.drop_scan(cx.budget);
        }
        match awaits_returns {
            true => {}
            false if is_scanning => self.deliver_selectively(cx),
            false => cx.serve_consumers(),
        }
        self.sites.serve(cx);
        Continue(())
    }

    /// Delivers the messages from `floor` on, which no earlier leader can have delivered, before the queue is open.
    pub(super) fn run_early(&mut self, floor: u64, cx: &mut Context<'_, '_>) {
        self.recipients.write(&cx.shared.rules, cx.log);
        let may_send = self.recipients.may_send(cx.shared, cx.log.queue_state());
        let queue = &mut cx.shared.queue;
        if queue.floor().is_none() {
            mutate!(DeliverBelowFloor: let floor = 0);
            queue.open_from(floor);
        }
        // Only an open queue expires messages, and an expired one must not be delivered.
        if queue.has_room() && queue.next_due().is_none_or(|due| due > cx.log.time()) {
            self.raise_watermark(None, cx);
            if may_send {
                cx.serve_consumers();
            }
        }
    }

    /// Serves the gets that have just become due, and sends the reports that must follow the turn's deliveries.
    pub(super) fn reply(&mut self, cx: &mut Context<'_, '_>) {
        cx.serve_gets();
        self.demand.report(cx.shared);
        self.standings.report_turns(cx.shared, cx.cluster.now);
        let Shared { queue, common, .. } = &mut *cx.shared;
        let is_drained =
            |key: &ConsumerKey| queue.drain(key) && self.browsers.as_mut().is_none_or(|it| it.readers.drain(key));
        common.drains.report(&mut common.outboxes, is_drained);
    }

    /// Keeps the watermark well ahead of the message `first`, which defaults to the next one. It is raised only on
    /// demand, because after a crash of this node all messages below it count as possibly delivered (§6.8).
    fn raise_watermark(&mut self, first: Option<u64>, cx: &mut Context<'_, '_>) {
        let queue = &cx.shared.queue;
        let ahead = cx.cluster.settings.watermark_ahead;
        let first = first.or_else(|| queue.head()).unwrap_or(queue.next_offset());
        if self.watermark < first + ahead.div_ceil(2) {
            self.watermark = first + ahead;
            cx.log.propose(Proposal::Watermark(Offset(self.watermark)));
            mutate!(DeliverAboveWatermark: cx.shared.queue.set_watermark(self.watermark));
        }
    }

    /// Whether more room at a consumer would cause neither a delivery nor a report.
    pub(super) fn is_drained(&self, Shared { queue, rules, .. }: &Shared) -> bool {
        !(queue.has_ready() || rules.single_active || self.has_browsers() || self.demand.has_subscribers())
            && self.sites.is_empty()
    }

    pub(super) fn has_browsers(&self) -> bool {
        self.browsers.is_some()
    }

    pub(super) fn drop_scan(&mut self, budget: &mut Budget) {
        self.scan.take().into_iter().for_each(|mut scan| scan.evict(budget));
    }
}
