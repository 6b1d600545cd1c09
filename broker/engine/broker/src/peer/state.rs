//! Tracks the streams to and from each peer, and when its link is up. All changes happen under one lock, and shards are
//! notified while it is held. So they observe changes in order, and never receive messages from a stream that has been
//! replaced.

use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::{OwnedSemaphorePermit, watch};
use warren_peer::direct::DirectMessage;
use warren_peer::subscribers::Notice;
use warren_queue_messages::QueueMessage;
use warren_types::{NodeId, Process, QueueId};

use super::LinkEvents;
use super::outgoing::{LinkHandle, SendQueue};

/// The state of a link, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// The other node.
    pub node: NodeId,
    /// The other node's process, once a handshake has identified it.
    pub process: Option<Process>,
    /// Whether the link is up, so that messages go both ways.
    pub up: bool,
    /// The bytes queued for the other node.
    pub waiting: usize,
    /// How often the link has come up so far.
    pub ups: u64,
}

/// The error for a process or stream that has been replaced by a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Stale {
    #[error("the node has already connected with boot number {newer}; this is boot number {}", .process.boot)]
    OlderBoot { process: Process, newer: u64 },
    #[error("the stream has been replaced by another one")]
    Replaced,
}

/// The result of passing a peer's messages to the shards.
pub(super) enum Taken {
    /// They were passed to the shards.
    Yes,
    /// The link is not up yet, so the messages are returned.
    NotYet(Vec<(QueueId, QueueMessage)>, OwnedSemaphorePermit),
}

pub(super) struct Peers {
    pub(super) events: Arc<dyn LinkEvents>,
    peers: Mutex<FxHashMap<NodeId, Peer>>,
}

#[derive(Default)]
struct Peer {
    /// The newest known process of the node.
    process: Option<Process>,
    /// Our stream to the process, once it has accepted it.
    outgoing: Option<(u64, Arc<SendQueue>)>,
    /// The process's stream to us, once its hello is accepted.
    incoming: Option<u64>,
    /// Set while the link is up.
    up: Option<LinkHandle>,
    ups: u64,
    streams: u64,
    /// Notifies of every change to the other fields.
    changed: watch::Sender<()>,
}

impl Peers {
    pub(super) fn new(events: Arc<dyn LinkEvents>) -> Self {
        Self { events, peers: Mutex::default() }
    }

    pub(super) fn name(&self, node: NodeId) -> String {
        self.events.name(node)
    }

    /// A process has accepted our stream.
    pub(super) fn outgoing_accepted(&self, process: Process, waiting: Arc<SendQueue>) -> Result<u64, Stale> {
        self.change(process.node, |peer| {
            peer.set_process(process)?;
            peer.streams += 1;
            peer.outgoing = Some((peer.streams, waiting));
            Ok(peer.streams)
        })
    }

    /// A process has opened its stream to us.
    pub(super) fn incoming_opened(&self, process: Process) -> Result<(u64, watch::Receiver<()>), Stale> {
        self.change(process.node, |peer| {
            peer.set_process(process)?;
            peer.streams += 1;
            peer.incoming = Some(peer.streams);
            Ok((peer.streams, peer.changed.subscribe()))
        })
    }

    /// Our stream to a peer has ended.
    pub(super) fn outgoing_ended(&self, node: NodeId, stream: u64) {
        self.change(node, |peer| {
            if peer.outgoing.as_ref().is_some_and(|(current, _)| *current == stream) {
                peer.outgoing = None;
            }
        });
    }

    /// A peer's stream to us has ended.
    pub(super) fn incoming_ended(&self, node: NodeId, stream: u64) {
        self.change(node, |peer| {
            if peer.incoming == Some(stream) {
                peer.incoming = None;
            }
        });
    }

    /// Passes messages from a peer's stream to the shards, if the link is up.
    pub(super) fn messages(
        &self,
        from: Process,
        stream: u64,
        messages: Vec<(QueueId, QueueMessage)>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Taken, Stale> {
        let peers = self.peers.lock();
        let peer = peers.get(&from.node).filter(|peer| peer.incoming == Some(stream)).ok_or(Stale::Replaced)?;
        if peer.up.is_none() {
            return Ok(Taken::NotYet(messages, permit));
        }
        self.events.messages(from, messages, permit);
        Ok(Taken::Yes)
    }

    /// Reports that a peer's stream has become silent, or no longer is.
    pub(super) fn stalled(&self, from: Process, stream: u64, is_stalled: bool) {
        let peers = self.peers.lock();
        if peers.get(&from.node).is_some_and(|peer| peer.incoming == Some(stream) && peer.up.is_some()) {
            self.events.stalled(from, is_stalled);
        }
    }

    /// Passes on direct replies, and publications for direct subscribers. Neither needs the lock.
    pub(super) fn direct(&self, from: Process, replies: Vec<DirectMessage>, traffic: Vec<Notice>) {
        if !replies.is_empty() {
            self.events.direct(from, replies);
        }
        if !traffic.is_empty() {
            self.events.notices(from, traffic);
        }
    }

    /// Passes on notices if the link is up, and otherwise returns them.
    pub(super) fn notices(&self, from: Process, stream: u64, notices: Vec<Notice>) -> Result<Vec<Notice>, Stale> {
        let peers = self.peers.lock();
        let peer = peers.get(&from.node).filter(|peer| peer.incoming == Some(stream)).ok_or(Stale::Replaced)?;
        if peer.up.is_none() {
            return Ok(notices);
        }
        self.events.notices(from, notices);
        Ok(Vec::new())
    }

    pub(super) fn view(&self) -> Vec<LinkView> {
        let peers = self.peers.lock();
        let mut views: Vec<LinkView> = peers
            .iter()
            .map(|(node, peer)| LinkView {
                node: *node,
                process: peer.process,
                up: peer.up.is_some(),
                waiting: peer.outgoing.as_ref().map_or(0, |(_, waiting)| waiting.bytes()),
                ups: peer.ups,
            })
            .collect();
        views.sort_unstable_by_key(|view| view.node);
        views
    }

    /// Changes a peer's streams, and notifies the shards if the link goes up or down. When one of a link's two streams
    /// ends or is replaced, the link is down, and the other stream is closed too. Otherwise it could deliver old
    /// messages after the next link has come up (§6.8). So no stream is ever shared by two links.
    fn change<T>(&self, node: NodeId, change: impl FnOnce(&mut Peer) -> T) -> T {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        let before = peer.process;
        let streams = peer.pair();
        let result = change(peer);
        if peer.pair() != streams {
            if let Some((link, process)) = peer.up.take().zip(before) {
                link.close();
                peer.end(streams);
                self.events.down(process);
            }
            if let (Some((_, waiting)), Some(_), Some(process)) = (&peer.outgoing, peer.incoming, peer.process) {
                let link = LinkHandle::new(waiting.clone());
                peer.up = Some(link.clone());
                peer.ups += 1;
                self.events.up(process, link);
            }
        }
        peer.changed.send_replace(());
        result
    }
}

impl Peer {
    /// Records a peer's process. A newer process replaces the known one, and an older one is rejected. Boots on
    /// different disks cannot be ordered: the last to connect wins here, and the catalog decides which one belongs to
    /// the cluster (§5.5).
    fn set_process(&mut self, process: Process) -> Result<(), Stale> {
        let Some(known) = self.process.replace(process) else { return Ok(()) };
        if known == process {
            return Ok(());
        }
        if known.incarnation == process.incarnation && known.boot > process.boot {
            self.process = Some(known);
            return Err(Stale::OlderBoot { process, newer: known.boot.0 });
        }
        self.outgoing = None;
        self.incoming = None;
        Ok(())
    }

    /// Closes whichever of these two streams still exist.
    fn end(&mut self, (outgoing, incoming): (Option<u64>, Option<u64>)) {
        if let Some((_, waiting)) = self.outgoing.take_if(|(stream, _)| Some(*stream) == outgoing) {
            waiting.reset();
        }
        // An incoming stream that is no longer current ends itself when its next messages arrive.
        self.incoming.take_if(|stream| Some(*stream) == incoming);
    }

    fn pair(&self) -> (Option<u64>, Option<u64>) {
        (self.outgoing.as_ref().map(|(stream, _)| *stream), self.incoming)
    }
}
