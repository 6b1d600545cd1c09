//! `warren disconnect`: closes clients' connections.

use std::process::ExitCode;

use serde_json::Value;

use super::client::{Client, Target, encode};
use super::removal::{Consent, Item, field, rows};
use super::{CliError, output};

/// Whom to disconnect.
#[derive(Debug, clap::Args)]
#[group(id = "whom", required = true, multiple = false, args = ["connection", "user"])]
pub(super) struct Args {
    /// The connection's name, as shown by `warren list connections`.
    connection: Option<String>,
    /// Close all connections of this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The reason sent to the client.
    #[arg(long, default_value = "closed by an operator", value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let path = match (&args.connection, &args.user) {
        (Some(connection), _) => format!("/api/connections/{}", encode(connection)),
        (None, user) => format!("/api/connections/username/{}", encode(user.as_deref().unwrap_or_default())),
    };
    let client = Client::new(&args.target);
    let removal = args.consent.review(|| {
        let Some(user) = &args.user else {
            let row: Value = client.get(&path, &[])?;
            return Ok(vec![Item::new(format!(
                "connection '{}' of user '{}'",
                field(&row, "name"),
                field(&row, "user")
            ))]);
        };
        // Clients come and go, so the question is about all of the user's connections.
        let all = rows(&client, "/api/connections?columns=name,user")?;
        let own = all.iter().filter(|row| row["user"] == user.as_str());
        let names: Vec<&str> = own.map(|row| field(row, "name")).collect();
        let item = Item::new(format!("all connections of user '{user}'")).detail(names.join(", "));
        Ok(if names.is_empty() { Vec::new() } else { vec![item] })
    })?;
    client.delete_with_reason(&path, &args.reason)?;
    removal.report()?;
    output::say("disconnected")?;
    Ok(ExitCode::SUCCESS)
}
