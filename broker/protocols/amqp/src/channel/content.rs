//! Assembles commands from frames. A publish consists of a method, a header, and as many body frames as it needs.

use bytes::{Bytes, BytesMut};
use warren_amqp::{Arguments as _, BASIC, ContentHeader, Method, Payload, WholePublish, basic};
use warren_broker::operations::OperationError;

use crate::fault::Fault;

/// A client's command on a channel.
#[derive(Clone, Debug)]
pub(super) enum Command {
    /// A method without content.
    Method(Method),
    /// A complete publish.
    Publish(WholePublish),
}

impl Command {
    /// The approximate memory that the command retains, in bytes.
    pub(super) fn weight(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Method(_) => 0,
                Self::Publish(publish) => publish.properties.len() + publish.body.len(),
            }
    }
}

/// RabbitMQ's text, which it also uses if the body is longer than the header says.
const EXPECTED_BODY: &str = "expected content body, got non content body frame instead";

/// The frames of the next command that have arrived.
#[derive(Debug, Default)]
pub(super) enum Incoming {
    /// Nothing. The next frame must be a method.
    #[default]
    Method,
    /// The method of a publish. Its header must follow.
    Header(Box<basic::Publish>),
    /// The method and header of a publish. The rest of the body must follow.
    Body(Box<Partial>),
}

/// A body is allocated once this fraction (1/16) of it has arrived. A header then cannot make the broker allocate
/// much memory just by announcing a large size, and a large body is not copied in one long step.
const ALLOCATE_AT: u64 = 16;

/// A publish whose body is incomplete.
#[derive(Debug)]
pub(super) struct Partial {
    method: basic::Publish,
    properties: Bytes,
    body: BytesMut,
    missing: u64,
}

impl Incoming {
    /// The bytes of an incomplete body that have arrived.
    pub(super) fn buffered(&self) -> usize {
        if let Self::Body(partial) = self { partial.body.len() } else { 0 }
    }

    /// Takes a frame. Returns the command if it is now complete.
    ///
    /// # Errors
    /// An unexpected frame closes the connection. A message above `max_size` closes the channel.
    pub(super) fn on_frame(&mut self, payload: Payload, max_size: u64) -> Result<Option<Command>, Fault> {
        match (std::mem::take(self), payload) {
            (Self::Method, Payload::Method(Method::BasicPublish(method))) => {
                *self = Self::Header(Box::new(method));
                Ok(None)
            }
            (Self::Method, Payload::Method(method)) => Ok(Some(Command::Method(method))),
            (Self::Header(method), Payload::Header(header)) => self.on_header(*method, header, max_size),
            (Self::Body(partial), Payload::Body(part)) => self.on_body(partial, part),
            (_, Payload::Heartbeat) => Err(Fault::unexpected_frame("heartbeat frame on a channel")),
            (Self::Method, _) => Err(Fault::unexpected_frame("expected method frame, got non method frame instead")),
            (Self::Header(_), _) => Err(Fault::unexpected_frame(format_args!(
                "expected content header for class {BASIC}, got non content header frame instead"
            ))
            .in_method(basic::Publish::ID)),
            (Self::Body(_), _) => Err(Fault::unexpected_frame(EXPECTED_BODY).in_method(basic::Publish::ID)),
        }
    }

    fn on_header(
        &mut self,
        method: basic::Publish,
        header: ContentHeader,
        max_size: u64,
    ) -> Result<Option<Command>, Fault> {
        let ContentHeader { class, body_size, properties } = header;
        if class != BASIC {
            return Err(Fault::unexpected_frame(format_args!(
                "expected content header for class {BASIC}, got one for class {class} instead"
            ))
            .in_method(basic::Publish::ID));
        }
        OperationError::check_size("message", body_size, max_size)
            .map_err(|error| Fault::from(error).in_method(basic::Publish::ID))?;
        if body_size == 0 {
            return Ok(Some(Command::Publish(WholePublish { method, properties, body: Bytes::new() })));
        }
        *self = Self::Body(Box::new(Partial { method, properties, body: BytesMut::new(), missing: body_size }));
        Ok(None)
    }

    fn on_body(&mut self, mut partial: Box<Partial>, part: Bytes) -> Result<Option<Command>, Fault> {
        let Some(missing) = partial.missing.checked_sub(part.len() as u64) else {
            return Err(Fault::unexpected_frame(EXPECTED_BODY).in_method(basic::Publish::ID));
        };
        partial.missing = missing;
        let is_whole = missing == 0 && partial.body.is_empty();
        if !is_whole {
            if (partial.body.len() + part.len()) as u64 * (ALLOCATE_AT - 1) >= missing {
                partial.body.reserve(part.len() + missing as usize);
            }
            partial.body.extend_from_slice(&part);
        }
        if missing > 0 {
            *self = Self::Body(partial);
            return Ok(None);
        }
        let Partial { method, properties, body, .. } = *partial;
        let body = if is_whole { part } else { body.freeze() };
        Ok(Some(Command::Publish(WholePublish { method, properties, body })))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use proptest::prelude::*;
    use warren_amqp::{ReplyCode, channel};

    use super::*;

    fn header(body_size: u64) -> Payload {
        Payload::Header(ContentHeader { class: BASIC, body_size, properties: Bytes::from_static(&[0, 0]) })
    }

    fn publish() -> Payload {
        Payload::Method(Method::BasicPublish(basic::Publish::default()))
    }

    fn body(bytes: &[u8]) -> Payload {
        Payload::Body(Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn unexpected_frames_are_rejected() {
        let other_class =
            Payload::Header(ContentHeader { class: 10, body_size: 1, properties: Bytes::from_static(&[0, 0]) });
        for frames in [
            vec![body(b"x")],
            vec![header(1)],
            vec![publish(), publish()],
            vec![publish(), body(b"x")],
            vec![publish(), other_class],
            vec![publish(), header(1), header(1)],
            vec![publish(), header(1), Payload::Method(Method::ChannelFlow(channel::Flow { active: true }))],
            vec![Payload::Heartbeat],
        ] {
            let mut incoming = Incoming::default();
            let mut last = Ok(None);
            for frame in frames {
                last = incoming.on_frame(frame, 100);
            }
            assert_eq!(last.unwrap_err().code, ReplyCode::UnexpectedFrame);
        }
    }

    #[test]
    fn too_much_body_closes_the_connection_and_too_large_a_message_the_channel() {
        let mut incoming = Incoming::default();
        incoming.on_frame(publish(), 100).unwrap();
        incoming.on_frame(header(2), 100).unwrap();
        assert_eq!(incoming.on_frame(body(b"abc"), 100).unwrap_err().code, ReplyCode::UnexpectedFrame);
        incoming.on_frame(publish(), 100).unwrap();
        let fault = incoming.on_frame(header(101), 100).unwrap_err();
        assert_eq!(fault.text, "PRECONDITION_FAILED - message size 101 is larger than configured max size 100");
    }

    proptest! {
        #[test]
        fn bodies_are_assembled_as_sent(parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..9)) {
            let whole = parts.concat();
            let mut incoming = Incoming::default();
            prop_assert!(incoming.on_frame(publish(), 100).unwrap().is_none());
            let mut done = incoming.on_frame(header(whole.len() as u64), 100).unwrap();
            for part in parts {
                if done.is_none() {
                    done = incoming.on_frame(body(&part), 100).unwrap();
                }
            }
            let Some(Command::Publish(publish)) = done else { panic!("not whole") };
            prop_assert_eq!(publish.body, whole);
        }
    }
}
