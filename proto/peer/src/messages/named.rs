//! Requests about named consumers and producers, and their answers.

use warren_queue_messages::{NamedAnswer, NamedRequest, ToEntry, ToLeader};
use warren_replication::types::Offset;

use super::MessageError;
use crate::link::named_answer::Answer;
use crate::link::named_request::Operation;
use crate::link::{self as wire, Nothing};

pub(super) fn request_out(request: u64, named: NamedRequest) -> wire::NamedRequest {
    let (name, operation) = match named {
        NamedRequest::StorePosition(name, Some(offset)) => (name, Operation::StorePosition(offset.0)),
        NamedRequest::StorePosition(name, None) => (name, Operation::RemovePosition(Nothing {})),
        NamedRequest::Position(name) => (name, Operation::Position(Nothing {})),
        NamedRequest::Producer(name) => (name, Operation::Producer(Nothing {})),
    };
    wire::NamedRequest { request, name, operation: Some(operation) }
}

pub(super) fn request_in(
    wire::NamedRequest { request, name, operation }: wire::NamedRequest,
) -> Result<ToLeader, MessageError> {
    let named = match operation.ok_or(MessageError("an unknown operation on a name"))? {
        Operation::StorePosition(offset) => NamedRequest::StorePosition(name, Some(Offset(offset))),
        Operation::RemovePosition(_) => NamedRequest::StorePosition(name, None),
        Operation::Position(_) => NamedRequest::Position(name),
        Operation::Producer(_) => NamedRequest::Producer(name),
    };
    Ok(ToLeader::Named { request, named })
}

pub(super) fn answer_out(request: u64, answer: NamedAnswer) -> wire::NamedAnswer {
    let answer = match answer {
        NamedAnswer::Stored => Answer::Stored(Nothing {}),
        NamedAnswer::Refused => Answer::Refused(Nothing {}),
        NamedAnswer::Unknown => Answer::Unknown(Nothing {}),
        NamedAnswer::Position(offset) => Answer::Position(offset.0),
        NamedAnswer::Producer { epoch, last_sequence } => {
            Answer::Producer(wire::ProducerState { epoch, last_sequence })
        }
    };
    wire::NamedAnswer { request, answer: Some(answer) }
}

pub(super) fn answer_in(wire::NamedAnswer { request, answer }: wire::NamedAnswer) -> Result<ToEntry, MessageError> {
    let answer = match answer.ok_or(MessageError("an unknown answer about a name"))? {
        Answer::Stored(_) => NamedAnswer::Stored,
        Answer::Refused(_) => NamedAnswer::Refused,
        Answer::Unknown(_) => NamedAnswer::Unknown,
        Answer::Position(offset) => NamedAnswer::Position(Offset(offset)),
        Answer::Producer(wire::ProducerState { epoch, last_sequence }) => {
            NamedAnswer::Producer { epoch, last_sequence }
        }
    };
    Ok(ToEntry::Named { request, answer })
}
