//! An AMQP channel: assembles commands from frames and executes them in order on a channel of the client layer.
//!
//! While an operation waits for a queue or the catalog, the channel's later commands are deferred. They count against
//! the connection's budget.

mod content;
mod encoder;
mod methods;
mod topology;

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::time::Instant;
use warren_amqp::{Arguments as _, MethodId, Payload, WholePublish, basic};
use warren_broker::delivery::direct::Reply as DirectReply;
use warren_catalog::DeprecatedFeature;
use warren_client_layer::channel::{self as shared, Publish};
use warren_client_layer::context::{Context, ProposalResult, QueueEvent, Retained};
use warren_client_layer::{ChannelError, LimitError};

use crate::fault::Fault;
use crate::output::Output;
use content::{Command, Incoming};
use encoder::{Encoder, Replies};

/// An open channel. Every error closes it, or the connection if the reply code requires that.
pub(crate) struct Channel {
    pub(crate) inner: shared::Channel,
    incoming: Incoming,
    retained: Retained,
    replies: Replies,
    /// The last executed method, to which asynchronous errors are attributed.
    method: MethodId,
    deferred: VecDeque<Command>,
    /// The memory that `deferred` retains, in bytes.
    deferred_bytes: usize,
    /// The client's `channel.close` was executed.
    is_closed: bool,
}

/// The arguments that the handlers of methods share.
struct Call<'a> {
    inner: &'a mut shared::Channel,
    ctx: &'a mut Context,
    sink: Encoder<'a>,
}

impl Channel {
    pub(crate) fn open(ctx: &mut Context, out: &mut Output, number: u16) -> Result<Self, LimitError> {
        let mut inner = shared::Channel::open(ctx, number)?;
        let mut replies = Replies::new(number);
        inner.set_consumer_prefetch(ctx.settings().default_prefetch);
        let limit = ctx.settings().default_channel_prefetch;
        if limit > 0 && !ctx.broker().catalog().denies(DeprecatedFeature::GlobalQos) {
            inner.set_channel_prefetch(ctx, &mut Encoder { out, replies: &mut replies }, limit);
        }
        Ok(Self {
            inner,
            incoming: Incoming::default(),
            retained: Retained::incomplete(),
            replies,
            method: MethodId::default(),
            deferred: VecDeque::new(),
            deferred_bytes: 0,
            is_closed: false,
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether the client has sent `channel.close`, even if that is still deferred.
    pub(crate) fn is_close_requested(&self) -> bool {
        let is_close = |command: &Command| matches!(command, Command::Method(warren_amqp::Method::ChannelClose(_)));
        self.is_closed || self.deferred.iter().any(is_close)
    }

    pub(crate) fn deferred_bytes(&self) -> usize {
        self.deferred_bytes
    }

    /// Whether the publish whose header has these properties frees memory.
    pub(crate) fn frees_memory(&self, ctx: &Context, properties: &Bytes) -> bool {
        let Incoming::Header(method) = &self.incoming else { return false };
        self.inner.frees_memory(ctx, (method.exchange.as_str(), method.routing_key.as_str()), properties)
    }

    pub(crate) fn on_frame(&mut self, ctx: &mut Context, out: &mut Output, payload: Payload) -> Result<(), Fault> {
        let command = self.incoming.on_frame(payload, ctx.settings().max_message_size)?;
        self.retained.set(ctx, self.incoming.buffered())?;
        let Some(command) = command else { return Ok(()) };
        if !self.inner.is_waiting() {
            return self.execute(ctx, out, command);
        }
        self.deferred_bytes += command.weight();
        self.deferred.push_back(command);
        Ok(())
    }

    /// Whether the publish needs none of the handling in [`Self::on_frame`]: it is in sequence and within the size limit, and
    /// will be neither deferred nor repeated.
    pub(crate) fn is_ready_for(&self, ctx: &Context, publish: &WholePublish) -> bool {
        matches!(self.incoming, Incoming::Method)
            && publish.body.len() as u64 <= ctx.settings().max_message_size
            && !self.inner.is_waiting()
            && !ctx.may_repeat()
    }

    /// Executes a publish immediately. See [`Self::is_ready_for`].
    pub(crate) fn publish(&mut self, ctx: &mut Context, out: &mut Output, publish: WholePublish) -> Result<(), Fault> {
        self.call(ctx, out).publish(publish).map_err(|fault| fault.in_method(basic::Publish::ID))
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, out: &mut Output, event: QueueEvent) -> Result<(), Fault> {
        let result = self.inner.on_event(ctx, &mut Encoder { out, replies: &mut self.replies }, event);
        self.resume(ctx, out, result)
    }

    pub(crate) fn on_proposal(
        &mut self,
        ctx: &mut Context,
        out: &mut Output,
        answer: ProposalResult,
    ) -> Result<(), Fault> {
        let result = self.inner.on_proposal(ctx, &mut Encoder { out, replies: &mut self.replies }, answer);
        self.resume(ctx, out, result)
    }

    pub(crate) fn poll_barrier(&mut self, ctx: &mut Context, out: &mut Output) -> Result<(), Fault> {
        let result = self.inner.poll_barrier(ctx, &mut Encoder { out, replies: &mut self.replies });
        self.resume(ctx, out, result)
    }

    pub(crate) fn on_direct_reply(&mut self, out: &mut Output, reply: DirectReply) {
        self.inner.on_direct_reply(&mut Encoder { out, replies: &mut self.replies }, reply);
    }

    pub(crate) fn send_confirms(&mut self, ctx: &mut Context, out: &mut Output) {
        self.inner.send_confirms(ctx, &mut Encoder { out, replies: &mut self.replies });
    }

    pub(crate) fn check_timeouts(&mut self, ctx: &mut Context, out: &mut Output, now: Instant) -> Result<(), Fault> {
        if out.notifies_cancel {
            self.inner.cancel_overdue(ctx, &mut Encoder { out, replies: &mut self.replies }, now);
        }
        self.inner.check_timeouts(ctx, now).map_err(|error| match error {
            ChannelError::QueueTimeout => Fault::from(error).in_method(self.method),
            other => other.into(),
        })
    }

    /// Reports the failure of the current operation, or executes deferred commands until one has to wait.
    fn resume(&mut self, ctx: &mut Context, out: &mut Output, result: Result<(), ChannelError>) -> Result<(), Fault> {
        result.map_err(|error| Fault::from(error).in_method(self.method))?;
        while !self.inner.is_waiting()
            && !self.is_closed
            && let Some(command) = self.deferred.pop_front()
        {
            self.deferred_bytes -= command.weight();
            self.execute(ctx, out, command)?;
        }
        Ok(())
    }

    fn execute(&mut self, ctx: &mut Context, out: &mut Output, command: Command) -> Result<(), Fault> {
        if ctx.may_repeat() { self.execute_or_defer(ctx, out, command) } else { self.run(ctx, out, command) }
    }

    /// Executes a command, and defers it again if it needs an answer from the authorization backend, or a lease.
    #[inline(never)]
    fn execute_or_defer(&mut self, ctx: &mut Context, out: &mut Output, command: Command) -> Result<(), Fault> {
        let result = self.run(ctx, out, command.clone());
        if !self.inner.must_repeat(ctx, result.is_err()) {
            return result;
        }
        self.deferred_bytes += command.weight();
        self.deferred.push_front(command);
        Ok(())
    }

    fn call<'a>(&'a mut self, ctx: &'a mut Context, out: &'a mut Output) -> Call<'a> {
        Call { inner: &mut self.inner, ctx, sink: Encoder { out, replies: &mut self.replies } }
    }

    fn run(&mut self, ctx: &mut Context, out: &mut Output, command: Command) -> Result<(), Fault> {
        match command {
            Command::Publish(publish) => self.publish(ctx, out, publish),
            Command::Method(warren_amqp::Method::ChannelClose(_)) => {
                self.is_closed = true;
                Ok(())
            }
            Command::Method(method) => {
                self.method = method.id();
                self.call(ctx, out).method(method).map_err(|fault| fault.in_method(self.method))
            }
        }
    }
}

impl Call<'_> {
    fn publish(&mut self, publish: WholePublish) -> Result<(), Fault> {
        let WholePublish { method, properties, body } = publish;
        let basic::Publish { exchange, routing_key, mandatory, immediate, .. } = method;
        if immediate {
            return Err(Fault::not_implemented("immediate=true"));
        }
        self.inner.publish(self.ctx, &mut self.sink, Publish { exchange, routing_key, properties, body, mandatory })?;
        Ok(())
    }
}
