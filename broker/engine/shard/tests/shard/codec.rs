//! The node's codec, except that it counts evaluations of selectors, and uses the last byte of a body as its key.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use warren_convert::CODEC;
use warren_message::block::Row;
use warren_message::{Annotation, Codec, Envelope, Malformed, Message, Origin, VisitKey};
use warren_selector::Selector;

thread_local! {
    pub(crate) static EVALUATIONS: Cell<u64> = const { Cell::new(0) };
}

#[derive(Debug)]
pub(crate) struct TestCodec;

impl Codec for TestCodec {
    fn matches(&self, selector: &Selector, message: &Message, now: u64, steps: &mut usize) -> bool {
        EVALUATIONS.set(EVALUATIONS.get() + 1);
        CODEC.matches(selector, message, now, steps)
    }

    fn visit_keys(&self, message: &Message, visit: VisitKey<'_>) -> Result<(), Malformed> {
        visit(0, message.body.last().map(std::slice::from_ref), false);
        Ok(())
    }

    fn retain_records(&self, message: &Message, keep: &dyn Fn(u32) -> bool) -> Result<Bytes, Malformed> {
        CODEC.retain_records(message, keep)
    }

    fn bare_envelope(&self, properties: &Bytes) -> Envelope {
        CODEC.bare_envelope(properties)
    }

    fn take_origin(&self, properties: &mut Bytes, is_position: bool, scratch: &mut BytesMut) -> Option<Origin> {
        CODEC.take_origin(properties, is_position, scratch)
    }

    fn header<'a>(&self, message: &Row<'a>, name: &str) -> Option<Cow<'a, [u8]>> {
        CODEC.header(message, name)
    }

    fn implied_priority(&self, message: &Message) -> u8 {
        CODEC.implied_priority(message)
    }

    fn has_priority(&self, message: &Message) -> bool {
        CODEC.has_priority(message)
    }

    fn annotate(&self, message: &mut Message, annotations: &[Annotation]) {
        CODEC.annotate(message, annotations);
    }

    fn redelivery_time(&self, annotations: &[Annotation]) -> Option<u64> {
        CODEC.redelivery_time(annotations)
    }
}
