//! Converts field tables to and from the catalog's arguments.

use warren_catalog::{Arguments, Value};
use warren_fields::{FieldTable, Value as Wire};

/// Converts a table for the catalog. If a name occurs twice, the first field wins.
#[must_use]
pub fn from_wire(table: &FieldTable) -> Arguments {
    let mut arguments = Arguments::new();
    for (name, value) in table.iter() {
        arguments.entry(String::from_utf8_lossy(&name).into_owned()).or_insert_with(|| value_from_wire(value));
    }
    arguments
}

/// Converts one value. Bytes are copied, so that no read buffer is kept alive.
#[must_use]
pub fn value_from_wire(value: Wire) -> Value {
    let detached = |bytes: bytes::Bytes| bytes::Bytes::copy_from_slice(&bytes);
    match value {
        Wire::Void => Value::Void,
        Wire::Bool(flag) => Value::Bool(flag),
        Wire::I8(n) => Value::I8(n),
        Wire::U8(n) => Value::U8(n),
        Wire::I16(n) => Value::I16(n),
        Wire::U16(n) => Value::U16(n),
        Wire::I32(n) => Value::I32(n),
        Wire::U32(n) => Value::U32(n),
        Wire::I64(n) => Value::I64(n),
        Wire::F32(n) => Value::F32(n.to_bits()),
        Wire::F64(n) => Value::F64(n.to_bits()),
        Wire::Decimal { scale, value } => Value::Decimal(scale, value),
        Wire::LongStr(bytes) => Value::Text(detached(bytes)),
        Wire::Octets(bytes) => Value::Binary(detached(bytes)),
        Wire::Timestamp(seconds) => Value::Timestamp(seconds),
        Wire::Array(values) => Value::Array(values.iter().map(value_from_wire).collect()),
        Wire::Table(table) => Value::Table(from_wire(&table)),
    }
}

/// Converts the catalog's arguments to a field table.
#[must_use]
pub fn to_wire(arguments: &Arguments) -> FieldTable {
    let field =
        |(name, value): (&String, &Value)| (bytes::Bytes::copy_from_slice(name.as_bytes()), value_to_wire(value));
    arguments.iter().map(field).collect()
}

fn value_to_wire(value: &Value) -> Wire {
    match value {
        Value::Void => Wire::Void,
        Value::Bool(flag) => Wire::Bool(*flag),
        Value::I8(n) => Wire::I8(*n),
        Value::U8(n) => Wire::U8(*n),
        Value::I16(n) => Wire::I16(*n),
        Value::U16(n) => Wire::U16(*n),
        Value::I32(n) => Wire::I32(*n),
        Value::U32(n) => Wire::U32(*n),
        Value::I64(n) => Wire::I64(*n),
        Value::F32(bits) => Wire::F32(f32::from_bits(*bits)),
        Value::F64(bits) => Wire::F64(f64::from_bits(*bits)),
        Value::Decimal(scale, value) => Wire::Decimal { scale: *scale, value: *value },
        Value::Text(bytes) => Wire::LongStr(bytes.clone()),
        Value::Binary(bytes) => Wire::Octets(bytes.clone()),
        Value::Timestamp(seconds) => Wire::Timestamp(*seconds),
        Value::Array(values) => Wire::Array(values.iter().map(value_to_wire).collect()),
        Value::Table(table) => Wire::Table(to_wire(table)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_keep_names_types_and_nesting() {
        let inner = FieldTable::from([("a", Wire::from(true))]);
        let table = FieldTable::from([
            ("x-max-length", Wire::from(5)),
            ("t", Wire::from(inner)),
            ("x-max-length", Wire::from(6)),
        ]);
        let arguments = from_wire(&table);
        assert_eq!(arguments.get("x-max-length"), Some(&Value::I32(5)));
        assert_eq!(from_wire(&to_wire(&arguments)), arguments);
        assert_eq!(arguments.get("t"), Some(&Value::Table(Arguments::from([("a".to_owned(), Value::Bool(true))]))));
    }
}
