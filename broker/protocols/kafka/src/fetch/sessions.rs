//! Fetch sessions (KIP-227). After a full request, a client names only the partitions whose offsets have changed, and
//! receives only those with news.
//!
//! A session belongs to its connection, so no other client can read or close it. Clients start a new session when they
//! reconnect. The cursors of a client without sessions are kept too, because its next request will have mostly the same
//! partitions.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use warren_kafka::ErrorCode;
use warren_kafka::messages::fetch::Request;

use super::cursors::Cursors;
use super::reading::may_wait;
use crate::session::Session;

/// The maximum number of partitions that are kept between requests, for all connections of a node and for one.
pub(crate) const MAX_NODE_PARTITIONS: usize = 200_000;
const MAX_PARTITIONS: usize = 20_000;
/// No topic has a longer name. The limit bounds the memory for the names of unknown topics.
const MAX_NAME: usize = 255;
/// A session is evicted after this time without a request.
const MAX_IDLE: Duration = Duration::from_secs(120);

/// The session ID that stands for none.
const NO_SESSION: i32 = 0;
/// The epochs of a full request that asks for a session, and of one that does not.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;
/// The first version that identifies topics by their IDs.
const TOPIC_ID_VERSION: i16 = 13;

/// Whether a request names all of its partitions.
pub(super) fn is_full(request: &Request) -> bool {
    [INITIAL_EPOCH, FINAL_EPOCH].contains(&request.session_epoch)
}

/// The state that a fetch request leaves for the next one.
pub(super) struct FetchState {
    pub(super) cursors: Cursors,
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    uses_topic_ids: bool,
    /// One permit of the node per cursor; `None` if the state ends with its request.
    permit: Option<OwnedSemaphorePermit>,
}

impl FetchState {
    /// Whether the state outlives the current request.
    pub(super) fn is_kept(&self) -> bool {
        self.permit.is_some()
    }

    /// Adjusts the permit to the cursors, or releases it if they exceed a limit.
    fn reserve(&mut self, session: &Session, request: &Request) {
        let count = self.cursors.count();
        if count > MAX_PARTITIONS || request.topics.iter().any(|wanted| wanted.topic.len() > MAX_NAME) {
            self.permit = None;
        } else if self.permit.as_ref().is_none_or(|permit| permit.num_permits() != count) {
            self.permit = None;
            self.permit = Arc::clone(&session.server.kept_partitions).try_acquire_many_owned(count as u32).ok();
        }
    }
}

/// A connection's fetch state between two requests, with the time of the last response.
#[derive(Default)]
pub(crate) struct FetchSessions(Mutex<Option<(FetchState, Instant)>>);

impl FetchSessions {
    /// Applies a request to the connection's state, and takes the state out until [`Self::end`]. The error is that of
    /// the whole response.
    pub(super) fn begin(&self, session: &Session, request: &Request, version: i16) -> Result<FetchState, ErrorCode> {
        let uses_topic_ids = version >= TOPIC_ID_VERSION;
        if is_full(request) {
            return Ok(self.begin_full(session, request, uses_topic_ids));
        }
        let mut state = self.take_session(request, uses_topic_ids)?;
        state.epoch = state.epoch.checked_add(1).unwrap_or(1);
        state.cursors.update(request);
        if state.cursors.count() == 0 {
            state.permit = None;
            return Ok(state);
        }
        state.reserve(session, request);
        if state.is_kept() { Ok(state) } else { Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND) }
    }

    fn begin_full(&self, session: &Session, request: &Request, uses_topic_ids: bool) -> FetchState {
        let wants_session = request.session_epoch == INITIAL_EPOCH;
        // A single request that does not wait, such as that of a tool, gets the current state of every leader.
        let will_repeat = wants_session || may_wait(request);
        let (mut cursors, permit) = match self.0.lock().take() {
            Some((previous, _)) if will_repeat => (previous.cursors, previous.permit),
            _ => (Cursors::new(session), None),
        };
        cursors.replace(request);
        let id = if wants_session { rand::random_range(1..i32::MAX) } else { NO_SESSION };
        let mut state = FetchState { cursors, id, epoch: 1, uses_topic_ids, permit };
        if will_repeat {
            state.reserve(session, request);
        }
        state
    }

    /// Takes out the session that an incremental request continues. An error leaves the session as it is.
    fn take_session(&self, request: &Request, uses_topic_ids: bool) -> Result<FetchState, ErrorCode> {
        let mut kept = self.0.lock();
        match kept.as_ref().filter(|(state, _)| state.id != NO_SESSION && state.id == request.session_id) {
            Some((state, _)) if state.epoch != request.session_epoch => Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH),
            Some((state, _)) if state.uses_topic_ids != uses_topic_ids => Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR),
            Some(_) => kept.take().map(|(state, _)| state).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND),
            None => Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND),
        }
    }

    /// Keeps the state if possible, and returns the session ID for the response.
    pub(super) fn end(&self, state: FetchState) -> i32 {
        if !state.is_kept() {
            return NO_SESSION;
        }
        let id = state.id;
        *self.0.lock() = Some((state, Instant::now()));
        id
    }

    /// Frees the state of a client that has stopped fetching.
    pub(crate) fn evict_if_idle(&self) {
        self.0.lock().take_if(|(_, used_at)| used_at.elapsed() >= MAX_IDLE);
    }
}
