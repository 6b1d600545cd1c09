//! The peers' streams to this node: checks their hello, and passes their messages to the shards.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use warren_memory::Purpose;
use warren_peer::link::direct::Kind;
use warren_peer::link::{Direct, Hello, LinkAnswer, Turn};
use warren_peer::subscribers::{self, Notice};
use warren_peer::turns::{Decoder, Frame};
use warren_peer::{direct, messages};
use warren_types::{NodeId, Process};

use super::state::{Stale, Taken};
use super::{Inner, PROTOCOL, Weight};

/// A peer's stream to this node. Dropping it reports its end.
pub(super) struct Incoming {
    links: Arc<Inner>,
    from: Process,
    stream: u64,
    changed: watch::Receiver<()>,
    /// Bounds the bytes from this peer that wait in the shards' mailboxes.
    window: Arc<Semaphore>,
    decoder: Decoder,
}

impl Incoming {
    /// Accepts a stream based on its first turn. Returns the stream and the response to its hello.
    pub(super) fn admit(links: Arc<Inner>, first: Turn) -> Result<(Self, LinkAnswer), Status> {
        let hello = first.hello.ok_or_else(|| Status::invalid_argument("the first message is not a hello"))?;
        let from = check(&hello, &links)?;
        let (stream, changed) =
            links.peers.incoming_opened(from).map_err(|stale| Status::failed_precondition(stale.to_string()))?;
        let welcome = LinkAnswer { welcome: Some(messages::process_out(links.config.me)), ..LinkAnswer::default() };
        let window = Arc::new(Semaphore::new(links.config.window));
        Ok((Self { links, from, stream, changed, window, decoder: Decoder::default() }, welcome))
    }

    /// Returns a function that reports whether the stream is stalled.
    pub(super) fn stall_reporter(&self) -> impl Fn(bool) + use<> {
        let links = Arc::clone(&self.links);
        let from = self.from;
        let stream = self.stream;
        move |is_stalled| links.peers.stalled(from, stream, is_stalled)
    }

    /// Passes a turn's messages to the shards. Waits while the link is not up, the window is full, or deliveries have no
    /// room. Nothing is read meanwhile, which applies backpressure to the peer.
    pub(super) async fn take(&mut self, mut turn: Frame, attachments: Vec<Bytes>) -> Result<(), Status> {
        if !turn.rest.direct.is_empty() {
            self.take_unqueued(std::mem::take(&mut turn.rest.direct)).await?;
        }
        let Self { links, from, stream, changed, window, decoder } = self;
        let mut decoded = decoder.decode(turn, attachments).map_err(invalid)?;
        if decoded.is_empty() {
            return Ok(());
        }
        warren_tasks::delays::point("peer-messages").await;
        let weight = Weight::of(&decoded);
        if weight.deliveries > 0 {
            links.config.memory.pool(Purpose::Deliveries).room().await;
        }
        let share = u32::try_from(weight.total.min(links.config.window)).unwrap_or(u32::MAX);
        let gone = |_| Status::unavailable("the node is stopping");
        let mut permit = window.clone().acquire_many_owned(share).await.map_err(gone)?;
        loop {
            changed.mark_unchanged();
            match links.peers.messages(*from, *stream, decoded, permit).map_err(stale)? {
                Taken::Yes => return Ok(()),
                Taken::NotYet(messages, returned) => {
                    decoded = messages;
                    permit = returned;
                }
            }
            changed.changed().await.map_err(removed)?;
        }
    }

    /// Passes on direct replies and notices. Changes of filters wait until the link is up, because they end with it.
    async fn take_unqueued(&mut self, messages: Vec<Direct>) -> Result<(), Status> {
        let mut replies = Vec::new();
        let mut notices = Vec::new();
        for message in messages {
            match message.kind {
                Some(Kind::Notice(notice)) => notices.push(subscribers::decode(notice).map_err(invalid)?),
                _ => replies.push(direct::decode(message).map_err(invalid)?),
            }
        }
        let (traffic, mut changes): (Vec<_>, _) = notices.into_iter().partition(Notice::is_traffic);
        self.links.peers.direct(self.from, replies, traffic);
        while !changes.is_empty() {
            self.changed.mark_unchanged();
            changes = self.links.peers.notices(self.from, self.stream, changes).map_err(stale)?;
            if !changes.is_empty() {
                self.changed.changed().await.map_err(removed)?;
            }
        }
        Ok(())
    }
}

fn invalid(error: messages::MessageError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stale(error: Stale) -> Status {
    Status::aborted(error.to_string())
}

fn removed(_: watch::error::RecvError) -> Status {
    Status::aborted("the peer was removed from the cluster")
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.links.peers.incoming_ended(self.from.node, self.stream);
    }
}

/// Validates a hello and returns the peer's process. The hello must name this cluster and this node.
fn check(hello: &Hello, links: &Inner) -> Result<Process, Status> {
    let me = links.config.me;
    if hello.protocol != PROTOCOL {
        return Err(Status::failed_precondition(format!(
            "this node uses protocol version {}, not {}",
            PROTOCOL, hello.protocol
        )));
    }
    if hello.cluster != links.config.cluster.0 {
        let theirs = warren_store::ClusterId(hello.cluster);
        return Err(Status::failed_precondition(format!(
            "this node belongs to cluster {}, not to {theirs}",
            links.config.cluster
        )));
    }
    if hello.to != me.node.0 {
        let [own, wanted] = [me.node, NodeId(hello.to)].map(|node| links.peers.name(node));
        return Err(Status::failed_precondition(format!("this is {own}, not {wanted}")));
    }
    match hello.from.map(messages::process_in) {
        Some(from) if from.node != me.node => Ok(from),
        Some(_) => Err(Status::failed_precondition("two nodes have the same name")),
        None => Err(Status::invalid_argument("the hello names no process")),
    }
}
