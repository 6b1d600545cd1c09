//! A link on which the client declares and discharges transactions. Its channel publishes their messages.

use std::collections::VecDeque;

use bytes::Bytes;
use warren_amqp10::messaging::DeliveryState;
use warren_amqp10::transaction::{Declare, Declared, Discharge};
use warren_amqp10::transport::{Attach, Transfer};
use warren_amqp10::{Decode, Sections, condition};
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Channel, SharedTransaction};

use super::{Encoder, Inbound, Turn};
use crate::fault::Fault;

pub(super) const CAPABILITIES: [&str; 3] =
    ["amqp:local-transactions", "amqp:multi-txns-per-ssn", "amqp:multi-ssns-per-txn"];
/// The maximum number of requests without an outcome.
const WINDOW: u32 = 32;
/// The maximum size of a request in bytes.
const MAX_SIZE: u64 = 4 << 10;

enum Request {
    Declare,
    Discharge(Discharge),
}

/// The progress of the first request, if it is a discharge.
#[derive(Default)]
enum Stage {
    #[default]
    Waiting,
    /// The queues have yet to confirm the publishes.
    Publishing,
    /// The queues have yet to process the dispositions.
    Settling,
}

pub(crate) struct Coordinator {
    pub(super) inbound: Inbound,
    /// The channel's number.
    number: u16,
    /// With their delivery IDs. They are processed in order.
    requests: VecDeque<(u32, Request)>,
    stage: Stage,
    /// Why the current discharge fails.
    failure: Option<Fault>,
}

impl Coordinator {
    pub(super) fn new(attach: &Attach, number: u16) -> Self {
        let inbound = Inbound::new(attach, MAX_SIZE);
        Self { inbound, number, requests: VecDeque::new(), stage: Stage::Waiting, failure: None }
    }

    pub(super) fn on_transfer(&mut self, turn: &Turn<'_>, transfer: Transfer, payload: Bytes) -> Result<(), Fault> {
        let Some(received) = self.inbound.on_transfer(turn.ctx, transfer, payload)? else { return Ok(()) };
        if received.is_settled {
            return Err(Fault::link(condition::ILLEGAL_STATE, "a request to the coordinator must not be settled"));
        }
        let body = Sections::parse(&received.payload)?.body_values().next().unwrap_or_default();
        body.validate()?;
        let request = match Declare::decode(body) {
            Ok(Declare { global_id: None }) => Request::Declare,
            Ok(_) => return Err(Fault::link(condition::NOT_IMPLEMENTED, "distributed transactions are not supported")),
            Err(_) => Request::Discharge(Discharge::decode(body)?),
        };
        self.requests.push_back((received.id, request));
        Ok(())
    }

    /// Handles an error of the channel. Only a refused publish leaves the link usable.
    pub(super) fn fail(&mut self, error: ChannelError) -> Result<(), Fault> {
        let ChannelError::PartialCommit = error else { return Err(error.into()) };
        let text = "a queue is full or unavailable: the received messages were requeued, but other sends may have taken effect";
        self.failure = Some(Fault::link(condition::RESOURCE_LIMIT_EXCEEDED, text));
        Ok(())
    }

    /// Continues the requests, and renews the credit.
    pub(super) fn advance(&mut self, channel: &mut Channel, turn: &mut Turn<'_>) -> Result<(), Fault> {
        while !channel.is_waiting()
            && let Some((id, request)) = self.requests.front()
        {
            let id = *id;
            let outcome = match request {
                Request::Declare => {
                    let declared = turn.shared.transactions.declare(self.number);
                    declared.map(|txn_id| DeliveryState::Declared(Box::new(Declared { txn_id })))
                }
                Request::Discharge(discharge) => match self.discharge(channel, turn, &discharge.clone())? {
                    Some(result) => result.map(|()| DeliveryState::Accepted),
                    None => break,
                },
            };
            let state = outcome.unwrap_or_else(|fault| DeliveryState::rejected(*fault.error));
            turn.transport.settle(&mut turn.shared.frames, id, state);
            self.requests.pop_front();
        }
        let available = WINDOW.saturating_sub(self.requests.len() as u32);
        if self.inbound.credit() < available / 2 {
            self.inbound.grant(turn, available);
        }
        Ok(())
    }

    /// Continues a discharge until it has to wait. Returns its result once it is complete.
    fn discharge(
        &mut self,
        channel: &mut Channel,
        turn: &mut Turn<'_>,
        Discharge { txn_id, fail }: &Discharge,
    ) -> Result<Option<Result<(), Fault>>, Fault> {
        while !channel.is_waiting() {
            match self.stage {
                Stage::Waiting => {
                    let transaction = match turn.shared.transactions.get_own(txn_id, self.number) {
                        Ok(transaction) if transaction.deferred > 0 => break,
                        Ok(transaction) => transaction,
                        Err(unknown) => return Ok(Some(Err(unknown))),
                    };
                    self.stage = Stage::Publishing;
                    let failure = transaction.failure.take().filter(|_| !fail);
                    self.failure = failure.map(|why| Fault::link(condition::TRANSACTION_ROLLBACK, why));
                    if !fail && self.failure.is_none() {
                        let result = turn.in_transaction(txn_id, |turn, work| {
                            let mut completed = None;
                            let (ctx, mut sink) = Encoder::split(turn, &mut completed);
                            channel.commit_publishes(ctx, &mut sink, work)
                        })?;
                        result.or_else(|error| self.fail(error))?;
                    }
                }
                Stage::Publishing => {
                    self.stage = Stage::Settling;
                    let work = turn.shared.transactions.remove(txn_id);
                    let mut completed = None;
                    let (ctx, mut sink) = Encoder::split(turn, &mut completed);
                    channel.end_transaction(ctx, &mut sink, work, !fail && self.failure.is_none())?;
                }
                Stage::Settling => {
                    self.stage = Stage::Waiting;
                    return Ok(Some(self.failure.take().map_or(Ok(()), Err)));
                }
            }
        }
        Ok(None)
    }
}

impl Turn<'_> {
    /// Calls a function with the work of an open transaction.
    pub(super) fn in_transaction<T>(
        &mut self,
        id: &Bytes,
        call: impl FnOnce(&mut Self, &mut SharedTransaction) -> T,
    ) -> Result<T, Fault> {
        let mut work = std::mem::take(&mut self.shared.transactions.get(id)?.work);
        let result = call(self, &mut work);
        self.shared.transactions.get(id)?.work = work;
        Ok(result)
    }
}
