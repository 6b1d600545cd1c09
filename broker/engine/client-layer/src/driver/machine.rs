//! The interface between the driver and an open connection's protocol.

use tokio::time::Instant;

use super::{Buffers, Driver, HeartbeatIntervals, Lost};
use crate::connection::{Connection, Event};

/// The cause of a turn. `W` is the machine's [`StateMachine::Work`].
#[derive(Debug)]
pub enum Input<W> {
    /// The input buffer has grown by this many bytes. The first input is `Read(0)`, because the client may have sent
    /// more than its handshake.
    Read(usize),
    /// The socket has accepted a part of the output.
    Written,
    /// An event of the client layer. One turn may have several batches of queue events, or several direct replies.
    Event(Event),
    /// The future from [`StateMachine::sources`] has completed.
    Work(W),
    /// The [`StateMachine::deadline`] has passed.
    Deadline,
    /// Add a heartbeat to the output.
    Heartbeat,
    /// The client cannot be reached. A machine that continues after the end of its input must stop reading.
    Lost(Lost),
}

/// The order in which the driver serves sources that are ready at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Output is first, and the other sources take turns. The socket usually accepts a turn's output immediately, which
    /// saves polling the others.
    Output,
    /// All sources take turns.
    Equal,
    /// Events and work are first, then output, then input.
    Work,
}

/// An open connection's protocol. It does no socket I/O: it consumes its input buffer and appends to its output buffer.
pub trait StateMachine: Send + 'static {
    /// The codec's buffers.
    type Buffers: Buffers;
    /// The result of the machine's own asynchronous work; `Infallible` if it has none.
    type Work: Send;
    /// Why the connection ends.
    type End: Send;

    /// See [`Priority`].
    const PRIORITY: Priority = Priority::Output;

    /// The parts that the driver waits for simultaneously: the connection's events, the socket for the buffers, and the
    /// machine's own work. The future must be cancel safe, and have no effect until it is polled.
    fn sources(&mut self) -> (&mut Connection, &mut Self::Buffers, impl Future<Output = Self::Work> + Send);

    /// Whether the driver may read. This is the connection's backpressure; see [`Connection::may_read`].
    fn may_read(&self) -> bool;

    /// The size of the decoded input that the machine has yet to publish, in bytes.
    fn deferred_bytes(&self) -> usize {
        0
    }

    /// The heartbeat intervals, which the driver queries once.
    fn heartbeats(&self) -> HeartbeatIntervals {
        HeartbeatIntervals::default()
    }

    /// When the machine needs an [`Input::Deadline`].
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Whether input that has already arrived must be added to the buffer before the machine receives this result.
    fn reads_before(&self, _work: &Self::Work) -> bool {
        false
    }

    /// Processes one input.
    ///
    /// # Errors
    /// The connection ends.
    fn on_input(&mut self, input: Input<Self::Work>) -> Result<(), Self::End>;

    /// Completes a turn: does everything that is possible without waiting, such as encoding the due confirms.
    ///
    /// # Errors
    /// The connection ends.
    fn advance(&mut self) -> Result<(), Self::End>;

    /// Closes the [`Connection`], and then the `driver` unless the client is lost.
    fn finish(self: Box<Self>, driver: Driver, end: Self::End) -> impl Future<Output = ()> + Send;
}
