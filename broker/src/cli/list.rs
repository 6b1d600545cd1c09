//! `warren list`: shows connections, channels, consumers, exchanges or bindings, with any columns
//! of the HTTP API.

use std::process::ExitCode;

use clap::ValueEnum;
use serde_json::Value;

use super::client::{Client, Target, encode};
use super::{CliError, output};

/// The column with the name that a client gives itself, and the fields in which the protocols report that name.
const CLIENT: &str = "client";
const CLIENT_FIELDS: [&str; 3] = ["user_provided_name", "container_id", "client_properties.client_id"];

/// What to list, and how.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The type of object to list.
    what: What,
    /// The columns to show: field names of the HTTP API, such as `client_properties.product`.
    columns: Vec<String>,
    /// List this virtual host only.
    #[arg(long, value_name = "VHOST")]
    vhost: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum What {
    /// Client connections.
    Connections,
    /// Channels.
    Channels,
    /// Consumers of queues. `warren groups` shows Kafka and stream consumers, and `warren mqtt` all subscriptions.
    Consumers,
    /// Exchanges.
    Exchanges,
    /// Bindings.
    Bindings,
}

impl What {
    /// The path in the API, and the default columns.
    fn known(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::Connections => {
                ("connections", &["name", "vhost", "user", "node", "state", "channels", "protocol", CLIENT])
            }
            Self::Channels => {
                ("channels", &["name", "vhost", "user", "consumer_count", "prefetch_count", "messages_unacknowledged"])
            }
            Self::Consumers => {
                ("consumers", &["queue.vhost", "queue.name", "consumer_tag", "channel_details.name", "prefetch_count"])
            }
            Self::Exchanges => ("exchanges", &["vhost", "name", "type", "durable", "auto_delete", "policy"]),
            Self::Bindings => ("bindings", &["vhost", "source", "destination_type", "destination", "routing_key"]),
        }
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let (path, usual) = args.what.known();
    let columns: Vec<&str> = match args.columns.is_empty() {
        true => usual.to_vec(),
        false => args.columns.iter().map(String::as_str).collect(),
    };
    let path = match (&args.vhost, args.what) {
        (None, _) => format!("/api/{path}"),
        (Some(vhost), What::Connections | What::Channels) => format!("/api/vhosts/{}/{path}", encode(vhost)),
        (Some(vhost), _) => format!("/api/{path}/{}", encode(vhost)),
    };
    let fields: Vec<&str> = columns
        .iter()
        .flat_map(|column| if *column == CLIENT { CLIENT_FIELDS.to_vec() } else { vec![*column] })
        .collect();
    let rows: Vec<Value> = Client::new(&args.target).get(&path, &[("columns", &fields.join(","))])?;
    output::show(rows, |rows| {
        let lines = rows.iter().map(|row| columns.iter().map(|column| shown(row, column)).collect::<Vec<_>>());
        output::rows(&columns, lines)
    })?;
    Ok(ExitCode::SUCCESS)
}

fn shown(row: &Value, column: &str) -> String {
    if column == CLIENT {
        return CLIENT_FIELDS.iter().map(|field| shown(row, field)).find(|name| !name.is_empty()).unwrap_or_default();
    }
    match column.split('.').fold(row, |value, part| &value[part]) {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
