//! `warren trace`: shows the way of one message through traced queues.

use std::process::ExitCode;

use chrono::DateTime;
use serde_json::Value;

use super::client::{Client, Target, encode};
use super::{CliError, output};

/// Which message.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The `message-id` of the message.
    message_id: String,
    /// The virtual host that the message was published to.
    #[arg(long, value_name = "VHOST", default_value = "/")]
    vhost: String,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let path = format!("/api/vhosts/{}/messages/{}", encode(&args.vhost), encode(&args.message_id));
    let found: Value = Client::new(&args.target).get(&path, &[])?;
    let events = found["events"].as_array().cloned().unwrap_or_default();
    let is_known = !events.is_empty();
    let silent = found["silent"].clone();
    let is_traced = found["traced"] == true;
    output::show(found, |_| {
        if is_known {
            output::table(["time", "queue", "event", "details"], events.iter().map(line))?;
        } else if is_traced {
            output::say(
                "no trace of this message: it did not reach a traced queue, or its events have been discarded",
            )?;
        } else {
            output::say("no queue is traced in this virtual host: set `trace = true` in a policy")?;
        }
        for node in silent.as_array().into_iter().flatten().filter_map(Value::as_str) {
            output::say(&format!("the trace may be incomplete: {node}"))?;
        }
        Ok(())
    })?;
    Ok(if is_known { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn line(event: &Value) -> [String; 4] {
    let text = |key: &str| event[key].as_str().unwrap_or_default().to_owned();
    let time = event["at"].as_i64().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    let nodes: Vec<&str> = event["nodes"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let who = match event["connection"].as_str() {
        Some(connection) => {
            format!("{} ({connection}, channel {}) at {}", text("user"), event["channel"], text("node"))
        }
        None if !nodes.is_empty() => format!("on {}", nodes.join(", ")),
        None if event["channel"].is_number() => format!("a closed connection at {}", text("node")),
        None => text("reason"),
    };
    let again = if event["redelivered"] == true { " again" } else { "" };
    [time.format("%Y-%m-%d %H:%M:%S%.3f").to_string(), text("queue"), format!("{}{again}", text("event")), who]
}
