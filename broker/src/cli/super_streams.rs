//! `warren super-streams`: creates, lists and deletes super streams.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Map, Value, json};
use warren_http_client::model::SuperStreamRow;
use warren_types::plural;

use super::client::{Ask, Client, encode};
use super::error::ValueError;
use super::removal::{Consent, Item, field, rows};
use super::{CliError, output};

const PATH: &str = "/api/stream/super-streams";

/// The subcommands for super streams.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Create a super stream: an exchange with one stream for each partition.
    Create {
        #[command(flatten)]
        stream: SuperStream,
        /// The number of partitions, which are named NAME-0, NAME-1 and so on.
        #[arg(long, value_name = "N", default_value_t = 3, conflicts_with = "binding_keys")]
        partitions: usize,
        /// Create one partition NAME-KEY for each of these comma-separated routing keys.
        #[arg(long, value_name = "KEYS", value_delimiter = ',')]
        binding_keys: Vec<String>,
        /// An argument of each stream, such as x-max-age=7D; repeatable.
        #[arg(long = "argument", value_name = "KEY=VALUE", value_parser = argument)]
        arguments: Vec<(String, Value)>,
    },
    /// List super streams with their partitions.
    List {
        /// List this virtual host only.
        #[arg(long, value_name = "VHOST")]
        vhost: Option<String>,
    },
    /// Delete a super stream with its partitions, messages and stored offsets.
    Delete {
        #[command(flatten)]
        stream: SuperStream,
        #[command(flatten)]
        consent: Consent,
    },
}

/// A super stream.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct SuperStream {
    /// The super stream's name.
    name: String,
    /// The virtual host.
    #[arg(long, default_value = "/", value_name = "VHOST")]
    vhost: String,
}

impl SuperStream {
    fn path(&self) -> String {
        format!("{PATH}/{}/{}", encode(&self.vhost), encode(&self.name))
    }

    /// The super stream and its partitions.
    fn parts(&self, client: &Client) -> Result<Vec<Item>, CliError> {
        let vhost = encode(&self.vhost);
        let all: Vec<SuperStreamRow> = client.get(&format!("{PATH}/{vhost}"), &[])?;
        let partitions: Vec<String> =
            all.into_iter().filter(|it| it.name == self.name).flat_map(|it| it.partitions).collect();
        let queues = rows(client, &format!("/api/queues/{vhost}"))?;
        let streams = queues.iter().filter(|row| partitions.iter().any(|name| name == field(row, "name")));
        let own = Item::in_vhost("super stream", &self.name, &self.vhost);
        Ok(std::iter::once(own).chain(streams.map(|row| Item::queue("stream", row))).collect())
    }
}

/// Parses `KEY=VALUE`. A value that is not valid JSON, such as `7D`, is a string.
fn argument(text: &str) -> Result<(String, Value), ValueError> {
    let (key, value) = text.split_once('=').ok_or(ValueError::Expected("KEY=VALUE"))?;
    Ok((key.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into())))
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Create { stream, partitions, binding_keys, arguments } => {
            let arguments: Map<_, _> = arguments.iter().cloned().collect();
            let (body, count) = match binding_keys.len() {
                0 => (json!({"partitions": partitions, "arguments": arguments}), *partitions),
                keys => (json!({"binding-keys": binding_keys, "arguments": arguments}), keys),
            };
            client.put::<()>(&stream.path(), &body)?;
            output::say(&format!("super stream {} is created with {}", stream.name, plural(count, "partition")))?;
        }
        Action::List { vhost } => {
            let path = format!("{PATH}/{}", encode(vhost.as_deref().unwrap_or_default()));
            output::show(client.get::<Vec<SuperStreamRow>>(&path, &[])?, |all| {
                let row =
                    |it: SuperStreamRow| [it.vhost, it.name, it.partitions.len().to_string(), it.partitions.join(", ")];
                output::table(["vhost", "super stream", "partitions", "streams"], all.into_iter().map(row))
            })?;
        }
        Action::Delete { stream, consent } => {
            let removal = consent.review(|| stream.parts(&client))?;
            client.delete::<()>(&stream.path(), &[])?;
            removal.report()?;
            output::say(&format!("super stream {} is deleted, with its partitions and their messages", stream.name))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
