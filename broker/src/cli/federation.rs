//! `warren federation`: manages upstreams, and shows the links that take messages from them.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Map, Value};
use warren_http_client::model::LinkRow;
use warren_links::UPSTREAM;

use super::client::{Client, Target, text_or_file};
use super::removal::Consent;
use super::{CliError, output, parameters, shovel};

/// What to do with federation.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show all federation links with their node, rate, lag and last error.
    #[command(visible_alias = "list")]
    Status {
        #[command(flatten)]
        target: Target,
    },
    /// Create or update an upstream. Policies select the exchanges and queues to federate.
    #[command(alias = "upstream")]
    Add(Box<Upstream>),
    /// Delete an upstream.
    #[command(alias = "forget")]
    Delete {
        /// The upstream's name.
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

/// An upstream: what else RabbitMQ's parameters know is for
/// `warren parameters set federation-upstream`.
#[derive(Debug, clap::Args)]
struct Upstream {
    /// The upstream's name.
    name: String,
    /// The upstream's URI; repeat it for further nodes of the same broker. `@FILE` reads the URI from a file.
    #[arg(long, value_name = "URI", required = true, value_parser = text_or_file)]
    uri: Vec<String>,
    /// The local virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// The upstream exchange, if its name differs from the local one.
    #[arg(long)]
    exchange: Option<String>,
    /// The upstream queue, if its name differs from the local one.
    #[arg(long)]
    queue: Option<String>,
    /// Maximum number of federation links that a message may traverse.
    #[arg(long, value_name = "COUNT")]
    max_hops: Option<u32>,
    /// Maximum unacknowledged messages per link.
    #[arg(long, value_name = "COUNT")]
    prefetch: Option<u16>,
    /// Delay before a link reconnects, in seconds.
    #[arg(long, value_name = "SECONDS")]
    reconnect_delay: Option<f64>,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Status { target } => {
            let rows: Vec<LinkRow> = Client::new(target).get("/api/federation-links", &[])?;
            output::show(rows, shovel::show)?;
        }
        Action::Add(upstream) => {
            let mut object = Map::new();
            parameters::put(&mut object, "uri", Some(upstream.uri.clone()));
            parameters::put(&mut object, "exchange", upstream.exchange.clone());
            parameters::put(&mut object, "queue", upstream.queue.clone());
            parameters::put(&mut object, "max-hops", upstream.max_hops);
            parameters::put(&mut object, "prefetch-count", upstream.prefetch);
            parameters::put(&mut object, "reconnect-delay", upstream.reconnect_delay);
            parameters::set(&upstream.target, UPSTREAM, &upstream.vhost, &upstream.name, &Value::Object(object))?;
            output::say(&format!(
                "upstream {} is set; use a policy to federate exchanges or queues with it",
                upstream.name
            ))?;
        }
        Action::Delete { name, vhost, target, consent } => {
            parameters::delete(target, *consent, UPSTREAM, vhost, name)?;
            output::say(&format!("upstream {name} is deleted"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
