//! Converts the header `x-death` to the annotation in which RabbitMQ reports deaths to AMQP 1.0 clients.

use bytes::BytesMut;
use warren_amqp::{FieldArray, FieldTable, Value as Field};
use warren_amqp10::{Encode, Value, encode};

use super::values::{distinct, entry, symbol};

pub(super) const HEADER: &[u8] = b"x-death";
pub(super) const ANNOTATION: &[u8] = b"x-opt-deaths";

/// Whether these are the headers of a dead letter.
pub(super) fn are_in(headers: &FieldTable) -> bool {
    headers.names().any(|name| name == HEADER)
}

/// Writes an array with a map for each death, the latest first.
pub(super) fn encode(out: &mut BytesMut, deaths: &FieldArray) {
    let tables = deaths.iter().filter_map(|death| if let Field::Table(death) = death { Some(death) } else { None });
    encode::array(out, encode::MAP, tables, |out, death| _ = encode::map(out, |out| fields(out, &death)));
}

fn fields(out: &mut BytesMut, death: &FieldTable) -> usize {
    let field = |(name, value): (bytes::Bytes, Field)| {
        let key = symbol(&name);
        match (&name[..], &value) {
            (b"reason", Field::LongStr(reason)) => encode::entry(out, key, &symbol(reason)),
            (b"count", count) => encode::entry(out, key, &count.as_i64().unwrap_or(1).unsigned_abs()),
            // The header records only the first time.
            (b"time", _) => {
                [&b"first-time"[..], b"last-time"].map(|key| entry(out, Value::Symbol(key), &value)).iter().sum()
            }
            (b"original-expiration", _) => {
                let ttl = value.as_str().and_then(|ttl| ttl.parse::<u32>().ok());
                encode::entry(out, Value::Symbol(b"ttl"), &ttl)
            }
            (b"routing-keys", Field::Array(keys)) => {
                key.encode(out);
                encode::strings(out, keys.iter().filter_map(|key| key.as_str().map(str::to_owned)));
                2
            }
            // Only a client writes these fields, which would repeat the keys above.
            (b"first-time" | b"last-time" | b"ttl", _) => 0,
            _ => entry(out, key, &value),
        }
    };
    distinct(death).iter().map(field).sum()
}
