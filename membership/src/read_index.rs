//! Brings this node's catalog up to date on demand, without a write: the Raft leader returns an index that a majority
//! has confirmed after the request, and the node waits until it has applied that index. Concurrent callers share a request.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::core::Core;
use crate::raft_leader::Denied;
use crate::service::to_wire;

/// How long a caller waits. It is short, so that the failure of the Raft leader delays reads only briefly.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The callers that wait for the next request.
#[derive(Default)]
pub(crate) struct Readers {
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    arrived: Notify,
}

impl Readers {
    /// Whether the node has applied everything that was committed before the call.
    pub(crate) async fn catch_up(&self) -> bool {
        let (done, is_done) = oneshot::channel();
        self.waiting.lock().push(done);
        self.arrived.notify_one();
        matches!(timeout(TIMEOUT, is_done).await, Ok(Ok(())))
    }
}

/// Serves the [`Readers`]. A failed request is not repeated, because its callers have another way to read.
pub(crate) async fn serve(core: Arc<Core>) {
    let readers = core.proposals.readers();
    loop {
        readers.arrived.notified().await;
        let waiting = std::mem::take(&mut *readers.waiting.lock());
        if !waiting.is_empty() && matches!(timeout(TIMEOUT, request(&core)).await, Ok(Ok(()))) {
            waiting.into_iter().for_each(|done| _ = done.send(()));
        }
    }
}

async fn request(core: &Core) -> Result<(), Denied> {
    let leader = core.leader().ok_or(Denied::NotLeader)?;
    let index = if leader == core.node() {
        core.handles.read_index().await?
    } else {
        let mut client = core.peers.client(leader).map_err(|error| Denied::Unavailable(error.to_string()))?;
        client.read_index(to_wire(core.process(), Some(core.peers.header(leader)))).await?.into_inner().read_index
    };
    core.catalog.await_applied(index).await;
    Ok(())
}
