//! A session: dispatches frames to its links, and ends after the last of them.

mod dispositions;
mod links;
mod transport;

use rustc_hash::FxHashMap;
use tracing::info;
use warren_amqp10::transport::{Begin, End, Error, Flow};
use warren_amqp10::{Body, condition};
use warren_broker::storage::spool::Spool;
use warren_client_layer::channel::{Channel, ClosingChannel};
use warren_client_layer::context::Context;
use warren_client_layer::report::SessionReport;

use crate::connection::Shared;
use crate::fault::{Fault, Scope};
use crate::link::{Input, Link};
use crate::transactions;
use links::{Slot, Successor};
pub(crate) use transport::{LinkFlow, Transport};

pub(crate) struct Session {
    transport: Transport,
    handle_max: u32,
    /// The links by their handle, which is the same in both directions.
    links: FxHashMap<u32, Slot>,
    successors: FxHashMap<u32, Successor>,
    ending: Option<Ending>,
}

/// The state of a session whose links are being closed. Its `end` is sent after the last of them.
#[derive(Default)]
struct Ending {
    error: Option<Box<Error>>,
    is_sent: bool,
    is_received: bool,
}

impl Session {
    pub(crate) fn begin(shared: &mut Shared, channel: u16, begin: &Begin, handle_max: u32) -> Self {
        let transport = Transport::begin(&mut shared.frames, channel, begin, handle_max);
        Self { transport, handle_max, links: FxHashMap::default(), successors: FxHashMap::default(), ending: None }
    }

    /// Whether both sides have sent `end`.
    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        self.ending.as_ref().is_some_and(|ending| ending.is_sent && ending.is_received)
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.values().filter_map(Slot::as_open)
    }

    pub(crate) fn report(&self) -> SessionReport {
        let mut links: Vec<_> = self.links().filter_map(Link::report).collect();
        links.sort_by_key(|link| link.handle);
        SessionReport { handle_max: self.handle_max, links, ..self.transport.report() }
    }

    /// Hands the channels over to a connection that closes.
    pub(crate) fn into_channels(self, open: &mut Vec<Channel>, closing: &mut Vec<ClosingChannel>) {
        for slot in self.links.into_values() {
            match slot {
                Slot::Open(link) => open.push(link.into_channel()),
                Slot::Closing(link) => closing.push(link.channel),
                Slot::AwaitingDetach => {}
            }
        }
    }

    pub(crate) fn spool_backlog(&mut self, spool: &Spool) {
        self.transport.spool_backlog(spool);
    }

    /// Sends the dispositions that were collected.
    pub(crate) fn flush(&mut self, shared: &mut Shared) {
        self.transport.flush(&mut shared.frames);
    }

    /// Handles a frame. Only a fault that closes the connection is returned.
    #[inline]
    pub(crate) fn on_frame(&mut self, ctx: &mut Context, shared: &mut Shared, body: Body) -> Result<(), Fault> {
        let result = match body {
            Body::End(_) => {
                self.end(ctx, shared, None)?;
                self.ending.iter_mut().for_each(|ending| ending.is_received = true);
                Ok(())
            }
            // The client sent these frames before it learned of the end.
            _ if self.ending.is_some() => Ok(()),
            Body::Transfer(transfer, payload) => {
                self.transport.on_transfer(&mut shared.frames);
                let handle = transfer.handle;
                let transaction = transactions::id_of(transfer.state.as_ref()).cloned();
                let result =
                    self.with_link(ctx, shared, handle, |link, turn| link.on_transfer(turn, transfer, payload));
                if let Some(id) = transaction.filter(|_| self.links.get(&handle).and_then(Slot::as_open).is_none()) {
                    shared.transactions.fail(&id, "a message was sent on a link that has failed");
                }
                result
            }
            Body::Disposition(disposition) => self.on_disposition(ctx, shared, disposition),
            Body::Flow(flow) => self.on_flow(ctx, shared, &flow),
            Body::Attach(attach) => self.attach(ctx, shared, *attach),
            Body::Detach(detach) => self.detach(ctx, shared, &detach),
            _ => Err(Fault::connection(condition::ILLEGAL_STATE, "unexpected frame on an open connection")),
        };
        self.conclude(ctx, shared, result)
    }

    /// Passes an input to a link. Only a fault that closes the connection is returned.
    pub(crate) fn on_input(
        &mut self,
        ctx: &mut Context,
        shared: &mut Shared,
        handle: u32,
        input: Input<'_>,
    ) -> Result<(), Fault> {
        let result = match self.links.get_mut(&handle) {
            Some(Slot::Closing(link)) => {
                link.on_input(ctx, input);
                self.finish_closing(shared, handle);
                Ok(())
            }
            _ => self.with_link(ctx, shared, handle, |link, turn| link.on_input(turn, input)),
        };
        self.conclude(ctx, shared, result)
    }

    fn on_flow(&mut self, ctx: &mut Context, shared: &mut Shared, flow: &Flow) -> Result<(), Fault> {
        let was_ready = self.transport.is_ready();
        self.transport.on_flow(&mut shared.frames, flow);
        match flow.handle {
            Some(handle) => match self.successors.get_mut(&handle) {
                Some(successor) => successor.flow = Some(flow.clone()),
                None => self.with_link(ctx, shared, handle, |link, turn| link.on_flow(turn, flow))?,
            },
            None if flow.echo => self.transport.flow(&mut shared.frames, None),
            None => {}
        }
        if was_ready { Ok(()) } else { self.resume_links(ctx, shared) }
    }

    /// Continues the deliveries that a full output has held back. Only a fault that closes the connection is returned.
    pub(crate) fn resume(&mut self, ctx: &mut Context, shared: &mut Shared) -> Result<(), Fault> {
        if self.ending.is_some() {
            return Ok(());
        }
        let result = self.resume_links(ctx, shared);
        self.conclude(ctx, shared, result)
    }

    fn resume_links(&mut self, ctx: &mut Context, shared: &mut Shared) -> Result<(), Fault> {
        if !self.transport.is_ready() {
            return Ok(());
        }
        // The link that has waited longest uses the window first, so that a busy link cannot starve the others.
        let mut waiting: Vec<_> = self.links().filter_map(Link::last_delivery).collect();
        waiting.sort_unstable();
        waiting.into_iter().try_for_each(|(_, handle)| self.with_link(ctx, shared, handle, Link::resume))
    }

    /// Ends the session after a fault, and sends `end` once no link remains.
    #[inline]
    fn conclude(&mut self, ctx: &mut Context, shared: &mut Shared, result: Result<(), Fault>) -> Result<(), Fault> {
        match result
            .and_then(|()| if self.successors.is_empty() { Ok(()) } else { self.attach_successors(ctx, shared) })
        {
            Ok(()) => {}
            Err(fault) if fault.scope == Scope::Connection => return Err(fault),
            Err(fault) => {
                if ctx.may_log() {
                    info!(session = self.transport.channel, text = fault.error.to_string(), "session error");
                }
                self.end(ctx, shared, Some(fault.error))?;
            }
        }
        if let Some(ending) = self.ending.as_mut().filter(|ending| !ending.is_sent && self.links.is_empty()) {
            ending.is_sent = true;
            shared.frames.frame(self.transport.channel, &End { error: ending.error.take().map(|error| *error) });
        }
        Ok(())
    }

    fn end(&mut self, ctx: &mut Context, shared: &mut Shared, error: Option<Box<Error>>) -> Result<(), Fault> {
        if self.ending.is_some() {
            return Ok(());
        }
        self.ending = Some(Ending { error, ..Ending::default() });
        self.successors.clear();
        self.links.retain(|_, slot| !matches!(slot, Slot::AwaitingDetach));
        let handles: Vec<u32> = self.links.keys().copied().collect();
        handles
            .into_iter()
            .try_for_each(|handle| self.with_link(ctx, shared, handle, |link, turn| link.detach(turn, false)))
    }
}
