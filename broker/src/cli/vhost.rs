//! `warren vhost`: manages virtual hosts and their limits.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::{Value, json};
use warren_http_client::model::VhostRow;

use super::client::{Ask, Client, encode};
use super::limit::Limit;
use super::removal::{Consent, Item, field, rows};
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
        #[command(flatten)]
        consent: Consent,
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
        Action::Delete { name, consent } => {
            let removal = consent.review(|| contents(&client, name))?;
            client.delete::<()>(&path(name), &[])?;
            removal.report()?;
            output::say(&format!("virtual host {name} is deleted, with its queues and their messages"))?;
        }
        Action::Limit { limit } => limit.carry_out(&client, "/api/vhost-limits")?,
        Action::Trace { name, off } => {
            // Nodes of earlier releases ignore `keep`, and clear the description and tags unless they are repeated.
            let known: Value = client.get(&path(name), &[])?;
            let description = &known["description"];
            let tags = &known["tags"];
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

/// A virtual host and the objects that are deleted with it.
fn contents(client: &Client, vhost: &str) -> Result<Vec<Item>, CliError> {
    let permissions: Vec<Value> = client.get(&format!("{}/permissions", path(vhost)), &[])?;
    let list = |kind: &str| rows(client, &format!("/api/{kind}/{}", encode(vhost)));
    let named = |kind: &str, row: &Value| Item::in_vhost(kind, field(row, "name"), vhost);
    let mut items = vec![Item::new(format!("vhost '{vhost}'"))];
    items.extend(list("queues")?.iter().map(|row| Item::queue("queue", row)));
    let is_declared = |row: &&Value| !field(row, "name").is_empty() && !field(row, "name").starts_with("amq.");
    items.extend(list("exchanges")?.iter().filter(is_declared).map(|row| named("exchange", row)));
    for (route, kind) in [("policies", "policy"), ("operator-policies", "operator policy")] {
        items.extend(list(route)?.iter().map(|row| named(kind, row).detail("unless it is from a policy file")));
    }
    let parameters = rows(client, "/api/parameters")?;
    let is_own = |row: &&Value| row["vhost"] == vhost && row["component"] != "operator_policy";
    items.extend(parameters.iter().filter(is_own).map(|row| named(field(row, "component"), row)));
    items.extend(permissions.iter().map(|row| Item::in_vhost("permissions of user", field(row, "user"), vhost)));
    Ok(items)
}

fn path(name: &str) -> String {
    format!("/api/vhosts/{}", encode(name))
}
