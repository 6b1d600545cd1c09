//! `warren disconnect`: closes clients' connections.

use std::process::ExitCode;

use super::client::{Client, Target, encode};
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
    target: Target,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let path = match (&args.connection, &args.user) {
        (Some(connection), _) => format!("/api/connections/{}", encode(connection)),
        (None, user) => format!("/api/connections/username/{}", encode(user.as_deref().unwrap_or_default())),
    };
    Client::new(&args.target).delete_with_reason(&path, &args.reason)?;
    output::say("disconnected")?;
    Ok(ExitCode::SUCCESS)
}
