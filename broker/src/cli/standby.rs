//! `warren standby`: a site that follows another one, takes over from it, and gives back.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use warren_config::Secret;
use warren_http_client::model::{Follow, Role, SiteAccess, StandbyLag, StandbyView};
use warren_types::plural;

use super::client::{Ask, Client, secret_file};
use super::removal::{Consent, Item, rows};
use super::{CliError, output};

/// `warren standby`.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Make this site the standby of another site. It rejects clients, and its users, definitions and messages are
    /// replaced with those of the active site.
    Follow {
        /// The HTTP addresses of the active site's nodes.
        #[arg(required = true, value_name = "URL")]
        nodes: Vec<String>,
        /// An administrator at the active site. [default: --username]
        #[arg(long, value_name = "NAME")]
        their_username: Option<String>,
        /// Read that user's password from a file. [default: the local password]
        #[arg(long, value_name = "FILE", value_parser = secret_file)]
        their_password_file: Option<Secret>,
        /// CA certificates (PEM) for both sites. The file must exist on every node of both sites.
        #[arg(long, value_name = "FILE")]
        their_authorities: Option<PathBuf>,
        /// Delete the existing queues of this site and their messages.
        #[arg(long)]
        discard: bool,
        /// Keep separate policies at each site, for example if the sites differ in size.
        #[arg(long)]
        own_policies: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Show this site's role and the replication lag.
    Status,
    /// Promote this standby to the active site without message loss. The other site becomes its standby.
    TakeOver {
        /// Do not wait for the other site. Messages that were not replicated are missing until it returns.
        #[arg(long)]
        force: bool,
    },
    /// Fail back to the previously active site.
    GiveBack,
    /// Stop following and make this site an independent cluster with its current data. The other site is unchanged.
    Detach,
}

const STANDBY: &str = "/api/standby";
/// Longer than a takeover may take.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = Client::with_timeout(&args.target, TIMEOUT);
    match args.action.clone() {
        Action::Follow {
            nodes,
            their_username,
            their_password_file,
            their_authorities,
            discard,
            own_policies,
            consent,
        } => {
            let removal = consent.review(|| {
                let kinds = if own_policies { "users, virtual hosts" } else { "users, virtual hosts, policies" };
                let mut items =
                    vec![Item::new(format!("the {kinds} and other definitions that the active site lacks"))];
                if discard {
                    items.extend(rows(&client, "/api/queues")?.iter().map(|row| Item::queue("queue", row)));
                }
                Ok(items)
            })?;
            let access = SiteAccess {
                nodes,
                username: their_username.unwrap_or_else(|| args.target.username.clone()),
                password: their_password_file.unwrap_or_else(|| args.target.password().clone()),
                authorities: their_authorities,
            };
            client.put::<()>(STANDBY, &Follow { access, discard, own_policies })?;
            removal.report()?;
            output::say(
                "this site is now a standby; use the credentials of the active site for `warren standby status`",
            )?;
        }
        Action::Status => {
            let view: StandbyView = client.get(STANDBY, &[])?;
            let is_healthy = view.problems.is_empty()
                && view.role != Role::SteppedDown
                && view.lag.is_none_or(|lag| lag.unknown == 0);
            output::show(view, status)?;
            return Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Action::TakeOver { force } => {
            let lag: Option<StandbyLag> = client.post("/api/standby/take-over", &json!({"force": force}))?;
            output::say(&match lag {
                None => "this site is active, with all messages".to_owned(),
                Some(lag) => format!(
                    "this site is active; {}\nwhen the other site returns, it transfers its unreplicated \
                     messages and becomes the standby",
                    behind(lag)
                ),
            })?;
        }
        Action::GiveBack => {
            client.post::<()>("/api/standby/give-back", &())?;
            output::say("the other site is active, with all messages; this site is its standby")?;
        }
        Action::Detach => {
            client.delete::<()>(STANDBY, &[])?;
            output::say("this site is active and independent")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn behind(StandbyLag { messages, acknowledgements, unknown, age }: StandbyLag) -> String {
    let rest =
        if unknown > 0 { format!(", and {} could not be compared", plural(unknown, "queue")) } else { String::new() };
    let seconds = age as f64 / 1e3;
    format!(
        "{seconds:.1} s ago it was {} and {} behind{rest}",
        plural(messages, "message"),
        plural(acknowledgements, "acknowledgement")
    )
}

fn status(view: StandbyView) -> Result<(), CliError> {
    let role = match (view.role, view.other) {
        (Role::SteppedDown, _) => "has stepped down for its standby, and serves no clients".to_owned(),
        (_, None) => "is active".to_owned(),
        (Role::Active, Some(other)) => format!("is active; it has taken over from '{}'", other.name),
        (Role::Standby, Some(other)) => format!("is the standby of '{}'", other.name),
    };
    output::say(&format!("site '{}' {role}", view.site.name))?;
    view.lag.map(behind).into_iter().chain(view.problems).try_for_each(|line| output::say(&line))
}
