//! Fetch. Leader epochs in requests are not checked, because any node serves any partition and only committed records
//! are visible.
//!
//! - `sessions.rs` implements fetch sessions (KIP-227), and limits what a node keeps between requests
//! - `cursors.rs` tracks a consumer's partitions, and finds those that have changed
//! - `reading.rs` reads these partitions for one request

mod cursors;
mod reading;
mod sessions;

use warren_client_layer::streams::Isolation;
use warren_kafka::messages::fetch::{Request, Response};

use crate::session::Call;
use reading::Reading;
pub(crate) use sessions::{FetchSessions, MAX_NODE_PARTITIONS};

/// The isolation that a request's `isolation_level` asks for.
pub(crate) fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::Committed } else { Isolation::Uncommitted }
}

pub(crate) async fn fetch(Call { session, version, .. }: Call, request: Request) -> Response {
    let mut state = match session.fetches.begin(&session, &request, version) {
        Ok(state) => state,
        Err(error_code) => return Response { error_code, ..Response::default() },
    };
    let is_kept = state.is_kept();
    state.cursors.refresh(&session).await;
    let memory = session.server.clients.settings().spool.pool();
    let responses = Reading::new(&mut state.cursors, &request, is_kept, memory).run().await;
    Response { session_id: session.fetches.end(state), responses, ..Response::default() }
}
