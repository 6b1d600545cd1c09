//! The commands of `warren queues` that explain a backlog, and browse, delete or move its messages.

use std::process::ExitCode;

use serde_json::Value;
use warren_http_client::model::{ChosenMessages, Diagnosis, MessagePage, MessagesRemoved, QueuedMessage};
use warren_types::plural;

use super::client::Client;
use super::{CliError, output};

/// The most messages of one request.
const PAGE: usize = 1_000;

/// Which messages to show.
#[derive(Debug, clap::Args)]
pub(super) struct Selection {
    /// Maximum number of messages.
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Show only messages in this state.
    #[arg(long, value_parser = ["ready", "unacked"])]
    state: Option<String>,
    /// Show only messages that match this JMS selector, such as "tenant = 'acme'".
    #[arg(long, value_name = "CONDITION")]
    selector: Option<String>,
    /// Start after the message with this ID.
    #[arg(long, value_name = "ID")]
    after: Option<String>,
    /// Show at most this many bytes of each body.
    #[arg(long, value_name = "BYTES", default_value = "50000")]
    truncate: u64,
}

/// A time in seconds, for a table.
pub(super) fn age(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".to_owned(),
        Some(seconds @ ..120.0) => format!("{seconds:.0} s"),
        Some(seconds @ ..7_200.0) => format!("{:.0} min", seconds / 60.0),
        Some(seconds) => format!("{:.0} h", seconds / 3_600.0),
    }
}

/// `queue` is the queue's path in the API.
pub(super) fn explain(client: &Client, queue: &str) -> Result<(), CliError> {
    output::show(client.get(&format!("{queue}/explain"), &[])?, |diagnosis: Diagnosis| {
        let Diagnosis { queue, vhost, ready, unacked, publish_rate, removal_rate, redelivery_rate, backlog, .. } =
            &diagnosis;
        output::say(&format!("{queue} in {vhost}: {}", diagnosis.explanation))?;
        diagnosis.findings.iter().try_for_each(|finding| output::say(&format!("also: {}", finding.says)))?;
        diagnosis.forecast.iter().try_for_each(|forecast| output::say(&forecast.says))?;
        diagnosis.remedies.iter().try_for_each(|remedy| output::say(&format!("remedy: {remedy}")))?;
        output::say(&format!(
            "{ready} ready, {unacked} unacked, oldest {}; per second: {publish_rate:.1} in, {removal_rate:.1} out, \
             {redelivery_rate:.1} redelivered; consumer capacity {:.0}%",
            age(backlog.oldest_message_age),
            backlog.consumer_capacity * 100.0
        ))?;
        if diagnosis.consumers.is_empty() {
            return Ok(());
        }
        let header =
            ["client", "connection", "consumer", "active", "prefetch", "unacked", "oldest delivery", "redelivered"];
        let rows = diagnosis.consumers.into_iter().map(|consumer| {
            [
                consumer.client_name,
                consumer.connection_name,
                consumer.consumer_tag,
                if consumer.active { "yes" } else { "no" }.to_owned(),
                consumer.prefetch_count.to_string(),
                consumer.messages_unacknowledged.to_string(),
                age(consumer.oldest_delivery_age),
                consumer.redelivered.to_string(),
            ]
        });
        output::table(header, rows)
    })
}

pub(super) fn browse(client: &Client, queue: &str, options: &Selection) -> Result<(), CliError> {
    let mut all = MessagePage { messages: Vec::new(), next: options.after.clone() };
    let truncate = options.truncate.to_string();
    // With a selector, pages may be empty before the end.
    loop {
        let count = (options.count as usize - all.messages.len()).min(PAGE).to_string();
        let given = [("after", &all.next), ("state", &options.state), ("selector", &options.selector)];
        let mut query: Vec<_> = given.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?))).collect();
        query.extend([("count", count.as_str()), ("truncate", &truncate)]);
        let page: MessagePage = client.get(&format!("{queue}/messages"), &query)?;
        all.messages.extend(page.messages);
        all.next = page.next;
        if all.next.is_none() || all.messages.len() >= options.count as usize {
            break;
        }
    }
    output::show(all, |all| {
        all.messages.iter().try_for_each(show)?;
        let more = all.next.map(|next| format!("; continue with --after {next}")).unwrap_or_default();
        output::say(&format!("{}{more}", plural(all.messages.len(), "message")))
    })
}

fn show(QueuedMessage { id, state, returns, json, fields, .. }: &QueuedMessage) -> Result<(), CliError> {
    let field = |name: &str| fields.get(name).unwrap_or(&Value::Null);
    let returned = if *returns > 0 { format!(", returned {}", plural(returns, "time")) } else { String::new() };
    let exchange = field("exchange");
    let key = field("routing_key");
    let size = field("payload_bytes").as_u64().unwrap_or(0);
    output::say(&format!("{id}: {state}{returned}, {}, exchange {exchange}, routing key {key}", output::bytes(size)))?;
    if field("properties").is_object() {
        output::say(&format!("  properties: {}", field("properties")))?;
    }
    let body = match json {
        Some(_) => indented(field("payload").as_str().unwrap_or_default()),
        None if field("payload_encoding") == "base64" => {
            format!("Base64: {}", field("payload").as_str().unwrap_or_default())
        }
        None => field("payload").as_str().unwrap_or_default().to_owned(),
    };
    body.lines().try_for_each(|line| output::say(&format!("  {}", crate::text::line(line))))
}

/// Indents valid JSON. Unlike a parser, it keeps the digits of numbers and the order of keys.
fn indented(json: &str) -> String {
    let mut out = String::new();
    let mut depth = 0_usize;
    let mut characters = json.chars();
    let mut previous = ' ';
    while let Some(character) = characters.find(|character| !character.is_ascii_whitespace()) {
        let has_opened = matches!(previous, '{' | '[');
        let closes = matches!(character, '}' | ']');
        depth = (depth + usize::from(has_opened)).saturating_sub(closes.into());
        if previous == ',' || has_opened != closes {
            out.push('\n');
            out.push_str(&"  ".repeat(depth));
        }
        out.push(character);
        out.extend((character == ':').then_some(' '));
        let mut is_in_string = character == '"';
        while is_in_string && let Some(inner) = characters.next() {
            out.push(inner);
            out.extend((inner == '\\').then(|| characters.next()).flatten());
            is_in_string = inner != '"';
        }
        previous = character;
    }
    out
}

/// Deletes messages, or moves them to the queue `to`. Fails if any of them was not deleted or moved.
pub(super) fn remove(client: &Client, queue: &str, ids: &[String], to: Option<&str>) -> Result<ExitCode, CliError> {
    let (route, verb) = if to.is_some() { ("move", "moved") } else { ("delete", "deleted") };
    let mut all = MessagesRemoved::default();
    for ids in ids.chunks(PAGE) {
        if all.stopped {
            all.failed.extend(ids.iter().map(|id| (id.clone(), MessagesRemoved::STOPPED.to_owned())));
            continue;
        }
        let chosen = ChosenMessages { ids: ids.to_vec(), to: to.map(str::to_owned) };
        all.extend(client.post(&format!("{queue}/messages/{route}"), &chosen)?);
    }
    let code = if all.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    output::show(all, |all| {
        output::say(&format!("{verb} {}", plural(all.done.len(), "message")))?;
        all.failed.iter().try_for_each(|(id, why)| output::say(&format!("{id} failed: {why}")))
    })?;
    Ok(code)
}
