//! Attaches and detaches consumers, and applies their flow control.

use std::collections::BTreeMap;

use warren_queue::{ExclusiveUse, Options, Reason};
use warren_queue_messages::{ClaimedMessage, ConsumeOutcome, ConsumerKey, ConsumerSpec, Flow, ToEntry};
use warren_replication::notes::Notes;
use warren_types::{Moment, NodeId, Process, mutate};

use super::{Dispatch, standings};
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::leader::queue::Shared;
use crate::leader::queue::retirement::leaving_reason;

impl Dispatch {
    /// Attaches a new consumer or browser, and replies with the outcome.
    pub(crate) fn consume(&mut self, from: Process, spec: &ConsumerSpec, shared: &mut Shared, cluster: &Cluster) {
        let is_browser = spec.reading.is_some();
        let is_attached = is_browser || self.attach(spec, shared).is_ok();
        let outcome = if is_attached { ConsumeOutcome::Attached } else { ConsumeOutcome::ExclusiveUse };
        shared.common.outboxes.to(from).consuming.push(ToEntry::Consuming { consumer: spec.key, outcome });
        match is_browser {
            true => self.attach_browser(spec, shared, cluster.settings.window),
            false => self.configure(spec, shared, cluster.now),
        }
    }

    /// Detaches a consumer, a browser or a link of another site. Returns whether it was an attached consumer.
    pub(crate) fn cancel(&mut self, consumer: ConsumerKey, shared: &mut Shared, now: Moment) -> bool {
        self.demand.unsubscribe(&consumer);
        self.detach_browsers(|key| *key == consumer);
        self.recipients.promise_order(now);
        shared.queue.detach(&consumer)
    }

    /// Replaces the consumers and unacknowledged messages of a process by those in its claim (§6.8). A claim is the
    /// first message in an epoch or on a new link, so nothing older is in flight. Returns whether a consumer has left.
    pub(crate) fn claim(
        &mut self,
        from: Process,
        consumers: Vec<ConsumerSpec>,
        held: &[ClaimedMessage],
        shared: &mut Shared,
        log: &Log<'_>,
        cluster: &Cluster,
    ) -> bool {
        let (browsers, consumers): (Vec<_>, Vec<_>) = consumers.into_iter().partition(|spec| spec.reading.is_some());
        let mut has_left = false;
        for key in shared.queue.consumers() {
            if key.process == from && !consumers.iter().any(|spec| spec.key == key) {
                has_left |= shared.queue.detach(&key);
            }
        }
        // This cannot fail: attached consumers may stay, and two exclusive ones were never attached at the same time.
        consumers.iter().for_each(|spec| _ = self.attach(spec, shared));
        let claimed: BTreeMap<u64, u32> = held.iter().map(|held| (held.offset.0, held.count)).collect();
        for (offset, count) in shared.queue.held_by(|key| key.process == from) {
            // Only the latest delivery of this message counts, whatever became of earlier ones.
            let has_arrived = claimed.get(&offset) == Some(&count);
            mutate!(ClaimAnyDelivery: let has_arrived = claimed.contains_key(&offset));
            if !has_arrived {
                warren_types::rare::reached("claim-reveals-lost-delivery");
                shared.queue.release(offset);
            }
        }
        // A rejected message whose dead letter waits takes no room. Its consumer would otherwise lose its turn.
        let is_leaving = |offset| {
            let mut leaving = log.queue_state().notes().into_iter().flat_map(Notes::leaving);
            leaving.any(|(code, offsets)| leaving_reason(code) == Some(Reason::Rejected) && offsets.contains(offset))
        };
        for held in held.iter().filter(|held| !is_leaving(held.offset.0)) {
            mutate!(ForgetClaims: continue);
            warren_types::rare::reached("entry-node-claims-message");
            shared.queue.claim(held.offset.0, held.consumer, held.count, log.queue_state().count(held.offset));
        }
        self.recipients.add_and_review((!held.is_empty()).then_some(from), cluster.now);
        consumers.iter().for_each(|spec| self.configure(spec, shared, cluster.now));
        standings::restore_turns(&consumers, &mut shared.queue);
        self.detach_browsers(|key| key.process == from);
        browsers.iter().for_each(|spec| self.attach_browser(spec, shared, cluster.settings.window));
        has_left
    }

    fn attach(&mut self, spec: &ConsumerSpec, shared: &mut Shared) -> Result<(), ExclusiveUse> {
        let ConsumerSpec { key, prefetch, no_ack, exclusive, priority, .. } = *spec;
        let site = spec.site.as_ref().map(|site| self.sites.number(site));
        let result = shared.queue.attach_with(
            key,
            Options { prefetch, no_ack, exclusive, priority, site },
            spec.selector.as_ref(),
        );
        self.tags.note(spec, &shared.rules, &shared.queue);
        result
    }

    /// Applies the parts of a consumer's description that change while it is attached.
    fn configure(&mut self, spec: &ConsumerSpec, shared: &mut Shared, now: Moment) {
        // A consumer that only waits to become the single active one is not a recipient yet.
        let is_recipient = !shared.rules.single_active || spec.site.is_some();
        self.recipients.add_and_review(is_recipient.then_some(spec.key.process), now);
        standings::restore(spec, shared);
        self.demand.set_share(spec.key, spec.share, &mut shared.queue);
        spec.flow.iter().for_each(|flow| self.set_flow(spec.key, 0, flow, shared));
    }

    /// Replaces a consumer's credit, which was granted after `received` deliveries.
    pub(crate) fn set_flow(&mut self, consumer: ConsumerKey, received: u32, flow: &Flow, shared: &mut Shared) {
        shared.queue.grant(&consumer, received, flow.credit);
        self.browsers.iter_mut().for_each(|browsers| browsers.readers.grant(&consumer, received, flow.credit));
        shared.common.drains.update(consumer, flow);
    }

    /// This many deliveries were written to the consumer's socket.
    pub(crate) fn written(&mut self, consumer: &ConsumerKey, messages: u32, shared: &mut Shared) {
        shared.queue.written(consumer, messages);
        self.browsers.iter_mut().for_each(|browsers| browsers.readers.written(consumer, messages));
    }

    /// Stops the deliveries to a node until it claims again.
    pub(crate) fn suspend(&mut self, node: NodeId, shared: &mut Shared) {
        self.detach_browsers(|key| key.process.node == node);
        let consumers = shared.queue.consumers();
        consumers.iter().filter(|key| key.process.node == node).for_each(|key| shared.queue.suspend(key));
    }
}
