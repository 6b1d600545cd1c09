//! Maps the filters of a source to consumer arguments.

use bytes::Bytes;
use warren_amqp10::{Fields, Value, condition};
use warren_convert::select;
use warren_fields::Value as Field;
use warren_selector::{Dialect, Section, Selector, property_filter};

use crate::fault::Fault;

/// RabbitMQ's filters for streams, and the arguments with the same values.
const STREAM_FILTERS: [(&str, &str); 3] = [
    ("rabbitmq:stream-offset-spec", "x-stream-offset"),
    ("rabbitmq:stream-filter", "x-stream-filter"),
    ("rabbitmq:stream-match-unfiltered", "x-stream-match-unfiltered"),
];

/// The descriptors of filter expressions, as codes and names.
const SQL: (u64, &str) = (0x120, "amqp:sql-filter");
const PROPERTIES: (u64, &str) = (0x173, "amqp:properties-filter");
const APPLICATION_PROPERTIES: (u64, &str) = (0x174, "amqp:application-properties-filter");
const JMS_SELECTOR: (u64, &str) = (0x468c_0000_0004, "apache.org:selector-filter:string");

/// A filter's contribution to the consumer's arguments.
enum Applied {
    Argument(&'static str, Field),
    /// A SQL condition. All conditions must hold.
    Condition(String),
}

/// Returns the consumer arguments for the filters, and removes the unknown filters. The client learns from the node's
/// attach which of them remain (part 3.5.3). A known filter that is invalid fails the attach.
pub(super) fn apply(filters: &mut Fields) -> Result<Vec<(&'static str, Field)>, Fault> {
    let mut arguments = Vec::new();
    let mut conditions = Vec::new();
    for (name, filter) in std::mem::take(&mut filters.0) {
        let invalid = |why| Fault::link(condition::INVALID_FIELD, format_args!("invalid filter '{name}': {why}"));
        match read(&name, filter.value()).map_err(invalid)? {
            None => continue,
            Some(Applied::Argument(argument, _)) if arguments.iter().any(|(known, _)| *known == argument) => {
                return Err(invalid("the source has another filter of this type".to_owned()));
            }
            Some(Applied::Argument(argument, value)) => arguments.push((argument, value)),
            Some(Applied::Condition(sql)) => conditions.push(Field::text(sql)),
        }
        filters.0.push((name, filter));
    }
    if !conditions.is_empty() {
        arguments.push(("x-sql-filter", Field::Array(conditions.into_iter().collect())));
    }
    Ok(arguments)
}

/// `None` if the filter is unknown. The error explains why it is invalid.
fn read(name: &str, filter: Value<'_>) -> Result<Option<Applied>, String> {
    let (descriptor, value) = match filter {
        Value::Described(described) => described.parts(),
        undescribed => (Value::Null, undescribed),
    };
    let is = |(code, name)| descriptor.is_descriptor(code, name);
    let checked = |dialect| {
        let text = value.as_str().ok_or("expected a string")?;
        // JMS defines an empty selector as none.
        if dialect == Dialect::Sql || !text.trim().is_empty() {
            Selector::parse(dialect, text).map_err(|error| error.to_string())?;
        }
        Ok::<_, String>(text.to_owned())
    };
    Ok(Some(if is(SQL) {
        Applied::Condition(checked(Dialect::Sql)?)
    } else if is(JMS_SELECTOR) {
        Applied::Argument("x-selector", Field::text(checked(Dialect::Jms)?))
    } else if is(PROPERTIES) {
        Applied::Condition(properties(Section::Properties, value)?)
    } else if is(APPLICATION_PROPERTIES) {
        Applied::Condition(properties(Section::ApplicationProperties, value)?)
    } else {
        let is_named = |known: &str| name == known || descriptor.as_str() == Some(known);
        let Some((_, argument)) = STREAM_FILTERS.iter().find(|(known, _)| is_named(known)) else { return Ok(None) };
        Applied::Argument(argument, field(value).ok_or("unsupported type")?)
    }))
}

/// Translates a property filter to SQL.
fn properties(section: Section, filter: Value<'_>) -> Result<String, String> {
    let Value::Map(entries) = filter else { return Err("expected a map".to_owned()) };
    let entry = |(name, value)| {
        let value = match value {
            Value::Null => warren_selector::Value::Null,
            Value::Binary(bytes) | Value::String(bytes) | Value::Symbol(bytes) => {
                warren_selector::Value::Bytes(Bytes::copy_from_slice(bytes))
            }
            value => select::value(&Bytes::new(), value)?,
        };
        Some((Value::as_str(name)?, value))
    };
    let entries: Option<Vec<_>> = entries.pairs().map(entry).collect();
    property_filter(section, &entries.ok_or("expected names with simple values")?).map_err(|error| error.to_string())
}

fn field(value: Value<'_>) -> Option<Field> {
    warren_convert::amqp10::table([(&b""[..], value)].into_iter())?.get("")
}
