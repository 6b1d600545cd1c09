//! Attaches and detaches a session's links. The client is notified of a detach only after the link's queues have
//! processed it.

use tracing::info;
use warren_amqp10::condition;
use warren_amqp10::transport::{Attach, Detach, Error, Flow};
use warren_client_layer::channel::{Channel, ClosingChannel};
use warren_client_layer::context::Context;

use super::Session;
use crate::connection::Shared;
use crate::fault::{Fault, Scope};
use crate::link::{self, Input, Link, Turn};

/// The state of a handle that is in use.
pub(super) enum Slot {
    Open(Box<Link>),
    /// The link waits for its queues.
    Closing(Box<Closing>),
    /// The node has sent `detach`.
    AwaitingDetach,
}

pub(super) struct Closing {
    pub(super) channel: ClosingChannel,
    number: u16,
    error: Option<Box<Error>>,
    /// Set if the client has sent `detach`: whether it closes the link.
    requested: Option<bool>,
}

/// The frames of a link that reuses a handle as soon as the client has detached it. They wait for the node's `detach`.
pub(super) struct Successor {
    attach: Attach,
    pub(super) flow: Option<Flow>,
    detach: Option<Detach>,
}

impl Slot {
    fn is_detached_by_client(&self) -> bool {
        match self {
            Self::Open(link) => link.requested_detach().is_some(),
            Self::Closing(link) => link.requested.is_some(),
            Self::AwaitingDetach => false,
        }
    }

    pub(super) fn as_open(&self) -> Option<&Link> {
        if let Self::Open(link) = self { Some(link) } else { None }
    }
}

impl Closing {
    pub(super) fn on_input(&mut self, ctx: &mut Context, input: Input<'_>) {
        match input {
            Input::Events(events) => events.for_each(|event| self.channel.on_event(ctx, &event)),
            Input::Proposal(result) => self.channel.on_proposal(ctx, &result),
            _ => {}
        }
    }
}

impl Session {
    pub(super) fn attach(&mut self, ctx: &mut Context, shared: &mut Shared, attach: Attach) -> Result<(), Fault> {
        let handle = attach.handle;
        let max = self.handle_max;
        if handle > max {
            let text = format_args!("link handle value ({handle}) exceeds maximum link handle value ({max})");
            return Err(Fault::connection(condition::FRAMING_ERROR, text));
        }
        if self.links.get(&handle).is_some_and(Slot::is_detached_by_client) && !self.successors.contains_key(&handle) {
            self.successors.insert(handle, Successor { attach, flow: None, detach: None });
            return Ok(());
        }
        if self.links.contains_key(&handle) {
            return Err(Fault::session(condition::HANDLE_IN_USE, format_args!("handle {handle} is in use")));
        }
        match open_channel(ctx, shared) {
            Ok((number, channel)) => {
                shared.links.insert(number, (self.transport.channel, handle));
                self.links.insert(handle, Slot::Open(Box::new(Link::new(number, channel, &attach))));
                self.with_link(ctx, shared, handle, |link, turn| link.attach(turn, attach))
            }
            Err(fault) => {
                shared.frames.frame(self.transport.channel, &link::refusal(&attach));
                shared
                    .frames
                    .frame(self.transport.channel, &Detach { handle, closed: true, error: Some(*fault.error) });
                self.links.insert(handle, Slot::AwaitingDetach);
                Ok(())
            }
        }
    }

    /// Attaches the links whose handles have become free.
    #[cold]
    pub(super) fn attach_successors(&mut self, ctx: &mut Context, shared: &mut Shared) -> Result<(), Fault> {
        let free: Vec<_> = self.successors.extract_if(|handle, _| !self.links.contains_key(handle)).collect();
        for (handle, Successor { attach, flow, detach }) in free {
            self.attach(ctx, shared, attach)?;
            flow.map_or(Ok(()), |flow| self.with_link(ctx, shared, handle, |link, turn| link.on_flow(turn, &flow)))?;
            detach.map_or(Ok(()), |detach| self.detach(ctx, shared, &detach))?;
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, ctx: &mut Context, shared: &mut Shared, detach: &Detach) -> Result<(), Fault> {
        if let Some(successor) = self.successors.get_mut(&detach.handle) {
            successor.detach = Some(detach.clone());
            return Ok(());
        }
        match self.links.get_mut(&detach.handle) {
            Some(Slot::Closing(link)) => link.requested = Some(detach.closed),
            Some(Slot::AwaitingDetach) => _ = self.links.remove(&detach.handle),
            _ => self.with_link(ctx, shared, detach.handle, |link, turn| link.detach(turn, detach.closed))?,
        }
        Ok(())
    }

    /// Calls an open link, continues its operations, and closes it if it has failed or finished. Frames that the client
    /// sent before it learned of a detach are discarded. Only faults of a wider scope are returned.
    #[inline]
    pub(super) fn with_link(
        &mut self,
        ctx: &mut Context,
        shared: &mut Shared,
        handle: u32,
        call: impl FnOnce(&mut Link, &mut Turn<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let link = match self.links.get_mut(&handle) {
            Some(Slot::Open(link)) => link,
            Some(_) => return Ok(()),
            None if self.ending.is_some() => return Ok(()),
            None => {
                return Err(Fault::session(condition::UNATTACHED_HANDLE, format_args!("unknown link handle {handle}")));
            }
        };
        let turn = &mut Turn { ctx, shared, transport: &mut self.transport };
        let result = call(link, turn).and_then(|()| link.advance(turn));
        shared.order.set(link.number(), link.delays().filter(|_| result.is_ok()));
        match result {
            Ok(()) if link.is_finished() => self.close_link(ctx, shared, handle, None),
            Ok(()) if link.has_responses() => return self.send_responses(ctx, shared, handle),
            Ok(()) => {}
            Err(fault) if fault.scope == Scope::Link || self.ending.is_some() => {
                if ctx.may_log() {
                    info!(session = self.transport.channel, handle, text = fault.error.to_string(), "link error");
                }
                self.close_link(ctx, shared, handle, Some(fault.error));
            }
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Passes the responses of a management link to the other link of its pair.
    #[cold]
    fn send_responses(&mut self, ctx: &mut Context, shared: &mut Shared, handle: u32) -> Result<(), Fault> {
        let Some(Slot::Open(link)) = self.links.get_mut(&handle) else { return Ok(()) };
        let (name, responses) = link.take_responses();
        let paired = self.links.values_mut().find_map(|slot| match slot {
            Slot::Open(link) if link.responds_to(&name) => Some(link),
            _ => None,
        });
        let missing =
            || Fault::session(condition::PRECONDITION_FAILED, format_args!("link pair '{name}' is half open"));
        let paired = paired.ok_or_else(missing)?;
        let turn = &mut Turn { ctx, shared, transport: &mut self.transport };
        responses.into_iter().try_for_each(|response| paired.respond(turn, response))
    }

    #[cold]
    fn close_link(&mut self, ctx: &mut Context, shared: &mut Shared, handle: u32, error: Option<Box<Error>>) {
        let Some(Slot::Open(link)) = self.links.remove(&handle) else { return };
        let number = link.number();
        let requested = link.requested_detach();
        let channel = link.close(&mut Turn { ctx, shared, transport: &mut self.transport });
        self.transport.flush(&mut shared.frames);
        self.transport.forget(&mut shared.frames, handle);
        self.links.insert(handle, Slot::Closing(Box::new(Closing { channel, number, error, requested })));
        self.finish_closing(shared, handle);
    }

    /// Notifies the client if the link's queues have processed its close.
    pub(super) fn finish_closing(&mut self, shared: &mut Shared, handle: u32) {
        if !matches!(self.links.get(&handle), Some(Slot::Closing(link)) if link.channel.is_closed()) {
            return;
        }
        let Some(Slot::Closing(link)) = self.links.remove(&handle) else { return };
        shared.links.remove(&link.number);
        shared.order.set(link.number, None);
        if self.ending.is_some() {
            return;
        }
        let closed = link.requested.unwrap_or(true);
        let error = link.error.map(|error| *error);
        shared.frames.frame(self.transport.channel, &Detach { handle, closed, error });
        if link.requested.is_none() {
            self.links.insert(handle, Slot::AwaitingDetach);
        }
    }
}

/// Opens a channel with the lowest free number.
fn open_channel(ctx: &mut Context, shared: &Shared) -> Result<(u16, Channel), Fault> {
    let max = ctx.info().tuning.channel_max;
    let number = (1..=max).find(|number| !shared.links.contains_key(number)).ok_or_else(|| {
        Fault::link(
            condition::RESOURCE_LIMIT_EXCEEDED,
            format_args!("the connection has reached its limit of {max} links"),
        )
    })?;
    let channel = Channel::open(ctx, number).map_err(|error| Fault::link(condition::RESOURCE_LIMIT_EXCEEDED, error))?;
    Ok((number, channel))
}
