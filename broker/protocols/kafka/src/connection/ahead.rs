//! The requests that have arrived behind a slow one. They run in order, because even a heartbeat can depend on the commit
//! before it. Meanwhile, a waiting heartbeat keeps its member's session alive: the member sends no other until it has the
//! response.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::{Instant, sleep};
use warren_kafka::Api;
use warren_kafka::frame::{self, Header};
use warren_kafka::messages::{consumer_group_heartbeat, heartbeat, produce, sasl_handshake};

use crate::dispatch::{Boxed, decode};
use crate::session::Session;

/// The limits of the requests that are read ahead.
const MAX_REQUESTS: usize = 1024;
const MAX_BYTES: usize = 1 << 20;
/// How often a waiting heartbeat extends the session. The shortest session has 6 seconds.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// A request that waits for its turn.
pub(super) struct Queued {
    pub(super) frame: Bytes,
    pub(super) arrival: Instant,
    /// Extends the session, if the request is a heartbeat.
    renewal: Option<Boxed<()>>,
}

#[derive(Default)]
pub(super) struct Ahead {
    frames: VecDeque<Queued>,
    bytes: usize,
}

impl Ahead {
    /// Takes complete frames from the input. A produce request stays there, so that backpressure applies to it. So do a
    /// reauthentication, and a frame above the `limit`, which is reported in its turn.
    pub(super) fn fill(&mut self, session: &Arc<Session>, input: &mut BytesMut, limit: usize) {
        let stays =
            |key: &[u8]| [produce::Request::KEY, sasl_handshake::Request::KEY].iter().any(|it| it.to_be_bytes() == key);
        while self.frames.len() < MAX_REQUESTS && !input.get(frame::PREFIX..frame::PREFIX + 2).is_some_and(stays) {
            let Ok(Some(frame)) = frame::split(input, limit.min(MAX_BYTES - self.bytes)) else { break };
            // Copied, because a slice would keep a whole read buffer in memory.
            let frame = Bytes::copy_from_slice(&frame);
            let renewal = member_of(frame.clone()).map(|member| Box::pin(renew(Arc::clone(session), member)) as _);
            self.bytes += frame.len();
            self.frames.push_back(Queued { frame, arrival: Instant::now(), renewal });
        }
    }

    pub(super) fn pop(&mut self) -> Option<Queued> {
        let queued = self.frames.pop_front()?;
        self.bytes -= queued.frame.len();
        Some(queued)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(super) fn poll_renewals(&mut self, cx: &mut Context<'_>) {
        for Queued { renewal, .. } in &mut self.frames {
            renewal.take_if(|renewal| renewal.as_mut().poll(cx).is_ready());
        }
    }
}

/// The group ID and the member ID of a heartbeat.
fn member_of(frame: Bytes) -> Option<(String, String)> {
    let (header, rest) = Header::parse(frame).ok()?;
    match header.key {
        heartbeat::Request::KEY => decode(&header, rest).ok().map(|it: heartbeat::Request| (it.group_id, it.member_id)),
        consumer_group_heartbeat::Request::KEY => {
            decode(&header, rest).ok().map(|it: consumer_group_heartbeat::Request| (it.group_id, it.member_id))
        }
        _ => None,
    }
}

/// Ends at the first error, which the heartbeat itself will report.
async fn renew(session: Arc<Session>, (group, member): (String, String)) {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        if session.renew_membership(&group, member.clone()).await.is_err() {
            return;
        }
    }
}
