//! `warren vhost`: manages virtual hosts and their limits.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Value, json};
use warren_http_client::model::VhostRow;

use super::client::{Ask, encode};
use super::limit::Limit;
use super::{CliError, limit, output};

/// What to do with virtual hosts.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Create a virtual host. Succeeds if it already exists.
    Add {
        /// The name of the virtual host.
        name: String,
    },
    /// Delete a virtual host with its queues and messages, and close its connections.
    Delete {
        /// The name of the virtual host.
        name: String,
    },
    /// Limit a virtual host's objects (max-connections, max-queues, max-exchanges, max-bindings), or set a quota
    /// (max-publish-rate, max-publish-byte-rate, max-stored-bytes).
    Limit {
        #[command(subcommand)]
        limit: Limit,
    },
    /// Enable the firehose, which copies all messages of a virtual host to its amq.rabbitmq.trace exchange.
    Trace {
        /// The name of the virtual host.
        name: String,
        /// Disable the firehose.
        #[arg(long)]
        off: bool,
    },
    /// List virtual hosts.
    List,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Add { name } => {
            client.put::<()>(&path(name), &())?;
            output::say(&format!("virtual host {name} exists; run `warren permissions set` to grant users access"))?;
        }
        Action::Delete { name } => {
            client.delete::<()>(&path(name), &[])?;
            output::say(&format!("virtual host {name} is deleted, with its queues and their messages"))?;
        }
        Action::Limit { limit } => limit.carry_out(&client, "/api/vhost-limits")?,
        Action::Trace { name, off } => {
            // Nodes of earlier releases ignore `keep`, and clear the description and tags unless they are repeated.
            let known: Value = client.get(&path(name), &[])?;
            let (description, tags) = (&known["description"], &known["tags"]);
            let keep = ["description", "tags"];
            let body = json!({"description": description, "tags": tags, "keep": keep, "tracing": !off});
            client.put::<()>(&path(name), &body)?;
            output::say(&match off {
                false => format!("messages of {name} are copied to amq.rabbitmq.trace: bind a queue to it"),
                true => format!("messages of {name} are no longer copied"),
            })?;
        }
        Action::List => {
            output::show(client.get::<Vec<VhostRow>>("/api/vhosts", &[])?, |vhosts| {
                let rows = vhosts.into_iter().map(|vhost| [vhost.name, limit::shown(&vhost.limits)]);
                output::table(["vhost", "limits"], rows)
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn path(name: &str) -> String {
    format!("/api/vhosts/{}", encode(name))
}
