//! One connection. Responses keep the order of their requests, and only produce requests overlap.

mod io;
mod login;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use tokio::time::timeout;
use tracing::{debug, info, warn};
use warren_client_layer::connection::{Connection, Event};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::net::Socket;
use warren_kafka::frame;

use crate::Server;
use crate::dispatch::{self, Boxed, Job, Reply};
use crate::error::Fault;
use crate::session::Session;
use io::{Input, Output};
use login::Login;

/// The maximum number of produce requests that wait for their commit. The publish budget limits their size.
const MAX_IN_FLIGHT: usize = 1024;

/// Serves a client until its connection is closed.
pub(crate) async fn serve(server: Arc<Server>, socket: Socket, handshake: Handshake) {
    let (mut input, mut output) = (Input::new(socket.reader), Output::new(socket.writer));
    let login = Box::pin(Login::new(&server, &handshake, &mut input, &mut output).run());
    let mut connection = match handshake.with_timeout(login).await {
        Some(Ok(connection)) => connection,
        Some(Err(fault)) => return log(&fault),
        None => return,
    };
    let session = Arc::new(Session::new(server, &mut connection.context));
    let mut open = Open { connection, session, input, output, requests: Requests::default() };
    let Err(fault) = open.run().await;
    log(&fault);
    open.close(&fault).await;
}

fn log(fault: &Fault) {
    match fault {
        Fault::Disconnected | Fault::Io(_) => debug!(reason = %fault, "Kafka connection closed"),
        Fault::Closed(_) => info!(reason = %fault, "closing a Kafka connection"),
        _ => warn!(reason = %fault, "closing a Kafka connection"),
    }
}

/// The requests in progress.
#[derive(Default)]
struct Requests {
    /// The produce request whose batches have not been sent to their streams yet.
    starting: Option<Boxed<Reply>>,
    /// Only the first is polled, so an exclusive request starts when the earlier ones are done.
    replies: VecDeque<Reply>,
    /// Whether the last of `replies` is exclusive.
    is_exclusive: bool,
}

impl Requests {
    fn has_room(&self) -> bool {
        self.starting.is_none() && !self.is_exclusive && self.replies.len() < MAX_IN_FLIGHT
    }

    /// Waits until a produce request has started or responses are ready, and returns the responses. No request starts
    /// while the connection `is_paused`. Cancel safe.
    async fn progress(&mut self, is_paused: bool) -> Result<Vec<Bytes>, Fault> {
        std::future::poll_fn(|cx| {
            let (mut pieces, mut has_progressed) = (Vec::new(), false);
            let starting = self.starting.as_mut().filter(|_| !is_paused);
            if let Some(Poll::Ready(reply)) = starting.map(|starting| starting.as_mut().poll(cx)) {
                (self.starting, has_progressed) = (None, true);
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
struct Open {
    connection: Connection,
    session: Arc<Session>,
    input: Input,
    output: Output,
    requests: Requests,
}

impl Open {
    async fn run(&mut self) -> Result<std::convert::Infallible, Fault> {
        let limit = self.session.server.config.max_request_size.as_usize();
        self.connection.expect_retries();
        loop {
            self.connection.end_turn(self.output.size());
            if self.requests.has_room()
                && self.connection.may_read()
                && let Some(frame) = frame::split(&mut self.input.buffer, limit)?
            {
                self.start(frame)?;
            }
            // Reading ahead by one request bounds the input, and detects a client that leaves during a long request.
            let is_paused = self.connection.is_paused();
            let reads = !self.input.has_frame(limit) && !is_paused;
            // The input comes last, so that its end is seen only after the request before it has started.
            tokio::select! {
                biased;
                event = self.connection.next_event() => self.on_event(event)?,
                responses = self.requests.progress(is_paused) => self.output.push(responses?),
                written = self.output.write(), if !self.output.is_flushed() => self.connection.on_written(written?),
                read = self.input.read(), if reads => self.connection.on_read(read?),
            }
        }
    }

    fn start(&mut self, frame: Bytes) -> Result<(), Fault> {
        match dispatch::job(&self.session, frame)? {
            Job::Exclusive(reply) => {
                self.requests.replies.push_back(reply);
                self.requests.is_exclusive = true;
            }
            Job::Pipelined(starting) => {
                self.connection.mark_publisher();
                self.requests.starting = Some(starting);
            }
        }
        Ok(())
    }

    fn on_event(&mut self, event: Event) -> Result<(), Fault> {
        match event {
            Event::Close(reason) => return Err(reason.into()),
            Event::Report(request) => self.connection.send_report(request, std::iter::empty()),
            // Clients reconnect and resend when their requests time out, so blocked connections would accumulate.
            Event::Probe if self.input.reader.is_disconnected() => return Err(Fault::Disconnected),
            Event::Idle => self.input.shrink(),
            // The connection has no channels, heartbeats or token renewals.
            _ => {}
        }
        Ok(())
    }

    /// Completes the produce requests in progress, so that a planned close causes no retries, and a producer with
    /// `acks=0` may disconnect immediately after its last request.
    async fn close(self, fault: &Fault) {
        let Self { connection, mut requests, mut output, .. } = self;
        if std::mem::take(&mut requests.is_exclusive) {
            requests.replies.pop_back();
        }
        let is_listening = !matches!(fault, Fault::Disconnected | Fault::Io(_));
        let finish = async {
            while requests.starting.is_some() || (is_listening && !requests.replies.is_empty()) {
                output.push(requests.progress(false).await?);
            }
            Ok::<_, Fault>(output.flush().await?)
        };
        if !connection.is_paused() {
            // The connection is closed whatever the outcome.
            let _ = timeout(connection.context.settings().close_timeout / 4, finish).await;
        }
        connection.close(Vec::new(), Vec::new()).wait_for_queues().await;
    }
}
