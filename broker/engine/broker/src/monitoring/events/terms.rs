//! Formats tables as RabbitMQ's events do: as a list with one text per field, in Erlang's syntax.

use bytes::Bytes;
use warren_catalog::{Arguments, Value};
use warren_fields::Value as Wire;

/// Formats a table.
#[must_use]
pub fn terms(table: &Arguments) -> Wire {
    Wire::Array(table.iter().map(|(name, value)| Wire::text(field(name, value))).collect())
}

fn field(name: &str, value: &Value) -> String {
    format!("{{<<\"{name}\">>,{},{}}}", value.kind(), term(value))
}

fn term(value: &Value) -> String {
    let binary = |bytes: &Bytes| format!("<<\"{}\">>", String::from_utf8_lossy(bytes));
    match value {
        Value::Void => "undefined".to_owned(),
        Value::Bool(flag) => flag.to_string(),
        Value::I8(n) => n.to_string(),
        Value::U8(n) => n.to_string(),
        Value::I16(n) => n.to_string(),
        Value::U16(n) => n.to_string(),
        Value::I32(n) => n.to_string(),
        Value::U32(n) => n.to_string(),
        Value::I64(n) => n.to_string(),
        Value::F32(bits) => format!("{:?}", f32::from_bits(*bits)),
        Value::F64(bits) => format!("{:?}", f64::from_bits(*bits)),
        Value::Decimal(scale, digits) => format!("{{{scale},{digits}}}"),
        Value::Text(text) | Value::Binary(text) => binary(text),
        Value::Timestamp(seconds) => seconds.to_string(),
        Value::Array(values) => {
            let terms: Vec<String> =
                values.iter().map(|value| format!("{{{},{}}}", value.kind(), term(value))).collect();
            format!("[{}]", terms.join(","))
        }
        Value::Table(table) => {
            let fields: Vec<String> = table.iter().map(|(name, value)| field(name, value)).collect();
            format!("[{}]", fields.join(","))
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::FieldArray;

    use super::*;

    #[test]
    fn fields_are_written_as_rabbitmq_writes_them() {
        let inner = Arguments::from([("basic.nack".to_owned(), Value::Bool(true))]);
        let table = Arguments::from([
            ("a".to_owned(), Value::I32(1)),
            ("capabilities".to_owned(), Value::Table(inner)),
            ("z".to_owned(), Value::text("y")),
        ]);
        let expected = [
            "{<<\"a\">>,signedint,1}",
            "{<<\"capabilities\">>,table,[{<<\"basic.nack\">>,bool,true}]}",
            "{<<\"z\">>,longstr,<<\"y\">>}",
        ];
        assert_eq!(terms(&table), Wire::Array(expected.map(Wire::from).into_iter().collect::<FieldArray>()));
    }
}
