//! Reads and writes a position of an ordinary queue (REPLICATION.md §4.10), in which a protocol can keep the state of a
//! session. The channel does not wait for the answer.

use bytes::Bytes;
use tokio::time::Instant;
use warren_broker::operations::OperationError;
use warren_fields::ShortStr;
use warren_queue_messages::{Expected, NamedAnswer, NamedRequest};
use warren_replication::positions::StoredPosition;
use warren_shard::step::Local;
use warren_types::{Offset, QueueId};

use super::{Channel, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// A request about one position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PositionRequest {
    /// Answered by [`PositionAnswer::Found`].
    Read,
    /// Stores this offset and metadata if the position is as expected.
    Write(Expected, Offset, Bytes),
}

/// A queue's answer, which reflects all earlier commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PositionAnswer {
    /// The result of a read.
    Found(Option<StoredPosition>),
    /// The write is committed.
    Stored,
    /// The position is not as expected. A write that is repeated after a failover may conflict with its first attempt.
    Conflict,
    /// The queue was deleted, stores no positions, or has reached their size limit.
    Refused,
}

/// An unanswered request.
#[derive(Debug)]
pub(super) struct PendingPosition {
    queue: QueueId,
    request: u64,
    since: Instant,
}

impl Channel {
    /// Sends a request about the position `name` in the queue of a consumer, whose permission covers it. The answer goes
    /// to [`Sink::position`]. An unanswered earlier request is withdrawn. Requires storage format 3.
    ///
    /// # Errors
    /// The consumer was cancelled.
    pub fn request_position(
        &mut self,
        ctx: &mut Context,
        consumer: &ShortStr,
        name: Bytes,
        request: PositionRequest,
    ) -> Result<(), ChannelError> {
        let found = self.consumer_tags.get(consumer.as_bytes()).and_then(|number| self.consumers.get(number));
        let queue = found.ok_or_else(|| OperationError::PreconditionFailed(format!("no consumer '{consumer}'")))?.queue;
        self.withdraw_position_request(ctx);
        let named = Box::new(match request {
            PositionRequest::Read => NamedRequest::Position(name),
            PositionRequest::Write(expected, offset, metadata) => {
                NamedRequest::StorePosition { name, expected, position: Some((offset, metadata)) }
            }
        });
        let request = ctx.clients.next_request_id();
        self.position_request = Some(Box::new(PendingPosition { queue, request, since: Instant::now() }));
        ctx.batch.push(queue, Local::Named { connection: ctx.info.id, channel: self.number, request, named });
        Ok(())
    }

    /// Handles a queue's answer; `None` if the queue was deleted.
    pub(super) fn on_position(&mut self, sink: &mut impl Sink, request: u64, answer: Option<NamedAnswer>) {
        if self.position_request.take_if(|pending| pending.request == request).is_some() {
            sink.position(match answer {
                Some(NamedAnswer::Positions(mut found)) => PositionAnswer::Found(found.pop().map(|(_, it)| it)),
                Some(NamedAnswer::Stored) => PositionAnswer::Stored,
                Some(NamedAnswer::Conflict) => PositionAnswer::Conflict,
                _ => PositionAnswer::Refused,
            });
        }
    }

    pub(super) fn check_position_request(&self, ctx: &Context, now: Instant) -> Result<(), ChannelError> {
        match &self.position_request {
            Some(pending) if now - pending.since >= ctx.settings().queue_timeout => Err(ChannelError::QueueTimeout),
            _ => Ok(()),
        }
    }

    pub(super) fn withdraw_position_request(&mut self, ctx: &mut Context) {
        if let Some(PendingPosition { queue, request, .. }) = self.position_request.take().map(|pending| *pending) {
            ctx.batch.push(queue, Local::Withdraw { connection: ctx.info.id, channel: self.number, request });
        }
    }
}
