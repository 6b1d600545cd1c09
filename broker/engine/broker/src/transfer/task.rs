//! The mover's task. It collects transfers and confirms, passes them to the mover, and sends its output.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc;
use warren_types::{Process, Session};

use super::mover::{Mover, Outgoing};
use super::{Moves, Reports};
use crate::delivery::events;
use crate::ports::{QueueAccess, Routing};

/// The maximum number of batches per iteration, which limits how long the catalog stays locked.
const MAX_BATCHES: usize = 64;

/// Moves messages until the shards stop. `max_properties_size` is the maximum size in bytes at which a message's
/// properties fit into one frame to a client. `report` passes the results to the leaders on this node.
pub fn run(
    moves: mpsc::UnboundedReceiver<Vec<Moves>>,
    me: Process,
    routing: Arc<dyn Routing>,
    queues: Arc<dyn QueueAccess>,
    max_properties_size: usize,
    report: Box<dyn Fn(Reports) + Send>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    // The box keeps the code in this crate, which is optimized: see docs/internals/decisions/0001-build-profiles.md.
    Box::pin(move_messages(moves, me, routing, queues, max_properties_size, report))
}

async fn move_messages(
    mut moves: mpsc::UnboundedReceiver<Vec<Moves>>,
    me: Process,
    routing: Arc<dyn Routing>,
    queues: Arc<dyn QueueAccess>,
    max_properties_size: usize,
    report: impl Fn(Reports) + Send,
) {
    let session = Session::mover(me);
    let mut mover = Mover::new(session, Arc::clone(&routing), max_properties_size);
    let (to, mut answers) = events::channel(None);
    queues.register(session.connection, to);
    let mut moved = Vec::new();
    let mut answered = Vec::new();
    loop {
        tokio::select! {
            count = moves.recv_many(&mut moved, MAX_BATCHES) => if count == 0 { return },
            first = answers.recv() => {
                let Some(first) = first else { return };
                answered.push(first);
                answered.extend(std::iter::from_fn(|| answers.try_recv()).take(MAX_BATCHES - 1));
            }
        }
        warren_tasks::delays::point("mover").await;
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
