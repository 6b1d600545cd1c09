//! The headers by which a publisher requests notifications about its message.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value, encoded_header};

use super::delay;

/// The header with the name of the queue that receives the notifications.
pub const HEADER: &str = "x-notify";
/// The header with the milliseconds after which a notification reports that the message is still queued.
pub const CHECK_AFTER: &str = "x-check-after";

/// A publisher's request for notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The queue that receives the notifications.
    pub queue: Bytes,
    /// Milliseconds after which a notification reports that the message is still queued.
    pub check_after: Option<u64>,
}

/// Reads the headers; `None` if the publisher requests no notifications.
///
/// # Errors
/// The reply text for an invalid header.
pub fn read(headers: &FieldTable) -> Result<Option<Request>, &'static str> {
    let queue = match headers.get(HEADER) {
        None => return Ok(None),
        Some(Value::LongStr(queue)) => queue,
        Some(_) => return Err("invalid message: header 'x-notify' must be the name of a queue"),
    };
    let check_after = headers.get(CHECK_AFTER).map(|value| {
        let is_text = matches!(value, Value::LongStr(_));
        let millis = delay::number(&value).filter(|_| !is_text).and_then(|millis| u64::try_from(millis).ok());
        millis.ok_or("invalid message: header 'x-check-after' must be a number of milliseconds")
    });
    Ok(Some(Request { queue, check_after: check_after.transpose()? }))
}

/// Whether this is the name of one of the two headers.
#[must_use]
pub fn is_header(header: &[u8]) -> bool {
    header == HEADER.as_bytes() || header == CHECK_AFTER.as_bytes()
}

/// Removes a request from encoded properties.
pub fn remove(properties: &mut Bytes) {
    let Some(parsed) = encoded_header(properties, HEADER).and_then(|_| Properties::parse(properties).ok()) else {
        return;
    };
    let headers = parsed.headers().map(|headers| headers.iter().filter(|(name, _)| !is_header(name)).collect());
    *properties = PropertiesBuilder { headers, ..parsed.to_builder() }.encode();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_a_queue_and_an_optional_check_time() {
        let of = |check: Value| read(&FieldTable::from([(HEADER, Value::from("q")), (CHECK_AFTER, check)]));
        let request = |check_after| Ok(Some(Request { queue: "q".into(), check_after }));
        assert_eq!(read(&FieldTable::from([(HEADER, Value::from("q"))])), request(None));
        assert_eq!(
            (of(Value::from(5)), of(Value::F64(5.5)), of(Value::from(0))),
            (request(Some(5)), request(Some(5)), request(Some(0)))
        );
        for invalid in [Value::from("5"), Value::from(-1), Value::from(true)] {
            assert!(of(invalid).is_err_and(|text| text.contains(CHECK_AFTER)));
        }
        assert!(read(&FieldTable::from([(HEADER, Value::from(1))])).is_err_and(|text| text.contains(HEADER)));
        assert_eq!(read(&FieldTable::from([(CHECK_AFTER, Value::from("alone"))])), Ok(None));
    }
}
