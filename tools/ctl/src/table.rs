//! Lists in the formats of `--formatter`.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use serde_json::{Value, json};

use crate::error::{Error, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Tab-separated columns.
    Plain,
    Pretty,
    Json,
    Csv,
}

impl Format {
    pub(crate) fn parse(name: Option<&str>) -> Result<Self> {
        match name.map(str::to_ascii_lowercase).as_deref() {
            None | Some("table") => Ok(Self::Plain),
            Some("pretty_table") => Ok(Self::Pretty),
            Some("json") => Ok(Self::Json),
            Some("csv") => Ok(Self::Csv),
            Some(other) => {
                Err(Error::Usage(format!("Unsupported formatter {other}: expected table, pretty_table, json or csv")))
            }
        }
    }
}

/// A value with its text, which differs from JSON where RabbitMQ prints Erlang terms.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) json: Value,
}

impl From<&Value> for Cell {
    fn from(value: &Value) -> Self {
        let text = match value {
            Value::Null => return Self { text: String::new(), json: "".into() },
            Value::String(text) => text.clone(),
            Value::Array(items) => {
                format!("[{}]", items.iter().map(|item| Self::from(item).text).collect::<Vec<_>>().join(", "))
            }
            other => other.to_string(),
        };
        Self { text, json: value.clone() }
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self { json: text.as_str().into(), text }
    }
}

impl Cell {
    /// An AMQP field table, such as a queue's arguments.
    pub(crate) fn field_table(table: &Value) -> Self {
        Self { text: erlang(table), json: typed(table).1 }
    }
}

/// A field value as an Erlang term.
fn erlang(value: &Value) -> String {
    let items: Vec<String> = match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items.iter().map(erlang).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, it)| format!("{{{},{}}}", json!(name), erlang(it))).collect()
        }
        scalar => return scalar.to_string(),
    };
    format!("[{}]", items.join(","))
}

/// A field value with its type. The API does not report the width of integers.
fn typed(value: &Value) -> (&'static str, Value) {
    match value {
        Value::Null => ("void", json!([])),
        Value::Bool(_) => ("bool", value.clone()),
        Value::String(_) => ("longstr", value.clone()),
        Value::Number(number) => match number.as_i64().map(i32::try_from) {
            Some(Ok(_)) => ("signedint", value.clone()),
            Some(Err(_)) => ("long", value.clone()),
            None => ("double", value.clone()),
        },
        Value::Array(items) => ("array", items.iter().map(|item| json!(typed(item))).collect()),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| (name, typed(value)));
            ("table", fields.map(|(name, (kind, value))| json!([name, kind, value])).collect())
        }
    }
}

#[derive(Debug)]
pub(crate) struct Table {
    columns: Vec<String>,
    rows: Vec<Vec<Cell>>,
    /// RabbitMQ prints nothing for an empty list that it streams, and an empty line for any other.
    pub(crate) is_streamed: bool,
    /// Whether the plain format has a header line.
    pub(crate) has_header: bool,
}

impl Table {
    /// A table of the API's `rows`, whose cells `cell` computes from a row and a column's name.
    pub(crate) fn with(columns: &[&str], rows: &[Value], cell: &dyn Fn(&Value, &str) -> Cell) -> Self {
        let rows = rows.iter().map(|row| columns.iter().map(|column| cell(row, column)).collect()).collect();
        Self {
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            rows,
            is_streamed: false,
            has_header: true,
        }
    }

    /// A table of the fields that are named like its columns.
    pub(crate) fn of(columns: &[&str], rows: &[Value]) -> Self {
        Self::with(columns, rows, &|row, column| Cell::from(&row[column]))
    }

    /// The text without its last line break; `None` if nothing is printed.
    pub(crate) fn render(&self, format: Format, has_header: bool) -> Option<String> {
        let texts = self.rows.iter().map(|row| row.iter().map(|cell| cell.text.clone()).collect::<Vec<_>>());
        let header = (has_header && (self.has_header || format != Format::Plain)).then(|| self.columns.clone());
        let join = |separator: &str, quote: fn(&str) -> String| {
            let line = |row: Vec<String>| row.iter().map(|text| quote(text)).collect::<Vec<_>>().join(separator);
            header.clone().into_iter().chain(texts.clone()).map(line).collect::<Vec<_>>().join("\n")
        };
        Some(match format {
            Format::Json if self.rows.is_empty() => if self.is_streamed { "[\n]" } else { "[]" }.to_owned(),
            _ if self.rows.is_empty() => return (!self.is_streamed).then(String::new),
            Format::Json => {
                format!("[\n{}\n]", self.rows.iter().map(|row| self.object(row)).collect::<Vec<_>>().join("\n,"))
            }
            Format::Plain => join("\t", escape),
            Format::Csv => join(",", |text| format!("\"{}\"", text.replace('"', "\"\""))),
            Format::Pretty => {
                let mut table = comfy_table::Table::new();
                table.load_style(UTF8_FULL_CONDENSED);
                header.map(|header| table.set_header(header));
                table.add_rows(texts.map(|row| row.iter().map(|text| escape(text)).collect::<Vec<_>>())).to_string()
            }
        })
    }

    /// A row as JSON, with its fields in the order of the columns.
    fn object(&self, row: &[Cell]) -> String {
        let fields = self.columns.iter().zip(row).map(|(name, cell)| format!("{}:{}", json!(name), cell.json));
        format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
    }
}

/// Writes control characters in octal, so that a name cannot add columns or rows.
fn escape(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { format!("\\{:03o}", u32::from(c)) } else { c.into() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_in_a_name_are_escaped() {
        let table = Table::of(&["name", "count"], &[json!({"name": "a\t\"b\"\n", "count": 1})]);
        let render = |format| table.render(format, false).unwrap_or_default();
        assert_eq!(render(Format::Plain), "a\\011\"b\"\\012\t1");
        assert_eq!(render(Format::Csv), "\"a\t\"\"b\"\"\n\",\"1\"");
        assert_eq!(render(Format::Json), "[\n{\"name\":\"a\\t\\\"b\\\"\\n\",\"count\":1}\n]");
    }

    #[test]
    fn nested_field_tables_are_printed_as_terms() {
        let cell = Cell::field_table(&json!({"a": [1, "x"], "b": {"c": true}}));
        assert_eq!(cell.text, r#"[{"a",[1,"x"]},{"b",[{"c",true}]}]"#);
        let a = json!(["a", "array", [["signedint", 1], ["longstr", "x"]]]);
        assert_eq!(cell.json, json!([a, ["b", "table", [["c", "bool", true]]]]));
    }
}
