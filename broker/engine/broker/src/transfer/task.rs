//! The mover's task. It collects what has arrived, lets the mover process it, and sends the results.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc;
use warren_replication::types::{Process, Session};

use super::mover::{Mover, Outgoing};
use super::{Moves, Reports};
use crate::ports::{QueueAccess, Routing};

/// The mover's connection number on this node. Those of clients count up from 1.
const CONNECTION: u64 = u64::MAX;
/// The most batches to process at once, which limits how long the catalog stays locked.
const MOST: usize = 64;

/// Moves messages until the shards are gone. `longest_properties` is the number of octets that a
/// message's properties may have to fit into one frame to a client. `report` informs the
/// leaders on this node.
pub async fn run(
    mut moves: mpsc::UnboundedReceiver<Vec<Moves>>,
    me: Process,
    routing: Arc<dyn Routing>,
    queues: Arc<dyn QueueAccess>,
    longest_properties: usize,
    report: impl Fn(Reports) + Send,
) {
    let session = Session::new(me, CONNECTION, 0, 0);
    let mut mover = Mover::new(session, Arc::clone(&routing), longest_properties);
    let (to, mut answers) = mpsc::unbounded_channel();
    queues.register(CONNECTION, to);
    let (mut moved, mut answered) = (Vec::new(), Vec::new());
    loop {
        tokio::select! {
            count = moves.recv_many(&mut moved, MOST) => if count == 0 { return },
            count = answers.recv_many(&mut answered, MOST) => if count == 0 { return },
        }
        let now = Instant::now();
        {
            let catalog = queues.catalog();
            moved.drain(..).for_each(|moves| mover.moves(&catalog, now, moves));
            answered.drain(..).for_each(|events| mover.answers(&catalog, now, events));
        }
        let Outgoing { publishes, outbox, reports } = mover.take();
        routing.subscribers().publish_now(outbox);
        if !publishes.is_empty() {
            queues.submit(publishes);
        }
        if !reports.is_empty() {
            report(reports);
        }
    }
}
