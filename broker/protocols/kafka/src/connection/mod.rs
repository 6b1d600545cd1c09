//! One connection. Responses keep the order of their requests, and only produce requests overlap.

mod ahead;
mod login;
mod token;
mod wire;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};
use warren_client_layer::connection::{Connection, Event};
use warren_client_layer::driver::{Driver, Input, Priority, StateMachine};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::{Advertisement, Settings};
use warren_kafka::frame;

use crate::Server;
use crate::dispatch::{self, Boxed, Job, Reply};
use crate::error::Fault;
use crate::session::Session;
use ahead::Ahead;
use login::Login;
use token::Reauthentication;
use wire::Wire;

/// The maximum number of produce requests that wait for their commit. The publish budget limits their size.
const MAX_IN_FLIGHT: usize = 1024;

/// Logs a client in. Returns `None` after it was rejected or has disconnected.
pub(crate) async fn open(
    server: Arc<Server>,
    advertised: Arc<Advertisement>,
    mut driver: Driver,
    handshake: Handshake,
) -> Option<(Driver, Box<Open>)> {
    let mut wire = Wire::default();
    let mut login = Login::new(&server, &handshake, &mut driver, &mut wire);
    let timely = handshake.with_timeout(login.run()).await;
    let is_presumed = timely.is_none();
    let outcome = match timely {
        Some(outcome) => outcome,
        None if login.may_be_idle() => handshake.with_timeout(login.without_sasl()).await?,
        None => return None,
    };
    match outcome {
        Ok(mut connection) => {
            connection.expect_retries();
            let session = Arc::new(Session::new(server, advertised, &mut connection.context));
            session.is_login_presumed.store(is_presumed, Ordering::Relaxed);
            let (requests, reauthentication) = Default::default();
            Some((driver, Box::new(Open { connection, session, wire, requests, reauthentication })))
        }
        Err(fault) => {
            log(&fault);
            driver.close(&mut wire, close_timeout(server.clients.settings())).await;
            None
        }
    }
}

/// The timeout for each step of closing. It is short, because some clients notice a close only at their next request.
fn close_timeout(settings: &Settings) -> Duration {
    settings.close_timeout / 4
}

fn log(fault: &Fault) {
    match fault {
        Fault::Lost(_) | Fault::Rejected => debug!(reason = %fault, "Kafka connection closed"),
        Fault::Closed(_) | Fault::OffsetsOverdue => info!(reason = %fault, "closing a Kafka connection"),
        _ => warn!(reason = %fault, "closing a Kafka connection"),
    }
}

/// The requests in progress.
#[derive(Default)]
struct Requests {
    /// The produce request whose batches have not been sent to their streams yet.
    starting: Option<Boxed<Reply>>,
    /// The size of the last request that was taken from the input, in bytes.
    last_size: usize,
    /// Only the first is polled, so an exclusive request starts when the earlier ones are done.
    replies: VecDeque<Reply>,
    /// Whether the last of `replies` is exclusive.
    is_exclusive: bool,
    /// The requests that have been read and wait for their turn.
    ahead: Ahead,
}

impl Requests {
    fn has_room(&self) -> bool {
        self.starting.is_none() && !self.is_exclusive && self.replies.len() < MAX_IN_FLIGHT
    }

    fn start(&mut self, job: Job) {
        match job {
            Job::Exclusive(reply) => {
                self.replies.push_back(reply);
                self.is_exclusive = true;
            }
            Job::Pipelined(starting) => self.starting = Some(starting),
        }
    }

    /// Waits until a produce request has started or responses are ready, and returns the responses. No request starts
    /// while the connection `is_paused`. Cancel safe.
    async fn progress(&mut self, is_paused: bool) -> Result<Vec<Bytes>, Fault> {
        std::future::poll_fn(|cx| {
            self.ahead.poll_renewals(cx);
            let mut pieces = Vec::new();
            let mut has_progressed = false;
            let starting = self.starting.as_mut().filter(|_| !is_paused);
            if let Some(Poll::Ready(reply)) = starting.map(|starting| starting.as_mut().poll(cx)) {
                self.starting = None;
                has_progressed = true;
                self.replies.push_back(reply);
            }
            while let Some(Poll::Ready(response)) = self.replies.front_mut().map(|reply| reply.as_mut().poll(cx)) {
                self.replies.pop_front();
                self.is_exclusive &= !self.replies.is_empty();
                pieces.append(&mut response?);
                has_progressed = true;
            }
            if has_progressed { Poll::Ready(Ok(pieces)) } else { Poll::Pending }
        })
        .await
    }
}

/// A connection after its login.
pub(crate) struct Open {
    connection: Connection,
    session: Arc<Session>,
    wire: Wire,
    requests: Requests,
    reauthentication: Reauthentication,
}

impl Open {
    fn max_request_size(&self) -> usize {
        self.session.server.config.max_request_size.as_usize()
    }

    fn start_next(&mut self) -> Result<(), Fault> {
        // A further response would only follow the previous one to the spool.
        if self.connection.spooled() > 0 {
            return Ok(());
        }
        if let Some(queued) = self.requests.ahead.pop() {
            self.requests.start(dispatch::job(&self.session, queued.frame, queued.arrival)?);
            return Ok(());
        }
        let reauthenticates = self.reauthentication.is_next(&self.connection, &self.wire);
        if reauthenticates && !self.requests.replies.is_empty() {
            return Ok(());
        }
        let limit = self.max_request_size();
        let Some(frame) = frame::split(&mut self.wire.requests, limit)? else { return Ok(()) };
        if reauthenticates {
            return self.reauthentication.on_request(frame, &mut self.connection, &mut self.wire);
        }
        self.requests.last_size = frame.len();
        let job = dispatch::job(&self.session, frame, Instant::now())?;
        if matches!(job, Job::Pipelined(_)) {
            self.connection.mark_publisher();
        }
        self.requests.start(job);
        Ok(())
    }
}

impl StateMachine for Open {
    type Buffers = Wire;
    type Work = Result<Vec<Bytes>, Fault>;
    type End = Fault;

    /// The end of the input must be seen only after the request before it has started.
    const PRIORITY: Priority = Priority::Work;

    fn sources(&mut self) -> (&mut Connection, &mut Wire, impl Future<Output = Self::Work> + Send) {
        let progress = self.requests.progress(self.connection.is_paused());
        let watchdog = &self.session.watchdog;
        let work = async move {
            tokio::select! {
                biased;
                responses = progress => responses,
                () = watchdog.expired() => Err(Fault::OffsetsOverdue),
            }
        };
        (&mut self.connection, &mut self.wire, work)
    }

    /// Reading at most one request beyond [`Ahead`] bounds the input, and detects a client that leaves during a long request.
    fn may_read(&self) -> bool {
        !self.wire.has_frame(self.max_request_size()) && !self.connection.is_paused()
    }

    fn deferred_bytes(&self) -> usize {
        if self.requests.starting.is_some() { self.requests.last_size } else { 0 }
    }

    fn on_input(&mut self, input: Input<Self::Work>) -> Result<(), Fault> {
        match input {
            Input::Read(bytes) => self.wire.last_read = bytes,
            Input::Work(_) if self.session.access.has_seen_outage() => return Err(Fault::BackendUnavailable),
            Input::Work(responses) => self.wire.send(responses?),
            Input::Lost(lost) => return Err(lost.into()),
            Input::Event(Event::Close(reason)) => return Err(reason.into()),
            Input::Event(Event::Report(request)) => self.connection.send_report(request, std::iter::empty()),
            Input::Event(Event::Idle) => {
                self.wire.shrink();
                self.session.topics.lock().clear();
            }
            Input::Event(Event::Tick) => self.session.fetches.evict_if_idle(),
            Input::Event(Event::TokenRenewed(result)) => {
                self.reauthentication.on_verified(result, &self.connection, &mut self.wire)?;
                // A session has a copy of the token's permissions. Its fetch session ends with it.
                let server = Arc::clone(&self.session.server);
                let advertised = Arc::clone(&self.session.advertised);
                self.session = Arc::new(Session::new(server, advertised, &mut self.connection.context));
            }
            // The connection has no channels or heartbeats.
            _ => {}
        }
        Ok(())
    }

    /// Starts the next request, and reads ahead while one is in progress.
    fn advance(&mut self) -> Result<(), Fault> {
        if self.requests.has_room() && self.connection.may_read() {
            self.start_next()?;
        }
        if !self.requests.has_room() {
            let limit = self.max_request_size();
            self.requests.ahead.fill(&self.session, &mut self.wire.requests, limit);
        }
        Ok(())
    }

    /// Completes the produce requests in progress, so that a planned close causes no retries, and a producer with
    /// `acks=0` may disconnect immediately after its last request.
    async fn finish(self: Box<Self>, driver: Driver, fault: Fault) {
        log(&fault);
        let Self { connection, mut requests, mut wire, session, .. } = *self;
        let is_listening = !matches!(fault, Fault::Lost(_));
        let limit = close_timeout(connection.context.settings());
        if !is_listening && !connection.is_paused() {
            // Reading ahead has revealed the end of the input before earlier requests, such as commits, had their turn.
            let catch_up = async {
                while !requests.ahead.is_empty() {
                    if !requests.has_room() {
                        requests.progress(false).await?;
                    } else if let Some(queued) = requests.ahead.pop() {
                        requests.start(dispatch::job(&session, queued.frame, queued.arrival)?);
                    }
                }
                Ok::<_, Fault>(())
            };
            let _ = timeout(limit, catch_up).await;
        }
        requests.ahead = Ahead::default();
        if std::mem::take(&mut requests.is_exclusive) {
            requests.replies.pop_back();
        }
        if !connection.is_paused() {
            let complete = async {
                while requests.starting.is_some() || (is_listening && !requests.replies.is_empty()) {
                    let Ok(responses) = requests.progress(false).await else { break };
                    if session.access.has_seen_outage() {
                        break;
                    }
                    wire.send(responses);
                }
            };
            // The connection is closed whatever the outcome.
            let _ = timeout(limit, complete).await;
        }
        drop((requests, session));
        connection.close(Vec::new(), Vec::new()).wait_for_queues().await;
        driver.close(&mut wire, limit).await;
    }
}
