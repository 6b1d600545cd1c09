//! RabbitMQ's management over a link pair: HTTP-like requests on one link, and their responses on the other. The
//! requests of a pair run one at a time.

mod request;
mod response;

use std::collections::VecDeque;

use bytes::Bytes;
use warren_amqp10::messaging::{DeliveryState, TargetOrCoordinator};
use warren_amqp10::section::property;
use warren_amqp10::transport::{Attach, Role, Transfer};
use warren_amqp10::{Encoded, Fields, Sections, Value, condition};
use warren_broker::operations::OperationError;
use warren_catalog::Refusal;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Channel, Declare, Delete};

use crate::fault::{Fault, Scope};
use crate::link::{Completed, Encoder, Inbound, Turn, decided};
use request::Request;
use response::Response;

const ADDRESS: &str = "/management";
const PAIRED: &str = "paired";
/// The maximum number of requests without a response.
const WINDOW: u32 = 8;
/// The maximum size of a request in bytes.
const MAX_SIZE: u64 = 128 << 10;

/// Whether the node's end of the link is the management node.
pub(crate) fn is_addressed(attach: &Attach) -> bool {
    let address = match (attach.role, &attach.source, &attach.target) {
        (Role::Receiver, Some(source), _) => &source.address,
        (Role::Sender, _, Some(TargetOrCoordinator::Target(target))) => &target.address,
        _ => &None,
    };
    address.as_deref() == Some(ADDRESS)
}

/// Checks that the link is part of a pair, and returns the properties of the answer.
pub(crate) fn check_attach(attach: &Attach) -> Result<Fields, Fault> {
    match attach.properties.get(PAIRED) {
        Some(Value::Bool(true)) => Ok(Fields::default().with(PAIRED, &true)),
        _ => Err(Fault::link(condition::INVALID_FIELD, "a link to /management needs the property 'paired'")),
    }
}

/// A request without a response.
struct Pending {
    /// The request's message ID, which becomes the correlation ID of the response.
    id: Encoded,
    request: Result<Request, Response>,
    /// Whether a queue was missing before its declaration.
    creates: bool,
}

/// The link that carries the requests.
pub(crate) struct Management {
    pub(crate) inbound: Inbound,
    /// The first one is running if the channel is waiting.
    pending: VecDeque<Pending>,
    /// The encoded responses, which the session passes to the other link.
    pub(crate) responses: Vec<Bytes>,
}

impl Management {
    pub(crate) fn new(attach: &Attach) -> Self {
        Self { inbound: Inbound::new(attach, MAX_SIZE), pending: VecDeque::new(), responses: Vec::new() }
    }

    pub(crate) fn on_transfer(&mut self, turn: &mut Turn<'_>, transfer: Transfer, payload: Bytes) -> Result<(), Fault> {
        let Some(received) = self.inbound.on_transfer(turn.ctx, transfer, payload)? else { return Ok(()) };
        let mut sorted = Bytes::new();
        let (_, sections) = Sections::parse_any_order(&received.payload, &mut sorted)?;
        let body = sections.body_values().next().unwrap_or_default();
        sections.validate().and_then(|()| body.validate())?;
        let text = |index| sections.properties.field(index).as_str().unwrap_or_default();
        let request = Request::parse(turn.ctx, text(property::SUBJECT), text(property::TO), body);
        let id = Encoded::new(&sections.properties.field(property::MESSAGE_ID));
        self.pending.push_back(Pending { id, request, creates: false });
        if !received.is_settled {
            turn.transport.settle(&mut turn.shared.frames, received.id, DeliveryState::Accepted);
        }
        Ok(())
    }

    /// Whether a request has yet to take effect. A running `GET` is already on its way to the queue, ahead of later commands.
    pub(crate) fn has_changes(&self) -> bool {
        self.pending.len() > 1 || self.pending.iter().any(|it| !matches!(it.request, Ok(Request::GetQueue(_))))
    }

    /// Answers the request that has completed, starts the next ones, and renews the credit.
    pub(crate) fn advance(
        &mut self,
        channel: &mut Channel,
        turn: &mut Turn<'_>,
        completed: &mut Option<Completed>,
    ) -> Result<(), Fault> {
        while !channel.is_waiting()
            && let Some(pending) = self.pending.front_mut()
        {
            match (&pending.request, completed.take()) {
                (Err(response), _) => {
                    let response = response.clone();
                    self.respond(&response);
                }
                (Ok(request), Some(completed)) => {
                    turn.shared.has_deleted_queue |= matches!(request, Request::DeleteQueue(_));
                    let response = Response::of(turn.ctx, completed, pending.creates);
                    self.respond(&response);
                }
                (Ok(request), None) => {
                    if let Request::DeclareQueue(Declare { name, .. }) = request {
                        pending.creates =
                            turn.ctx.broker().catalog().queue_named(&turn.ctx.info().vhost, name).is_err();
                    }
                    let result = start(channel, turn, completed, request.clone());
                    if let Some(Err(error)) = decided(channel, turn.ctx, result) {
                        self.fail(error)?;
                    }
                }
            }
        }
        let available = WINDOW.saturating_sub(self.pending.len() as u32);
        if available >= self.inbound.credit() + WINDOW / 2 {
            self.inbound.grant(turn, available);
        }
        Ok(())
    }

    /// Answers the running request with an error. As in RabbitMQ, a missing permission ends the session.
    pub(crate) fn fail(&mut self, error: ChannelError) -> Result<(), Fault> {
        let is_binding = matches!(self.pending.front(), Some(Pending { request: Ok(Request::Bind(_)), .. }));
        let status = match &error {
            ChannelError::Operation(OperationError::AccessRefused(_)) => {
                return Err(Fault::from(error).closing(Scope::Session));
            }
            ChannelError::Operation(OperationError::Refused(refusal)) => match refusal {
                Refusal::NotFound(_) if !is_binding => 404,
                Refusal::Inequivalent(_) | Refusal::Argument(_) => 409,
                Refusal::Reserved(_)
                | Refusal::DefaultExchange
                | Refusal::SystemExchange(_)
                | Refusal::QueueLimit { .. }
                | Refusal::Limit(_) => 403,
                _ => 400,
            },
            ChannelError::QueueDeleted(_) => 404,
            ChannelError::CatalogUnavailable(_)
            | ChannelError::QueueTimeout
            | ChannelError::Operation(OperationError::BackendUnavailable(_)) => 503,
            _ => 400,
        };
        self.respond(&Response::error(status, error));
        Ok(())
    }

    fn respond(&mut self, response: &Response) {
        self.responses.extend(self.pending.pop_front().map(|pending| response.encode(&pending.id)));
    }
}

/// Starts an operation, which sets `completed` immediately or when the channel has stopped waiting.
fn start(
    channel: &mut Channel,
    turn: &mut Turn<'_>,
    completed: &mut Option<Completed>,
    request: Request,
) -> Result<(), ChannelError> {
    if let Request::RenewToken(token) = &request {
        turn.shared.token = Some(token.clone());
    }
    let (ctx, sink) = &mut Encoder::split(turn, completed);
    match request {
        Request::GetQueue(name) => channel.declare_queue(ctx, Declare { name, passive: true, ..Declare::default() }),
        Request::DeclareQueue(declare) => channel.declare_queue(ctx, declare),
        Request::PurgeQueue(name) => channel.purge_queue(ctx, &name),
        Request::DeleteQueue(name) => {
            channel.delete_queue(ctx, sink, Delete { name, count_messages: true, ..Delete::default() })
        }
        Request::DeclareExchange(declare) => channel.change_topology(ctx, sink, |it| it.declare_exchange(declare)),
        Request::DeleteExchange(name) => channel.change_topology(ctx, sink, |it| it.delete_exchange(&name, false)),
        Request::Bind(bind) => channel.change_topology(ctx, sink, |it| it.bind(bind)),
        Request::Unbind(bind, hash) => channel.change_topology(ctx, sink, |operations| {
            let found = operations.bindings_like(&bind)?.into_iter().find(|it| response::hash(&it.arguments) == hash);
            // The permissions are checked even if there is no such binding.
            let change = operations.unbind(found.clone().unwrap_or(bind))?;
            Ok(change.filter(|_| found.is_some()))
        }),
        Request::ListBindings(bind) => {
            *sink.completed = Some(Completed::Bindings(ctx.operate(|it| it.bindings_like(&bind))?));
            Ok(())
        }
        Request::RenewToken(_) => channel.change_topology(ctx, sink, |_| Ok(None)),
    }
}
