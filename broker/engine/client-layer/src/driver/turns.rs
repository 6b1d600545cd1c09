//! The loop of an open connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Buf;
use tokio::task::coop;

use super::heartbeat::{Checks, Heartbeats};
use super::{Buffers, Driver, Input, Lost, Priority, StateMachine, WriteState};
use crate::connection::{Connection, Event};
use crate::intake::Stalled;
use crate::listener::ConnectionFuture;
use crate::wake::DeadlineTimer;

/// The maximum number of batches of queue events in one turn.
const MAX_BATCHES_PER_TURN: usize = 64;

/// Output of this size is accounted for after its turn, and not only when the task yields.
const LARGE_OUTPUT: usize = 4 << 20;

#[derive(Clone, Copy)]
enum Source {
    Event,
    Work,
    Write,
    Read,
    Timers,
}

/// The sources in the order of [`Priority::Work`].
const SOURCES: [Source; 5] = [Source::Event, Source::Work, Source::Write, Source::Read, Source::Timers];

/// The result of a source.
enum Ready<W> {
    Input(Input<W>),
    Written(usize),
    Heartbeats(Checks),
    /// The memory for input has to be settled again.
    Intake,
}

/// Serves a connection: awaits its handshake, runs the resulting machine until it ends, and finishes it. `opening`
/// returns `None` if the client was rejected or has disconnected.
pub fn serve<M: StateMachine>(
    opening: impl Future<Output = Option<(Driver, Box<M>)>> + Send + 'static,
) -> ConnectionFuture {
    // The first and last phases are boxed, so that the task of an open connection reserves no memory for them.
    let opening = Box::pin(opening);
    Box::pin(async move {
        let Some(mut turns) = opening.await.map(|(driver, machine)| Turns::new(driver, machine)) else { return };
        let Err(end) = turns.run().await;
        turns.end_turn();
        turns.prepare_finish();
        let _input = turns.connection().0.intake.close();
        Box::pin(turns.machine.finish(turns.driver, end)).await;
    })
}

struct Turns<M> {
    driver: Driver,
    machine: Box<M>,
    heartbeats: Heartbeats,
    /// The timer for [`StateMachine::deadline`].
    timer: DeadlineTimer,
    /// The position in [`SOURCES`] at which polling begins. It rotates, so that a busy source cannot starve the others.
    first: usize,
}

impl<M: StateMachine> Turns<M> {
    fn new(mut driver: Driver, mut machine: Box<M>) -> Self {
        driver.login = None;
        let tick = machine.sources().0.tick_period();
        Self {
            driver,
            heartbeats: Heartbeats::new(machine.heartbeats(), tick),
            machine,
            timer: DeadlineTimer::default(),
            first: 0,
        }
    }

    async fn run(&mut self) -> Result<Infallible, M::End> {
        self.machine.on_input(Input::Read(0))?;
        loop {
            let (connection, pending) = self.connection();
            connection.set_pending(pending);
            self.machine.advance()?;
            self.end_turn();
            self.settle_input();
            warren_tasks::delays::point("connection-turn").await;
            match self.next_ready().await {
                Ready::Input(input) => self.on_input(input)?,
                Ready::Written(bytes) => {
                    let connection = self.machine.sources().0;
                    connection.spooled = self.driver.spooled_bytes();
                    connection.on_written(bytes);
                    self.machine.on_input(Input::Written)?;
                }
                Ready::Heartbeats(checks) => self.check_heartbeats(checks)?,
                Ready::Intake => {}
            }
        }
    }

    /// The connection, and the number of bytes that wait to be written.
    #[inline]
    fn connection(&mut self) -> (&mut Connection, usize) {
        let (connection, buffers, _) = self.machine.sources();
        let pending = connection.spooled + buffers.output().remaining();
        (connection, pending)
    }

    fn end_turn(&mut self) {
        let (connection, buffers, _) = self.machine.sources();
        if self.driver.write_state == WriteState::Failed {
            self.driver.discard_output(buffers);
            connection.spooled = 0;
        }
        let buffered = buffers.output().remaining();
        self.driver.peak_output = self.driver.peak_output.max(buffered);
        connection.end_turn(connection.spooled + buffered);
    }

    /// A closing connection may wait for its client, so late deliveries must not count against the pool that log reads wait for.
    fn prepare_finish(&mut self) {
        let (connection, buffers, _) = self.machine.sources();
        if let Some(events) = &connection.context.queue_events {
            events.move_charge(connection.context.settings().spool.pool());
        }
        // The connection ends in any case.
        let _ = self.driver.limit_output(&mut Context::from_waker(Waker::noop()), connection, buffers);
    }

    #[inline]
    fn settle_input(&mut self) {
        let deferred = self.machine.deferred_bytes();
        let (connection, buffers, _) = self.machine.sources();
        let buffer = buffers.unread();
        let mut load = connection.context.load();
        load.incomplete += buffer.len();
        load.deferred += deferred;
        connection.intake.settle(&connection.context.clients.input, load, buffer);
    }

    async fn next_ready(&mut self) -> Ready<M::Work> {
        let Self { driver, machine, heartbeats, timer, first } = self;
        let may_read = machine.may_read();
        let deadline = machine.deadline();
        let (connection, buffers, work) = machine.sources();
        let mut work = pin!(work);
        let mut poll_sources = move |cx: &mut Context<'_>,
                                     driver: &mut Driver,
                                     connection: &mut Connection,
                                     buffers: &mut M::Buffers| {
            // Work that is always ready must not keep other tasks from running.
            drop(ready!(coop::poll_proceed(cx)));
            let mut poll = |source| match source {
                Source::Event => connection.poll_event(cx).map(|event| Ready::Input(Input::Event(event))),
                Source::Work => work.as_mut().poll(cx).map(Input::Work).map(Ready::Input),
                Source::Write => match ready!(driver.poll_write(cx, buffers.output())) {
                    Ok(0) => Poll::Pending,
                    Ok(bytes) => Poll::Ready(Ready::Written(bytes)),
                    Err(lost) => Poll::Ready(Ready::Input(Input::Lost(lost))),
                },
                Source::Read if !may_read => Poll::Pending,
                Source::Read => {
                    let read =
                        driver.poll_admitted(cx, buffers, &mut connection.intake, &connection.context.clients.input);
                    read.map(|it| Ready::Input(it.map_or_else(Input::Lost, Input::Read)))
                }
                Source::Timers if timer.poll(cx, deadline).is_ready() => Poll::Ready(Ready::Input(Input::Deadline)),
                Source::Timers => match connection.poll_intake(cx, may_read) {
                    Poll::Ready(Ok(())) => Poll::Ready(Ready::Intake),
                    Poll::Ready(Err(Stalled)) => Poll::Ready(Ready::Input(Input::Lost(Lost::StalledPublish))),
                    Poll::Pending => heartbeats.poll(cx).map(Ready::Heartbeats),
                },
            };
            if M::PRIORITY == Priority::Output
                && let ready @ Poll::Ready(_) = poll(Source::Write)
            {
                return ready;
            }
            if M::PRIORITY != Priority::Work {
                *first = (*first + 1) % SOURCES.len();
            }
            for &source in SOURCES[*first..].iter().chain(&SOURCES[..*first]) {
                let is_polled = M::PRIORITY == Priority::Output && matches!(source, Source::Write);
                if !is_polled && let ready @ Poll::Ready(_) = poll(source) {
                    return ready;
                }
            }
            Poll::Pending
        };
        poll_fn(move |cx| {
            if driver.peak_output >= LARGE_OUTPUT {
                driver.limit_output(cx, connection, buffers)?;
            }
            let ready = poll_sources(cx, driver, connection, buffers);
            if ready.is_pending() {
                driver.limit_output(cx, connection, buffers)?;
            }
            ready.map(Ok)
        })
        .await
        .unwrap_or_else(|lost| Ready::Input(Input::Lost(lost)))
    }

    fn on_input(&mut self, input: Input<M::Work>) -> Result<(), M::End> {
        match input {
            Input::Event(event) => return self.on_event(event),
            Input::Read(bytes) => self.on_read(bytes),
            Input::Work(ref work) if self.machine.reads_before(work) => {
                // The next turn's read reports an error or the end of the input.
                let cx = &mut Context::from_waker(Waker::noop());
                let read = self.driver.poll_read(cx, self.machine.sources().1, usize::MAX);
                if let Poll::Ready(Ok(bytes)) = read {
                    self.on_read(bytes);
                }
            }
            _ => {}
        }
        self.machine.on_input(input)
    }

    fn on_read(&mut self, bytes: usize) {
        self.connection().0.on_read(bytes);
        self.heartbeats.on_read();
    }

    fn on_event(&mut self, event: Event) -> Result<(), M::End> {
        match event {
            Event::Queues(_) => {
                self.on_events(event, MAX_BATCHES_PER_TURN, |it| it.more_queue_events().map(Event::Queues))
            }
            Event::DirectReply(_) => {
                self.on_events(event, usize::MAX, |it| it.more_direct_replies().map(Event::DirectReply))
            }
            Event::Probe if self.driver.socket.reader.is_disconnected() => {
                self.machine.on_input(Input::Lost(Lost::WhileBlocked))
            }
            Event::Idle => {
                let (connection, buffers, _) = self.machine.sources();
                connection.intake.compact(buffers.unread());
                self.machine.on_input(Input::Event(event))
            }
            Event::Tick => {
                self.machine.on_input(Input::Event(event))?;
                self.check_heartbeats(self.heartbeats.checks_at_tick())
            }
            event => self.machine.on_input(Input::Event(event)),
        }
    }

    /// Passes up to `limit` events of one kind to the machine, until the output exhausts its budget.
    fn on_events(
        &mut self,
        first: Event,
        limit: usize,
        next: impl Fn(&mut Connection) -> Option<Event>,
    ) -> Result<(), M::End> {
        self.machine.on_input(Input::Event(first))?;
        for _ in 1..limit {
            let (connection, pending) = self.connection();
            connection.set_pending(pending);
            let Some(event) = next(connection) else { break };
            self.machine.on_input(Input::Event(event))?;
        }
        Ok(())
    }

    fn check_heartbeats(&mut self, checks: Checks) -> Result<(), M::End> {
        let (connection, pending) = self.connection();
        let sent = connection.bytes_sent();
        if checks.send && self.heartbeats.is_due(sent) && pending == 0 {
            self.machine.on_input(Input::Heartbeat)?;
        }
        let is_reading = self.machine.may_read() && !self.connection().0.waits_for_memory();
        if checks.receive && self.heartbeats.has_expired(is_reading) {
            self.machine.on_input(Input::Lost(Lost::MissedHeartbeats))?;
        }
        Ok(())
    }
}
