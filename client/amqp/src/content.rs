//! Reassembles messages from their method, header and body frames.

use bytes::{Bytes, BytesMut};
use warren_amqp::{Frame, Method, Payload, basic};

/// The maximum memory reserved for a body before it has arrived, since a header can announce any size.
const MAX_RESERVED: u64 = 1 << 20;

/// A method from the broker, with its content if it has any.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// A message for a consumer.
    Delivery(basic::Deliver, Content),
    /// An unroutable message. Its confirm follows.
    Return(basic::Return, Content),
    /// Any other method.
    Method(Method),
}

/// The content of a message. Properties and single-frame bodies are slices of the read buffer, and keep it allocated.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The encoded properties.
    pub properties: Bytes,
    /// The body.
    pub body: Bytes,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ContentError {
    #[error("a message of {0} bytes is too large")]
    TooLarge(u64),
    #[error("a body is longer than its declared size")]
    Overrun,
    #[error("unexpected frame within a message")]
    UnexpectedFrame,
}

/// The state of the incomplete message on a connection with one channel.
#[derive(Debug, Default)]
pub(crate) struct Reassembler {
    pub(crate) max_body_size: Option<u64>,
    /// Whether a message is reported with its first body frame, and the others are discarded.
    pub(crate) truncates: bool,
    pending: Option<Event>,
    /// The outstanding bytes of the body. Zero until the header has arrived.
    missing: u64,
    body: BytesMut,
}

impl Reassembler {
    /// Adds a frame, and returns the event that it completes.
    #[inline]
    pub(crate) fn add(&mut self, frame: Frame) -> Result<Option<Event>, ContentError> {
        match (frame.payload, &mut self.pending) {
            (Payload::Heartbeat, _) => {}
            (Payload::Method(method), _) if frame.channel == 0 => return Ok(Some(Event::Method(method))),
            (Payload::Method(method), None) if self.missing == 0 => match method {
                Method::BasicDeliver(method) => self.pending = Some(Event::Delivery(method, Content::default())),
                Method::BasicReturn(method) => self.pending = Some(Event::Return(method, Content::default())),
                method => return Ok(Some(Event::Method(method))),
            },
            (Payload::Header(header), Some(Event::Delivery(_, content) | Event::Return(_, content)))
                if self.missing == 0 =>
            {
                if self.max_body_size.is_some_and(|max| header.body_size > max) {
                    return Err(ContentError::TooLarge(header.body_size));
                }
                content.properties = header.properties;
                self.missing = header.body_size;
                if self.missing == 0 {
                    return Ok(self.pending.take());
                }
            }
            (Payload::Body(part), Some(Event::Delivery(_, content) | Event::Return(_, content)))
                if self.missing > 0 =>
            {
                self.missing = self.missing.checked_sub(part.len() as u64).ok_or(ContentError::Overrun)?;
                if self.body.is_empty() {
                    if self.missing == 0 || self.truncates {
                        content.body = part;
                        return Ok(self.pending.take());
                    }
                    self.body.reserve((self.missing + part.len() as u64).min(MAX_RESERVED) as usize);
                }
                self.body.extend_from_slice(&part);
                if self.missing == 0 {
                    content.body = std::mem::take(&mut self.body).freeze();
                    return Ok(self.pending.take());
                }
            }
            // The rest of a truncated body, or the content of another method.
            (Payload::Body(part), None) => self.missing = self.missing.saturating_sub(part.len() as u64),
            (Payload::Header(_), None) => {}
            _ => return Err(ContentError::UnexpectedFrame),
        }
        Ok(None)
    }

    /// The announced size of the incomplete body.
    pub(crate) fn incoming(&self) -> u64 {
        self.missing + self.body.len() as u64
    }

    pub(crate) const fn is_discarding(&self) -> bool {
        self.pending.is_none() && self.missing > 0
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::{BASIC, ContentHeader};

    use super::*;

    type Events = Result<Vec<Event>, ContentError>;

    fn add<const N: usize>(reassembler: &mut Reassembler, payloads: [Payload; N]) -> Events {
        payloads.into_iter().filter_map(|payload| reassembler.add(Frame { channel: 1, payload }).transpose()).collect()
    }

    fn deliver() -> Payload {
        Payload::Method(Method::BasicDeliver(basic::Deliver::default()))
    }

    fn header(body_size: u64) -> Payload {
        Payload::Header(ContentHeader { class: BASIC, body_size, properties: "p".into() })
    }

    fn body(part: &'static str) -> Payload {
        Payload::Body(part.into())
    }

    fn delivered(body: &'static str) -> Events {
        Ok(vec![Event::Delivery(basic::Deliver::default(), Content { properties: "p".into(), body: body.into() })])
    }

    #[test]
    fn a_body_may_have_any_number_of_frames() {
        let state = &mut Reassembler::default();
        assert_eq!(add(state, [deliver(), header(3), body("ab"), Payload::Heartbeat, body("c")]), delivered("abc"));
        assert_eq!(add(state, [deliver(), header(0)]), delivered(""));
        assert_eq!(add(state, [deliver(), header(1), body("d")]), delivered("d"));
    }

    #[test]
    fn a_truncated_message_is_reported_with_its_first_frame_and_is_complete_after_its_last() {
        let state = &mut Reassembler { truncates: true, ..Default::default() };
        assert_eq!((add(state, [deliver(), header(3), body("ab")]), state.is_discarding()), (delivered("ab"), true));
        assert_eq!((add(state, [body("c")]), state.is_discarding()), (Ok(Vec::new()), false));
        assert_eq!((add(state, [deliver(), header(3)]), state.is_discarding()), (Ok(Vec::new()), false));
    }

    #[test]
    fn invalid_content_is_rejected() {
        let new = || Reassembler { max_body_size: Some(2), ..Default::default() };
        assert_eq!(add(&mut new(), [deliver(), header(3)]), Err(ContentError::TooLarge(3)));
        assert_eq!(add(&mut new(), [deliver(), header(2), body("abc")]), Err(ContentError::Overrun));
        assert_eq!(add(&mut new(), [deliver(), body("a")]), Err(ContentError::UnexpectedFrame));
        assert_eq!(add(&mut new(), [deliver(), header(2), deliver()]), Err(ContentError::UnexpectedFrame));
    }
}
