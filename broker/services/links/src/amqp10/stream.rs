//! Offsets in the streams of RabbitMQ 4 and of Warren, which are an extension of AMQP 1.0.

use warren_amqp10::{Encode, Encoded, Fields, Sections, Value};

use crate::error::LinkError;
use crate::plan::STREAM_OFFSET;

const OFFSET_FILTER: &str = "rabbitmq:stream-offset-spec";
/// The constructor of a described value.
const DESCRIBED: u8 = 0;

/// Whether an address can name a stream. Other brokers may ignore the filter, and deliver the messages of a queue.
pub(crate) fn may_be_stream(address: &str) -> bool {
    address.starts_with("/queues/")
}

/// The filter that starts at an offset, or at a named position such as `next`.
pub(super) fn filter(begin: &warren_amqp::Value) -> Fields {
    let described = Encoded::with(|out| {
        out.extend_from_slice(&[DESCRIBED]);
        Value::Symbol(OFFSET_FILTER.as_bytes()).encode(out);
        match begin.as_i64() {
            Some(offset) => offset.unsigned_abs().encode(out),
            None => begin.as_str().unwrap_or_default().encode(out),
        }
    });
    Fields::default().with(OFFSET_FILTER, &described)
}

/// Whether a broker has refused the filter, because the queue is not a stream. Both name the equivalent argument of AMQP 0-9-1.
pub(crate) fn refuses_offset(error: &LinkError) -> bool {
    error.to_string().contains(&format!("invalid arg '{STREAM_OFFSET}'"))
}

/// The offset of a delivered message, and the checksum of its bare message, which no broker may change.
pub(super) fn identify(message: &[u8]) -> Option<(u64, u32)> {
    let sections = Sections::parse(message).ok()?;
    let offset = u64::try_from(sections.annotations.get(STREAM_OFFSET)?.as_i64()?).ok()?;
    Some((offset, warren_buffer::crc32c(sections.bare)))
}
