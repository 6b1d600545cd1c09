//! Forwards changes of the catalog, the lease and the peer connections to the routing table and the shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tracing::info;
use warren_broker::delivery::direct::Direct;
use warren_broker::delivery::mqtt::Subscribers;
use warren_broker::monitoring::counters::ExchangeStats;
use warren_broker::monitoring::events::Events;
use warren_broker::peer::{LinkEvents, LinkHandle};
use warren_broker::routing::Routes;
use warren_broker::shard::Shards;
use warren_broker::sites;
use warren_catalog::{Capability, Change, State, standby};
use warren_http_client::model::Resources;
use warren_membership::{Membership, Observer};
use warren_peer::direct::DirectMessage;
use warren_peer::subscribers::Notice;
use warren_queue::Rules;
use warren_queue_messages::QueueMessage;
use warren_shard::step::{Input, QueueInfo};
use warren_types::{NodeId, Process, QueueId};

/// Forwards changes of the applied catalog to routes and shards, in order.
pub(super) struct CatalogEvents {
    routes: Arc<Routes>,
    shards: Shards,
    /// The queues that the shards know; at the start, those found on disk.
    known: Mutex<BTreeSet<QueueId>>,
    /// Notified whenever a client may have lost the right to be connected.
    users: watch::Sender<()>,
    events: Arc<Events>,
    exchange_stats: Arc<ExchangeStats>,
    /// Whether the shards have the rules of a standby site.
    passive: AtomicBool,
    /// The rules of the last queue. Most queues have the same, and share them.
    rules: Mutex<Arc<Rules>>,
    /// The bandwidth limit for moves whose operation sets none, in bytes per second.
    bandwidth: Option<u64>,
}

impl CatalogEvents {
    pub(super) fn new(
        routes: Arc<Routes>,
        shards: Shards,
        users: watch::Sender<()>,
        events: Arc<Events>,
        exchange_stats: Arc<ExchangeStats>,
        bandwidth: Option<u64>,
    ) -> Self {
        let known = shards.recovered().iter().copied().collect();
        Self {
            routes,
            shards,
            known: Mutex::new(known),
            users,
            events,
            exchange_stats,
            passive: AtomicBool::new(false),
            rules: Mutex::default(),
            bandwidth,
        }
    }

    fn queue(&self, state: &State, queue: QueueId) {
        let Some(record) = state.queue(queue) else { return };
        self.known.lock().insert(queue);
        if state.supports(Capability::Envelopes) {
            self.shards.allow_format_3();
        }
        if state.supports(Capability::Fingerprints) {
            self.shards.allow_format_4();
        }
        self.shards.catalog(Input::Queue(QueueInfo {
            queue,
            assignment: Arc::clone(&record.assignment),
            handover: record.handover,
            avoided: state.avoided(record),
            bypass_floor: state.bypass_floor(record),
            witnesses: record.witnesses.clone(),
            generation: record.generation,
            auto_delete: record.auto_delete,
            rules: self.shared(super::rules::rules(state, queue, record, self.shards.bucket().is_some())),
        }));
    }

    fn shared(&self, rules: Arc<Rules>) -> Arc<Rules> {
        let mut last = self.rules.lock();
        if *last != rules {
            *last = rules;
        }
        Arc::clone(&last)
    }

    /// Must precede the assignments, which make leaders feed the new replicas.
    fn limit_moves(&self, state: &State) {
        let limit = state.balancing().bandwidth().or(self.bandwidth);
        let moves = state.balancing().active().filter(|_| limit.is_some());
        let replicas = moves.flat_map(|step| step.add.iter().map(|node| (step.queue, *node)));
        self.shards.limit_moves(limit, replicas.collect());
    }

    fn lost_sites(&self, state: &State) {
        let lost = sites::lost(state).into_iter().map(Bytes::from).collect();
        self.shards.catalog(Input::LostSites(lost));
    }

    fn deleted(&self, queue: QueueId) {
        self.known.lock().remove(&queue);
        self.shards.catalog(Input::Deleted(queue));
    }
}

impl Observer for CatalogEvents {
    fn reset(&self, state: &State) {
        self.routes.reset(state);
        self.limit_moves(state);
        self.events.update_subscriptions(state);
        self.users.send_replace(());
        let deleted: Vec<QueueId> = self.known.lock().iter().copied().filter(|id| state.was_deleted(*id)).collect();
        deleted.into_iter().for_each(|queue| self.deleted(queue));
        for node in state.nodes() {
            self.shards.catalog(Input::Registered(node.process.node, node.process.boot));
        }
        self.shards.catalog(Input::LeaseExtension(state.lease_extension()));
        self.lost_sites(state);
        self.passive.store(standby::is_passive(state), Relaxed);
        for (queue, _) in state.queues() {
            self.queue(state, queue);
        }
        self.shards.catalog(Input::SnapshotApplied { next_queue: state.next_queue() });
    }

    fn applied(&self, state: &State, changes: &[Change]) {
        self.routes.applied(state, changes);
        self.limit_moves(state);
        self.events.update_subscriptions(state);
        for change in changes {
            match change {
                Change::Queue(queue) => self.queue(state, *queue),
                Change::QueueDeleted { queue, .. } => self.deleted(*queue),
                Change::ExchangeDeleted { vhost, name } => self.exchange_stats.remove(vhost, name),
                Change::Users | Change::Primaries | Change::Policies => {
                    self.users.send_replace(());
                }
                Change::Parameters => {
                    let passive = standby::is_passive(state);
                    if self.passive.swap(passive, Relaxed) != passive {
                        state.queues().for_each(|(queue, _)| self.queue(state, queue));
                    }
                    self.users.send_replace(());
                    self.lost_sites(state);
                }
                Change::LeaseExtension => self.shards.catalog(Input::LeaseExtension(state.lease_extension())),
                Change::NodeForgotten(node) => self.shards.catalog(Input::Forgotten(*node)),
                Change::Node(node, _, boot) => self.shards.catalog(Input::Registered(*node, *boot)),
                _ => {}
            }
        }
    }
}

/// Keeps the shards informed of this node's lease, the live processes and the free disk space, until their sources end.
pub(super) fn follow(membership: &Membership, mut resources: watch::Receiver<Resources>, shards: &Shards) {
    forward(membership.lease(), shards.clone(), |until| Input::Lease(*until));
    forward(membership.live(), shards.clone(), |live| Input::Live(live.clone()));
    let shards = shards.clone();
    warren_tasks::spawn("disk-space", async move {
        // Retained replicas give way well before the alarm blocks publishers.
        let is_low = |resources: &Resources| resources.disk_free / 2 < resources.disk_free_limit;
        let mut was_low = false;
        while resources.wait_for(|resources| is_low(resources) != was_low).await.is_ok() {
            was_low = !was_low;
            shards.catalog(Input::DiskLow(was_low));
        }
    });
}

fn forward<T: Send + Sync + 'static>(
    mut from: watch::Receiver<T>,
    shards: Shards,
    input: impl Fn(&T) -> Input + Send + 'static,
) {
    warren_tasks::spawn("membership-events", async move {
        loop {
            let input = input(&from.borrow_and_update());
            shards.catalog(input);
            if from.changed().await.is_err() {
                return;
            }
            warren_tasks::delays::point("membership-event").await;
        }
    });
}

/// Notifies the shards of connections to other nodes, and membership of those that broke: a
/// killed process resets its connections long before gossip notices its absence (§6.1).
pub(super) struct PeerEvents {
    shards: Shards,
    membership: Membership,
    direct: Arc<Direct>,
    subscribers: Arc<Subscribers>,
    /// The processes that this node is connected to, and receives data from.
    linked: Mutex<BTreeSet<Process>>,
}

impl PeerEvents {
    pub(super) fn new(
        shards: Shards,
        membership: Membership,
        direct: Arc<Direct>,
        subscribers: Arc<Subscribers>,
    ) -> Self {
        Self { shards, membership, direct, subscribers, linked: Mutex::default() }
    }

    fn update_links(&self, change: impl FnOnce(&mut BTreeSet<Process>)) {
        let mut linked = self.linked.lock();
        change(&mut linked);
        self.membership.set_links(linked.iter().map(|process| process.node).collect());
    }
}

impl LinkEvents for PeerEvents {
    fn allowance(&self) -> Duration {
        self.membership.allowance()
    }

    fn name(&self, node: NodeId) -> String {
        self.membership.state().name_of(node)
    }

    fn up(&self, process: Process, link: LinkHandle) {
        self.update_links(|linked| {
            linked.insert(process);
        });
        info!(node = self.name(process.node), "connected to peer");
        self.direct.up(process.node, link.clone());
        self.shards.up(process, link.clone());
        self.subscribers.up(process.node, link);
    }

    fn down(&self, process: Process) {
        self.update_links(|linked| {
            linked.remove(&process);
        });
        info!(node = self.name(process.node), "disconnected from peer");
        self.direct.down(process.node);
        self.shards.down(process);
        self.membership.suspect(process);
        self.subscribers.down(process.node);
    }

    fn stalled(&self, process: Process, is_stalled: bool) {
        self.update_links(|linked| {
            _ = if is_stalled { linked.remove(&process) } else { linked.insert(process) };
        });
    }

    fn messages(&self, from: Process, messages: Vec<(QueueId, QueueMessage)>, room: OwnedSemaphorePermit) {
        self.shards.messages(from, messages, room);
    }

    fn direct(&self, from: Process, messages: Vec<DirectMessage>) {
        self.direct.messages(from.node, messages);
    }

    fn notices(&self, from: Process, notices: Vec<Notice>) {
        self.subscribers.receive(from.node, notices);
    }
}
