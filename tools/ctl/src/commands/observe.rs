//! Looks at messages and events without changing anything.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};

use serde_json::{Map, Value, json};
use warren_catalog::Pattern;
use warren_http_client::encode;
use warren_http_client::model::control_paths;

use super::clients::queue;
use super::maintenance::pretty;
use crate::command::{Command, command};
use crate::context::{Context, text, warn};
use crate::error::{Error, Result};
use crate::table::{Format, Table};

/// The bytes of a payload that `peek` shows.
const MAX_PAYLOAD: usize = 64;
const ROUTING_KEYS: &str = "routing_keys";
/// A message's properties, in the order in which RabbitMQ prints them.
const PROPERTIES: &str = "cluster_id app_id user_id type timestamp message_id expiration reply_to correlation_id \
    priority delivery_mode content_encoding content_type";

pub(super) const COMMANDS: &[Command] = &[
    command("peek <queue> <position>", "Shows the ready message at a position of a queue, from 1", peek)
        .banner("Peeking at quorum queue {0} at position {1} on node {node} ..."),
    command(
        "consume_event_stream [-d|--duration=<count>] [--pattern=<pattern>]",
        "Prints the node's events for some seconds, as one JSON object per line",
        events,
    ),
];

fn peek(context: &Context) -> Result {
    let position = context.arguments.at(1).parse::<u32>().ok().filter(|position| *position > 0);
    let position = position.ok_or_else(|| Error::Usage("The position must be a positive integer".to_owned()))?;
    let queue = queue(context).map_err(|error| match error {
        Error::Data(reason) => context.failed(reason, json!({})),
        other => other,
    })?;
    if queue["type"] == "stream" {
        return Err(Error::Unavailable("Cannot peek into a stream. Browse it on the management page.".to_owned()));
    }
    let vhost = encode(context.arguments.vhost());
    let name = encode(context.arguments.at(0));
    let query = format!("vhost={vhost}&queue={name}&position={position}&truncate={MAX_PAYLOAD}");
    let message: Option<Value> = context.node.get(&format!("{}?{query}", control_paths::PEEK))?;
    let missing = || context.failed("Target queue does not have a message at that position".to_owned(), json!({}));
    let fields = fields(&message.ok_or_else(missing)?);
    if context.format == Format::Json {
        return context.document("", &json!({"result": "ok", "message": Map::from_iter(fields)}));
    }
    let row = |(key, value): &(String, Value)| {
        let value = if key == ROUTING_KEYS { &value[0] } else { value };
        json!({"keys": key, "values": value})
    };
    let rows: Vec<Value> = fields.iter().map(row).collect();
    pretty(context, &Table::of(&["keys", "values"], &rows))
}

/// The parts of a message from the API, with RabbitMQ's names.
fn fields(message: &Value) -> Vec<(String, Value)> {
    let properties = &message["properties"];
    let present = PROPERTIES.split(' ').filter_map(|name| Some((name.to_owned(), properties.get(name)?.clone())));
    let mut fields: Vec<_> = present.collect();
    fields.extend([
        (ROUTING_KEYS.to_owned(), json!([message["routing_key"]])),
        ("exchange".to_owned(), message["exchange"].clone()),
        (format!("payload (max {MAX_PAYLOAD} bytes)"), message["payload"].clone()),
    ]);
    if message["payload_encoding"] != "string" {
        fields.push(("payload_encoding".to_owned(), message["payload_encoding"].clone()));
    }
    let headers = properties["headers"].as_object().into_iter().flatten();
    fields.extend(headers.map(|(name, value)| (format!("header.{name}"), value.clone())));
    fields
}

fn events(context: &Context) -> Result {
    let arguments = &context.arguments;
    let node = &context.status.name;
    let pattern = arguments.option("pattern").unwrap_or(".*");
    Pattern::check(pattern).map_err(|error| Error::Usage(format!("Invalid pattern: {error}")))?;
    let pattern = Pattern::new(pattern);
    let duration = arguments.number::<u64>("duration").map(|seconds| format!("?duration={seconds}"));
    let stream = context.node.stream(&format!("{}{}", control_paths::EVENTS, duration.unwrap_or_default()))?;
    // Standard output has only JSON. Scripts can wait for this line, after which no event is missed.
    if !arguments.flag("quiet") && !arguments.flag("silent") {
        warn(&format!("Streaming events from node {node} ..."));
    }
    for line in BufReader::new(stream).lines() {
        let line = line.map_err(|error| Error::Unreachable(format!("Node {node} ended the stream: {error}")))?;
        let Ok(event) = serde_json::from_str::<Value>(&line) else { continue };
        if event.get("event").is_none() {
            warn(&format!("Warning: {} events were lost, because the output is too slow", event["lost"]));
        } else if pattern.is_match(text(&event["event"])) {
            match writeln!(io::stdout(), "{line}") {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
                written => written.map_err(Error::Output)?,
            }
        }
    }
    Ok(())
}
