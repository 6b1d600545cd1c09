//! `warren shovel`: manages shovels, which move messages from one place to another.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Map, Value};
use warren_amqp::uri::Uri;
use warren_http_client::model::LinkRow;
use warren_links::SHOVEL;
use warren_types::plural;

use super::client::{Client, Target, text_or_file};
use super::removal::Consent;
use super::{CliError, output, parameters};

/// The URI of this cluster.
const HERE: &str = "amqp://";

/// What to do with shovels.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show all shovels with their node, rate, lag and last error.
    #[command(visible_alias = "list")]
    Status {
        #[command(flatten)]
        target: Target,
    },
    /// Create or update a shovel.
    Add(Box<Add>),
    /// Delete a shovel. Its queues keep their messages.
    Delete {
        /// The shovel's name.
        name: String,
        /// The virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        consent: Consent,
    },
}

/// A shovel: what else RabbitMQ's parameters know is for `warren parameters set shovel`.
#[derive(Debug, clap::Args)]
struct Add {
    /// The shovel's name.
    name: String,
    /// The virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// The source URI; repeat it for further nodes of the same broker. `amqp://` is the shovel's own virtual host.
    /// `@FILE` reads the URI from a file.
    #[arg(long, value_name = "URI", default_value = HERE, value_parser = text_or_file)]
    src_uri: Vec<String>,
    /// Consume from this queue.
    #[arg(long, value_name = "QUEUE", conflicts_with = "src_exchange", required_unless_present_any = ["src_exchange", "src_address"])]
    src_queue: Option<String>,
    /// Consume from this exchange.
    #[arg(long, value_name = "EXCHANGE")]
    src_exchange: Option<String>,
    /// The binding key for --src-exchange.
    #[arg(long, value_name = "KEY", requires = "src_exchange")]
    src_exchange_key: Option<String>,
    /// Consume from this address with AMQP 1.0.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["src_queue", "src_exchange"])]
    src_address: Option<String>,
    /// The destination URI; repeat it for further nodes of the same broker. `amqp://` is the shovel's own virtual
    /// host. `@FILE` reads the URI from a file.
    #[arg(long, value_name = "URI", default_value = HERE, value_parser = text_or_file)]
    dest_uri: Vec<String>,
    /// Publish to this queue.
    #[arg(long, value_name = "QUEUE", conflicts_with = "dest_exchange")]
    dest_queue: Option<String>,
    /// Publish to this exchange. Without a destination queue or exchange, each message keeps its original exchange.
    #[arg(long, value_name = "EXCHANGE")]
    dest_exchange: Option<String>,
    /// Publish with this routing key instead of the original one.
    #[arg(long, value_name = "KEY")]
    dest_exchange_key: Option<String>,
    /// Publish to this address with AMQP 1.0.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["dest_queue", "dest_exchange", "dest_exchange_key"])]
    dest_address: Option<String>,
    /// When to acknowledge messages at the source: on-confirm, on-publish or no-ack.
    #[arg(long, value_name = "MODE")]
    ack_mode: Option<String>,
    /// Maximum unacknowledged messages.
    #[arg(long, value_name = "COUNT")]
    prefetch: Option<u16>,
    /// Delay before reconnecting, in seconds; 0 disables reconnection.
    #[arg(long, value_name = "SECONDS")]
    reconnect_delay: Option<f64>,
    /// Add headers that record each message's source and destination.
    #[arg(long)]
    add_forward_headers: bool,
    /// Delete the shovel after this many messages; `queue-length` means the initial length of the source queue.
    #[arg(long, value_name = "WHEN")]
    delete_after: Option<String>,
    #[command(flatten)]
    target: Target,
}

impl Add {
    fn definition(&self) -> Value {
        // In a parameter, `amqp://` means the default virtual host, even if the shovel belongs to
        // another.
        let own = Uri::local(&self.vhost).to_string();
        let uris = |given: &[String]| {
            let named = |uri: &String| if uri == HERE && self.vhost != "/" { own.clone() } else { uri.clone() };
            Some(given.iter().map(named).collect::<Vec<_>>())
        };
        let mut object = Map::new();
        parameters::put(&mut object, "src-uri", uris(&self.src_uri));
        parameters::put(&mut object, "src-queue", self.src_queue.clone());
        parameters::put(&mut object, "src-exchange", self.src_exchange.clone());
        parameters::put(&mut object, "src-exchange-key", self.src_exchange_key.clone());
        parameters::put(&mut object, "dest-uri", uris(&self.dest_uri));
        parameters::put(&mut object, "dest-queue", self.dest_queue.clone());
        parameters::put(&mut object, "dest-exchange", self.dest_exchange.clone());
        parameters::put(&mut object, "dest-exchange-key", self.dest_exchange_key.clone());
        for (end, address) in [("src", &self.src_address), ("dest", &self.dest_address)] {
            parameters::put(&mut object, &format!("{end}-protocol"), address.as_ref().map(|_| "amqp10"));
            parameters::put(&mut object, &format!("{end}-address"), address.clone());
        }
        parameters::put(&mut object, "ack-mode", self.ack_mode.clone());
        parameters::put(&mut object, "src-prefetch-count", self.prefetch);
        parameters::put(&mut object, "reconnect-delay", self.reconnect_delay);
        parameters::put(&mut object, "dest-add-forward-headers", self.add_forward_headers.then_some(true));
        let after = self.delete_after.as_ref().map(|after| match after.parse::<u64>() {
            Ok(messages) => Value::from(messages),
            Err(_) => Value::from(after.as_str()),
        });
        parameters::put(&mut object, "src-delete-after", after);
        Value::Object(object)
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Status { target } => {
            let rows: Vec<LinkRow> = Client::new(target).get("/api/shovels", &[])?;
            output::show(rows, show)?;
        }
        Action::Add(add) => {
            parameters::set(&add.target, SHOVEL, &add.vhost, &add.name, &add.definition())?;
            output::say(&format!("shovel {} is set; `warren shovel status` shows its state", add.name))?;
        }
        Action::Delete { name, vhost, target, consent } => {
            parameters::delete(target, *consent, SHOVEL, vhost, name)?;
            output::say(&format!("shovel {name} is deleted"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Shows links as a table.
pub(super) fn show(rows: Vec<LinkRow>) -> Result<(), CliError> {
    let header = [
        "vhost",
        "name",
        "node",
        "state",
        "from",
        "to",
        "moved",
        "rate/s",
        "lag",
        "in flight",
        "failures",
        "last error",
    ];
    let warnings: Vec<String> = rows.iter().filter_map(dropped).collect();
    let rows = rows.into_iter().map(|row| {
        let end = |prefix: &str| {
            let part = |key: &str| row.ends.get(&format!("{prefix}_{key}")).cloned();
            let what = ["queue", "exchange", "address"]
                .into_iter()
                .find_map(part)
                .unwrap_or_else(|| "original exchange".to_owned());
            format!("{what} at {}", part("uri").unwrap_or_default())
        };
        let from = end("src");
        let to = end("dest");
        let name = match &row.upstream {
            Some(upstream) => format!("{} from {upstream}", row.name),
            None => row.name.clone(),
        };
        let error = last_error(&row);
        let state = if row.why.is_empty() { row.state.clone() } else { format!("{}: {}", row.state, row.why) };
        [
            row.vhost,
            name,
            row.node,
            state,
            from,
            to,
            row.moved.to_string(),
            format!("{:.0}", row.rate),
            row.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string()),
            row.unconfirmed.to_string(),
            row.failures.to_string(),
            error,
        ]
    });
    output::table(header, rows)?;
    warnings.iter().try_for_each(|warning| output::say(warning))
}

/// A warning about the messages that a shovel's destination has dropped, if there are any.
fn dropped(link: &LinkRow) -> Option<String> {
    let count = link.unroutable.as_deref()?.parse::<u64>().ok().filter(|count| *count > 0)?;
    let messages = plural(count, "unroutable message");
    Some(format!("{} in {}: the destination dropped {messages}", link.name, link.vhost))
}

/// A link's last error, with its age. That of a link that works again is marked as resolved.
pub(super) fn last_error(link: &LinkRow) -> String {
    let Some(error) = &link.last_error else { return String::new() };
    let seconds = link.last_error_at.map(|at| (warren_broker::clock::wall() / 1_000).saturating_sub(at) as f64);
    let resolved = if ["running", "idle"].contains(&link.state.as_str()) { ", resolved" } else { "" };
    format!("{error} ({} ago{resolved})", super::backlog::age(seconds))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        add: Add,
    }

    #[test]
    fn a_line_is_rabbitmqs_definition() {
        let line =
            ["add", "s", "--src-queue", "a", "--dest-uri", "amqp://far", "--dest-queue", "b", "--delete-after", "7"];
        let definition = Line::try_parse_from(line).unwrap().add.definition();
        let expected = serde_json::json!({
            "src-uri": ["amqp://"], "src-queue": "a", "dest-uri": ["amqp://far"], "dest-queue": "b",
            "src-delete-after": 7,
        });
        assert_eq!(definition, expected);
        assert!(Line::try_parse_from(["add", "s"]).is_err());
    }

    #[test]
    fn without_a_uri_it_is_the_shovels_own_virtual_host() {
        let line = ["add", "s", "--vhost", "shop", "--src-queue", "a", "--dest-uri", "amqp://far", "--dest-queue", "b"];
        let definition = Line::try_parse_from(line).unwrap().add.definition();
        assert_eq!(
            (&definition["src-uri"][0], &definition["dest-uri"][0]),
            (&"amqp:///shop".into(), &"amqp://far".into())
        );
    }
}
