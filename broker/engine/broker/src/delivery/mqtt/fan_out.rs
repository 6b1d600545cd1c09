//! Passes the messages of one turn to the direct subscribers on this node and to the other nodes.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use warren_convert::mqtt::{Publication, for_delivery};
use warren_message::Message;
use warren_mqtt::topic::TopicTree;
use warren_peer::subscribers::Scope;
use warren_types::NodeId;

use super::inbox::Inbox;
use super::peers::advance;
use super::subscribers::{Interest, key};
use super::{Audience, Run, Subscribers};

/// The longest pause of a publisher. Subscribers that still lag afterwards count as blocked.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Completes when the subscribers have caught up with a publisher, or after one second.
pub type Pause = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// The messages that one publisher has for direct subscribers.
#[derive(Debug, Default)]
pub struct Outbox(Vec<(Audience, Vec<Bytes>)>);

impl Outbox {
    /// Adds a message of any format, unless its audience is empty.
    #[inline]
    pub fn push(&mut self, audience: Audience, message: &Message) {
        if !audience.is_empty() {
            self.add(audience, message);
        }
    }

    fn add(&mut self, audience: Audience, message: &Message) {
        let Some(publication) = for_delivery(message) else { return };
        match self.0.last_mut() {
            Some((last, publications)) if *last == audience => publications.push(publication),
            _ => self.0.push((audience, vec![publication])),
        }
    }

    /// Whether it has no messages.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The subscribers and nodes that are behind a publisher.
#[derive(Default)]
pub(super) struct Lag {
    inboxes: FxHashMap<usize, Arc<Inbox>>,
    /// The progress of a node, and the value to wait for.
    pub(super) peers: Vec<(watch::Sender<u64>, u64)>,
}

impl Lag {
    pub(super) fn into_pause(self) -> Option<Pause> {
        if self.inboxes.is_empty() && self.peers.is_empty() {
            return None;
        }
        Some(Box::pin(async move {
            let deadline = Instant::now() + MAX_PAUSE;
            for inbox in self.inboxes.into_values() {
                if timeout_at(deadline, inbox.caught_up()).await.is_err() {
                    inbox.block();
                }
            }
            for (paced, wanted) in self.peers {
                // A frozen node must not pause publishers repeatedly until its link breaks.
                if timeout_at(deadline, paced.subscribe().wait_for(|paced| *paced >= wanted)).await.is_err() {
                    advance(&paced, wanted + UNPACED_BYTES);
                }
            }
        }))
    }
}

/// The bytes that may be sent without a pause to a node that has not replied in time.
const UNPACED_BYTES: u64 = 64 << 20;

type Matches<'a> = SmallVec<[&'a Interest; 4]>;

impl Subscribers {
    /// Sends messages to their subscribers on all nodes. If it returns a pause, the publisher should wait for it before it
    /// sends more. Otherwise the buffers may overflow although their clients are fast enough.
    #[must_use]
    pub fn publish(&self, outbox: Outbox) -> Option<Pause> {
        if outbox.is_empty() {
            return None;
        }
        let state = self.state.read();
        let mut lag = Lag::default();
        for (audience, publications) in &outbox.0 {
            for scope in audience.scopes() {
                let Some(filters) = state.filters_of(&scope.vhost, &scope.exchange) else { continue };
                let mut by_node = FxHashMap::<NodeId, Vec<Bytes>>::default();
                let forward = |node, publication: &Bytes| by_node.entry(node).or_default().push(publication.clone());
                self.deliver(&filters.tree, publications, &mut lag, forward);
                for (node, publications) in by_node {
                    self.count_dropped(
                        state.peers.get(&node).map_or(0, |peer| peer.forward(scope, publications, &mut lag)),
                    );
                }
            }
        }
        lag.into_pause()
    }

    /// Like [`Self::publish`], for a publisher that cannot pause.
    pub(crate) fn publish_now(&self, outbox: Outbox) {
        drop(self.publish(outbox));
    }

    /// Passes messages from another node to the subscribers on this one.
    pub(super) fn deliver_forwarded(&self, scope: &Scope, publications: &[Bytes], lag: &mut Lag) {
        if let Some(filters) = self.state.read().filters_of(&scope.vhost, &scope.exchange) {
            self.deliver(&filters.tree, publications, lag, |_, _| {});
        }
    }

    /// Passes messages to the local subscribers in runs, and calls `forward` once for each message and interested node.
    fn deliver(
        &self,
        tree: &TopicTree<Interest>,
        publications: &[Bytes],
        lag: &mut Lag,
        mut forward: impl FnMut(NodeId, &Bytes),
    ) {
        let mut run = Run::default();
        let mut topic = "";
        let mut matches = Matches::new();
        let mut nodes = SmallVec::<[NodeId; 4]>::new();
        for encoded in publications {
            let Some(publication) = Publication::parse(encoded) else { continue };
            if std::mem::replace(&mut topic, publication.topic) != publication.topic {
                let mut local = Matches::new();
                nodes.clear();
                tree.for_matching_filters(topic, |interest| {
                    local.extend((!interest.inboxes.is_empty()).then_some(interest));
                    nodes.extend_from_slice(&interest.nodes);
                });
                nodes.sort_unstable();
                nodes.dedup();
                if !local.iter().map(|it| std::ptr::from_ref(*it)).eq(matches.iter().map(|it| std::ptr::from_ref(*it)))
                {
                    self.send(&mut run, &matches, lag);
                    matches = local;
                }
            }
            nodes.iter().for_each(|node| forward(*node, encoded));
            if !matches.is_empty() {
                run.push(&publication, encoded);
            }
            if run.is_full() {
                self.send(&mut run, &matches, lag);
            }
        }
        self.send(&mut run, &matches, lag);
    }

    /// Passes a run once to each subscriber of these filters, and begins the next run.
    fn send(&self, run: &mut Run, matches: &[&Interest], lag: &mut Lag) {
        if run.count() == 0 {
            return;
        }
        let run = Arc::new(std::mem::take(run));
        let mut full = 0;
        let push = |inbox: &Arc<Inbox>| {
            let pushed = inbox.push(&run);
            full += u64::from(pushed.is_dropped);
            if pushed.is_lagging {
                lag.inboxes.entry(key(inbox)).or_insert_with(|| Arc::clone(inbox));
            }
        };
        if let [only] = matches {
            only.inboxes.values().for_each(push);
        } else {
            let mut inboxes: Vec<_> = matches.iter().flat_map(|interest| interest.inboxes.values()).collect();
            // The stable sort merges the sorted parts in linear time.
            inboxes.sort_by_key(|inbox| key(inbox));
            inboxes.dedup_by_key(|inbox| key(inbox));
            inboxes.into_iter().for_each(push);
        }
        self.count_dropped(full * run.count() as u64);
    }

    fn count_dropped(&self, messages: u64) {
        if messages > 0 {
            self.dropped.fetch_add(messages, Relaxed);
        }
    }
}
