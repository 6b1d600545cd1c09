//! Direct subscribers across nodes. Each node announces the filters that it needs, and announces all of them again when a
//! link comes up. A message crosses the network once per node with a matching filter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use tokio::sync::watch;
use warren_peer::subscribers::{Notice, Scope};
use warren_types::NodeId;

use super::Subscribers;
use super::fan_out::Lag;
use super::subscribers::{Interest, State};
use crate::peer::LinkHandle;

/// The maximum number of filters in one notice.
const MAX_FILTERS: usize = 256;
/// A notice takes no more publications when it has this many bytes.
const NOTICE_BYTES: usize = 128 << 10;
/// Publishers pause when a peer's subscribers are this many bytes behind.
const WINDOW: u64 = 512 << 10;
/// A peer is asked for its progress after this many bytes.
const PACE_INTERVAL: u64 = WINDOW / 4;
/// Publications are dropped while this many bytes wait for a link, which replication also needs.
const MAX_WAITING: usize = 16 << 20;

/// Another node, for as long as its link is up.
pub(super) struct Peer {
    pub(super) link: LinkHandle,
    /// The highest [`State::announced`] that it has confirmed.
    synced: watch::Sender<u64>,
    /// The bytes of the publications that were sent to it, and of those that its subscribers have caught up with.
    sent: AtomicU64,
    paced: watch::Sender<u64>,
}

/// Raises a counter that other tasks wait for.
pub(super) fn advance(counter: &watch::Sender<u64>, to: u64) {
    counter.send_modify(|counter| *counter = to.max(*counter));
}

impl Peer {
    /// Sends publications, and returns the number that it has dropped instead.
    pub(super) fn forward(&self, scope: &Arc<Scope>, publications: Vec<Bytes>, lag: &mut Lag) -> u64 {
        if self.link.waiting() > MAX_WAITING {
            return publications.len() as u64;
        }
        let total = publications.iter().map(|publication| publication.len() as u64).sum();
        let mut notices = Vec::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for publication in publications {
            if bytes >= NOTICE_BYTES {
                notices.push(Notice::Publish(Arc::clone(scope), std::mem::take(&mut batch)));
                bytes = 0;
            }
            bytes += publication.len();
            batch.push(publication);
        }
        notices.push(Notice::Publish(Arc::clone(scope), batch));
        let before = self.sent.fetch_add(total, Relaxed);
        let sent = before + total;
        notices.extend((sent / PACE_INTERVAL > before / PACE_INTERVAL).then_some(Notice::Pace(sent)));
        self.link.send_notices(notices);
        if sent.saturating_sub(WINDOW) > *self.paced.borrow() {
            lag.peers.push((self.paced.clone(), sent - WINDOW));
        }
        0
    }
}

impl Subscribers {
    /// Registers the link to a node when it is up, and announces this node's filters.
    pub fn up(&self, node: NodeId, link: LinkHandle) {
        self.change(|state| {
            for (scope, filters) in state.filters_where(|interest| !interest.inboxes.is_empty()) {
                let notice = |filters: &[String]| Notice::Subscribe(Arc::clone(&scope), filters.to_vec());
                link.send_notices(filters.chunks(MAX_FILTERS).map(notice));
            }
            let synced = watch::Sender::new(0);
            let paced = watch::Sender::new(0);
            state.peers.insert(node, Peer { link, synced, sent: AtomicU64::new(0), paced });
        });
    }

    /// Forgets a node and its filters when its link is broken.
    pub fn down(&self, node: NodeId) {
        self.change(|state| {
            state.peers.remove(&node).inspect(|peer| advance(&peer.paced, u64::MAX));
            for (scope, filters) in state.filters_where(|interest| interest.nodes.contains(&node)) {
                state.withdraw(node, &scope, &filters);
            }
        });
    }

    /// Handles the notices of another node.
    pub fn receive(&self, from: NodeId, notices: Vec<Notice>) {
        let mut lag = Lag::default();
        let link = || self.state.read().peers.get(&from).map(|peer| peer.link.clone());
        let confirm = |counter: fn(&Peer) -> &watch::Sender<u64>, number| {
            self.state.read().peers.get(&from).inspect(|peer| advance(counter(peer), number));
        };
        for notice in notices {
            match notice {
                Notice::Subscribe(scope, filters) => self.change(|state| {
                    for filter in &filters {
                        let nodes = &mut state.add(&scope, filter).nodes;
                        nodes.extend((!nodes.contains(&from)).then_some(from));
                    }
                }),
                Notice::Unsubscribe(scope, filters) => self.change(|state| state.withdraw(from, &scope, &filters)),
                Notice::Sync(number) => link().iter().for_each(|link| link.send_notices([Notice::Synced(number)])),
                Notice::Synced(number) => confirm(|peer| &peer.synced, number),
                Notice::Publish(scope, publications) => self.deliver_forwarded(&scope, &publications, &mut lag),
                Notice::Pace(number) => {
                    let Some(link) = link() else { continue };
                    let reply = move || link.send_notices([Notice::Paced(number)]);
                    match std::mem::take(&mut lag).into_pause() {
                        // The peer's window limits the number of these tasks.
                        Some(pause) => {
                            drop(tokio::spawn(warren_tasks::inherited(async move { (pause.await, reply()) })))
                        }
                        None => reply(),
                    }
                }
                Notice::Paced(number) => confirm(|peer| &peer.paced, number),
            }
        }
    }

    /// Waits until each connected node has confirmed the filters that were announced so far, or has lost its link.
    pub(super) fn sync(&self) -> impl Future<Output = ()> + Send + use<> {
        let state = self.state.read();
        let announced = state.announced;
        let behind = state.peers.values().filter(|peer| *peer.synced.borrow() < announced);
        let ask = |peer: &Peer| {
            peer.link.send_notices([Notice::Sync(announced)]);
            peer.synced.subscribe()
        };
        let confirmations: Vec<_> = behind.map(ask).collect();
        async move {
            for mut synced in confirmations {
                // An error means that the link is down. The next link begins with all filters.
                let _ = synced.wait_for(|synced| *synced >= announced).await;
            }
        }
    }
}

impl State {
    fn filters_where(&self, is_wanted: impl Fn(&Interest) -> bool) -> Vec<(Arc<Scope>, Vec<String>)> {
        let exchanges = self.filters.values().flat_map(|exchanges| exchanges.values());
        let of_exchanges = exchanges.map(|filters| {
            let mut wanted = Vec::new();
            filters.tree.for_each(|filter, interest| wanted.extend(is_wanted(interest).then(|| filter.to_owned())));
            (Arc::clone(&filters.scope), wanted)
        });
        of_exchanges.collect()
    }

    fn withdraw(&mut self, node: NodeId, scope: &Scope, filters: &[String]) {
        for filter in filters {
            self.reduce(scope, filter, |interest| interest.nodes.retain(|other| *other != node));
        }
    }
}
