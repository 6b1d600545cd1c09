//! Converts between AMQP 1.0 values and AMQP 0-9-1 field values.

use std::collections::HashSet;

use bytes::{Bytes, BytesMut};
use warren_amqp::{FieldTable, Value as Field};
use warren_amqp10::{Encode, MAX_DEPTH, Value, encode};

use super::{SHORT, UUID_URN};

/// A string, or a binary if the bytes are not UTF-8.
#[inline]
pub(super) fn text(bytes: &[u8]) -> Value<'_> {
    if bytes.is_ascii() || std::str::from_utf8(bytes).is_ok() { Value::String(bytes) } else { Value::Binary(bytes) }
}

/// A symbol, or else [`text`], because symbols are limited to ASCII.
pub(super) fn symbol(bytes: &[u8]) -> Value<'_> {
    if bytes.is_ascii() { Value::Symbol(bytes) } else { text(bytes) }
}

/// The table with only the first field of each name. Clients reject a map that repeats a key.
#[inline]
pub(super) fn distinct(table: &FieldTable) -> FieldTable {
    // Most tables are small and repeat no name, which can be checked without an allocation.
    let mut names: [&[u8]; 16] = [&[]; 16];
    let is_new = |(index, name)| {
        let is_new = index < names.len() && !names[..index].contains(&name);
        names.get_mut(index).into_iter().for_each(|slot| *slot = name);
        is_new
    };
    if table.names().enumerate().all(is_new) {
        return table.clone();
    }
    let mut seen = HashSet::new();
    table.iter().filter(|(name, _)| seen.insert(name.clone())).collect()
}

pub(super) fn timestamp(seconds: u64) -> Value<'static> {
    Value::Timestamp(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1000))
}

pub(super) fn seconds(milliseconds: i64) -> u64 {
    u64::try_from(milliseconds / 1000).unwrap_or(0)
}

pub(super) fn uuid_urn(uuid: u128) -> Bytes {
    let hex = format!("{uuid:032x}");
    format!("{UUID_URN}{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]).into()
}

/// Writes a 0-9-1 field value. The recursion ends at the nesting limit, which all tables respect.
pub fn encode_field(out: &mut BytesMut, field: &Field) {
    let value = match field {
        Field::Void => Value::Null,
        Field::Bool(truth) => Value::Bool(*truth),
        Field::U8(number) => Value::U8(*number),
        Field::I8(number) => Value::I8(*number),
        Field::U16(number) => Value::U16(*number),
        Field::I16(number) => Value::I16(*number),
        Field::U32(number) => Value::U32(*number),
        Field::I32(number) => Value::I32(*number),
        Field::I64(number) => Value::I64(*number),
        Field::F32(number) => Value::F32(*number),
        Field::F64(number) => Value::F64(*number),
        // Few AMQP 1.0 clients can read decimals.
        Field::Decimal { scale, value } => Value::F64(f64::from(*value) / 10f64.powi((*scale).into())),
        Field::Timestamp(seconds) => timestamp(*seconds),
        Field::LongStr(bytes) => text(bytes),
        Field::Octets(bytes) => Value::Binary(bytes),
        Field::Array(array) => {
            encode::list(out, |out| array.iter().map(|item| encode_field(out, &item)).count());
            return;
        }
        Field::Table(table) => {
            encode::map(out, |out| distinct(table).iter().map(|(name, item)| entry(out, symbol(&name), &item)).sum());
            return;
        }
    };
    value.encode(out);
}

/// Writes a table as a map with strings as keys.
pub fn encode_table(out: &mut BytesMut, table: &FieldTable) {
    encode::map(out, |out| distinct(table).iter().map(|(name, item)| entry(out, text(&name), &item)).sum());
}

/// Writes a key and a value into a map, and returns the number of items.
pub(super) fn entry(out: &mut BytesMut, key: Value<'_>, field: &Field) -> usize {
    key.encode(out);
    encode_field(out, field);
    2
}

/// Converts the entries of a map to a table; `None` if one of them has no 0-9-1 form.
pub fn table<'a>(entries: impl Iterator<Item = (&'a [u8], Value<'a>)>) -> Option<FieldTable> {
    Converter { space: usize::MAX, binary: Field::Octets }.table(entries, 0)
}

/// Whether these bytes are a valid 0-9-1 short string.
pub(super) fn is_short(bytes: &[u8]) -> bool {
    bytes.len() <= SHORT && std::str::from_utf8(bytes).is_ok()
}

/// Converts values to 0-9-1 within a size limit.
#[derive(Clone, Copy)]
pub(super) struct Converter {
    /// An underestimate of the bytes that may still be added.
    pub(super) space: usize,
    /// Converts a binary value.
    pub(super) binary: fn(Bytes) -> Field,
}

impl Converter {
    fn table<'a>(&mut self, entries: impl Iterator<Item = (&'a [u8], Value<'a>)>, depth: usize) -> Option<FieldTable> {
        entries.map(|(name, item)| Some((Bytes::copy_from_slice(name), self.named(name, item, depth)?))).collect()
    }

    pub(super) fn named(&mut self, name: &[u8], value: Value<'_>, depth: usize) -> Option<Field> {
        self.space = self.space.checked_sub(1 + name.len()).filter(|_| is_short(name))?;
        self.field(value, depth)
    }

    fn field(&mut self, value: Value<'_>, depth: usize) -> Option<Field> {
        self.space = self.space.checked_sub(match value {
            Value::String(bytes) | Value::Symbol(bytes) | Value::Binary(bytes) => 5 + bytes.len(),
            Value::Uuid(_) => 50,
            _ => 9,
        })?;
        Some(match value {
            Value::Null => Field::Void,
            Value::Bool(truth) => Field::Bool(truth),
            Value::U8(number) => Field::U8(number),
            Value::U16(number) => Field::U16(number),
            Value::U32(number) => Field::U32(number),
            Value::U64(number) => Field::I64(number.cast_signed()),
            Value::I8(number) => Field::I8(number),
            Value::I16(number) => Field::I16(number),
            Value::I32(number) => Field::I32(number),
            Value::I64(number) => Field::I64(number),
            Value::F32(number) => Field::F32(number),
            Value::F64(number) => Field::F64(number),
            Value::Timestamp(time) => Field::Timestamp(seconds(time)),
            Value::Uuid(uuid) => Field::LongStr(uuid_urn(uuid)),
            Value::Binary(bytes) => (self.binary)(Bytes::copy_from_slice(bytes)),
            Value::String(bytes) | Value::Symbol(bytes) => Field::LongStr(Bytes::copy_from_slice(bytes)),
            Value::Decimal(_) | Value::Char(_) => return None,
            _ if depth >= MAX_DEPTH => return None,
            Value::List(items) | Value::Array(items) => {
                Field::Array(items.map(|item| self.field(item, depth + 1)).collect::<Option<_>>()?)
            }
            Value::Map(items) => Field::Table(distinct(&self.table(items.fields(), depth + 1)?)),
            Value::Described(described) => self.field(described.parts().1, depth + 1)?,
        })
    }
}
