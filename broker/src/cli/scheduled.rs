//! `warren scheduled`: shows what waits in a delayed-message exchange, and cancels or moves single
//! messages.

use std::process::ExitCode;

use chrono::DateTime;
use clap::Subcommand;
use warren_config::Period;
use warren_http_client::model::{Rescheduling, ScheduledPage, ScheduledRow};

use super::client::{Client, Target, encode};
use super::removal::{Consent, Item};
use super::{CliError, output, parse_time};

/// How many messages one request asks for.
const PAGE: usize = 1_000;

/// What to do with messages that wait.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List scheduled messages, earliest first.
    List {
        #[command(flatten)]
        exchange: Exchange,
        /// Maximum number of messages to list.
        #[arg(long, default_value_t = 100, value_name = "N")]
        count: usize,
    },
    /// Cancel a scheduled message, so that it is never delivered.
    Cancel {
        #[command(flatten)]
        exchange: Exchange,
        /// The `message-id`. All messages with this ID are affected.
        id: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Reschedule a message.
    Move {
        #[command(flatten)]
        exchange: Exchange,
        /// The `message-id`. All messages with this ID are affected.
        id: String,
        /// The new delay from now, such as `30s` or `2h`.
        #[arg(long, value_name = "TIME", required_unless_present = "at", conflicts_with = "at")]
        delay: Option<Period>,
        /// The new delivery time in RFC 3339 format, such as `2030-01-31T08:00:00Z`.
        #[arg(long, value_name = "TIME")]
        at: Option<String>,
    },
}

/// A delayed-message exchange.
#[derive(Debug, clap::Args)]
struct Exchange {
    /// The exchange's name.
    exchange: String,
    /// The virtual host.
    #[arg(long, default_value = "/", value_name = "VHOST")]
    vhost: String,
    #[command(flatten)]
    target: Target,
}

impl Exchange {
    fn path(&self) -> String {
        format!("/api/exchanges/{}/{}/scheduled", encode(&self.vhost), encode(&self.exchange))
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::List { exchange, count } => list(exchange, *count)?,
        Action::Cancel { exchange, id, consent } => {
            let kind = format!("scheduled messages with the ID '{id}' of exchange");
            let removal = consent.review_one(&Item::in_vhost(&kind, &exchange.exchange, &exchange.vhost))?;
            let path = format!("{}/{}", exchange.path(), encode(id));
            Client::new(&exchange.target).delete::<()>(&path, &[])?;
            removal.report()?;
            output::say(&format!("{id} is cancelled"))?;
        }
        Action::Move { exchange, id, delay, at } => {
            let at = at.as_deref().map(time).transpose()?;
            let delay = delay.map(|delay| delay.micros() / 1_000);
            let path = format!("{}/{}", exchange.path(), encode(id));
            Client::new(&exchange.target).put::<()>(&path, &Rescheduling { delay, at })?;
            output::say(&format!("{id} is rescheduled"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Milliseconds since 1970.
fn time(text: &str) -> Result<u64, CliError> {
    parse_time(text)
        .ok_or_else(|| CliError::Usage(format!("invalid --at {text:?}: expected a time such as 2030-01-31T08:00:00Z")))
}

fn list(exchange: &Exchange, count: usize) -> Result<(), CliError> {
    let client = Client::new(&exchange.target);
    let mut all = ScheduledPage::default();
    while all.messages.len() < count {
        let wanted = (count - all.messages.len()).min(PAGE).to_string();
        let mut query = vec![("count", wanted.as_str())];
        query.extend(all.next.as_deref().map(|next| ("after", next)));
        let page: ScheduledPage = client.get(&exchange.path(), &query)?;
        all.messages.extend(page.messages);
        all.next = page.next;
        if all.next.is_none() {
            break;
        }
    }
    output::show(all, |all| {
        output::table(["due", "id", "routing key", "size"], all.messages.iter().map(row))?;
        if all.next.is_some() {
            output::say(&format!("showing the first {count}; use --count to see more"))?;
        }
        Ok(())
    })
}

fn row(message: &ScheduledRow) -> [String; 4] {
    let due = i64::try_from(message.due).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    [
        due.format("%Y-%m-%d %H:%M:%S%.3f").to_string(),
        message.id.clone().unwrap_or_else(|| "-".to_owned()),
        message.routing_key.clone(),
        output::bytes(message.payload_bytes),
    ]
}
