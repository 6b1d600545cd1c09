//! `warren permissions`: what users may do in each virtual host.

use std::process::ExitCode;

use clap::Subcommand;
use warren_http_client::model::{PermissionsView, PutTopics, TopicsView};

use super::client::{Ask, encode};
use super::removal::{Consent, Item, field, rows};
use super::{CliError, output};

/// What to do with permissions.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Grant a user access to a virtual host. Three regular expressions match the names of queues and exchanges;
    /// without them, the user gets full access.
    Set {
        /// The user.
        user: String,
        /// Resources that the user may declare and delete; '' matches none.
        #[arg(requires_all = ["write", "read"])]
        configure: Option<String>,
        /// Resources that the user may publish to or use as the destination of a binding.
        write: Option<String>,
        /// Resources that the user may consume from or use as the source of a binding.
        read: Option<String>,
        /// The virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
    },
    /// Revoke a user's access to a virtual host.
    #[command(alias = "clear")]
    Delete {
        /// The user.
        user: String,
        /// The virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Restrict the routing keys that a user may use with a topic exchange. `{username}` and `{vhost}` are expanded
    /// in the regular expressions.
    SetTopic {
        /// The user.
        user: String,
        /// The topic exchange.
        exchange: String,
        /// Routing keys that the user may publish with.
        write: String,
        /// Routing keys that the user may bind with.
        read: String,
        /// The virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
    },
    /// Remove a user's topic permissions, which allows all routing keys.
    #[command(alias = "clear-topic")]
    DeleteTopic {
        /// The user.
        user: String,
        /// Remove them for this exchange only.
        #[arg(long)]
        exchange: Option<String>,
        /// The virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Set { user, configure, write, read, vhost } => {
            let pattern = |given: &Option<String>| given.clone().unwrap_or_else(|| ".*".to_owned());
            let permissions =
                PermissionsView { configure: pattern(configure), write: pattern(write), read: pattern(read) };
            client.put::<()>(&path("permissions", vhost, user), &permissions)?;
            let PermissionsView { configure, write, read } = permissions;
            output::say(&format!(
                "user {user} has configure '{configure}', write '{write}' and read '{read}' in virtual host \
                 {vhost}"
            ))?;
        }
        Action::Delete { user, vhost, consent } => {
            let path = path("permissions", vhost, user);
            let removal = consent.review_at(&client, &path, &Item::in_vhost("permissions of user", user, vhost))?;
            client.delete::<()>(&path, &[])?;
            removal.report()?;
            output::say(&format!("user {user} has no access to virtual host {vhost}"))?;
        }
        Action::SetTopic { user, exchange, write, read, vhost } => {
            let topics = TopicsView { write: write.clone(), read: read.clone() };
            let wanted = PutTopics { exchange: exchange.clone(), topics };
            client.put::<()>(&path("topic-permissions", vhost, user), &wanted)?;
            output::say(&format!(
                "user {user} has topic permissions write '{write}' and read '{read}' on exchange {exchange} \
                 in virtual host {vhost}"
            ))?;
        }
        Action::DeleteTopic { user, exchange, vhost, consent } => {
            let path = path("topic-permissions", vhost, user);
            let removal = consent.review(|| {
                let all = rows(&client, &path)?;
                let kind = format!("topic permissions of user '{user}' for exchange");
                let names = all.iter().map(|row| field(row, "exchange"));
                let selected = names.filter(|name| exchange.as_deref().is_none_or(|exchange| exchange == *name));
                Ok(selected.map(|name| Item::in_vhost(&kind, name, vhost)).collect())
            })?;
            let query = exchange.as_deref().map(|exchange| ("exchange", exchange));
            client.delete::<()>(&path, query.as_slice())?;
            removal.report()?;
            output::say(&format!("topic permissions of user {user} in virtual host {vhost} are removed"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn path(what: &str, vhost: &str, user: &str) -> String {
    format!("/api/{what}/{}/{}", encode(vhost), encode(user))
}
