//! The safeguard of every command that removes something: the command asks first on a terminal, and names what it
//! removed. Without a terminal, the safeguard never changes the outcome of a command.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write, stderr, stdin, stdout};

use clap::builder::FalseyValueParser;
use serde_json::Value;
use warren_types::plural;

use super::client::{Client, ClientError};
use super::{CliError, output};
use crate::text;

/// The most items that a question lists.
const MAX_LISTED: usize = 50;

/// The option of every command that removes something.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Consent {
    /// Do not ask for confirmation on a terminal.
    #[arg(long, short, env = "WARREN_YES", value_parser = FalseyValueParser::new())]
    yes: bool,
}

/// One object that a command removes.
#[derive(Clone, Debug, Default)]
pub(super) struct Item {
    /// Its type and name, such as `queue 'orders' in vhost '/'`.
    name: String,
    /// Information that may change without a new question, such as a message count.
    detail: Option<String>,
    /// State that is not shown. If it changes during the question, the question is repeated.
    version: String,
}

impl Item {
    /// An object with this description.
    pub(super) fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// An object that belongs to a virtual host.
    pub(super) fn in_vhost(kind: &str, name: &str, vhost: &str) -> Self {
        Self::new(format!("{kind} '{name}' in vhost '{vhost}'"))
    }

    /// A queue, or with `kind` a part of it, from its row in the API. Consent for an empty queue does not extend to one
    /// with messages, nor to another queue with the same name.
    pub(super) fn queue(kind: &str, row: &Value) -> Self {
        let count = message_count(row);
        let detail = count.map_or_else(|| "unknown number of messages".to_owned(), |count| plural(count, "message"));
        let item = Self::in_vhost(kind, field(row, "name"), field(row, "vhost"));
        item.detail(detail).version(format!("{} {}", row["id"], count == Some(0)))
    }

    /// Adds information that may change without a new question.
    pub(super) fn detail(self, detail: impl Into<String>) -> Self {
        Self { detail: Some(detail.into()), ..self }
    }

    /// Adds state whose change repeats the question.
    pub(super) fn version(self, version: impl Into<String>) -> Self {
        Self { version: version.into(), ..self }
    }

    /// The name and the detail.
    pub(super) fn line(&self) -> String {
        let detail = self.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
        text::line(&format!("{}{detail}", self.name)).into_owned()
    }
}

/// The objects that a command is about to remove.
#[must_use = "report the removal once it has succeeded"]
pub(super) struct Removal {
    items: Result<Vec<Item>, CliError>,
    /// Whether a user has confirmed the items. The command must then remove nothing else.
    pub(super) is_confirmed: bool,
    /// Whether the command's own message names all items.
    is_self_evident: bool,
}

impl Removal {
    /// Names the removed objects in the output. Call it before the command's own message.
    pub(super) fn report(self) -> Result<(), CliError> {
        match self.items {
            Ok(items) => output::removed(items.iter().map(Item::line).collect(), !self.is_self_evident),
            Err(error) => {
                output::complain(&format!("warning: cannot list what was removed: {error}"));
                Ok(())
            }
        }
    }
}

impl Consent {
    /// Whether the command asks. It does so only if a user can see and answer the question.
    pub(super) fn is_needed(self) -> bool {
        !self.yes && can_ask()
    }

    /// Lists the objects with `find`, and on a terminal has them confirmed.
    ///
    /// # Errors
    /// Only on a terminal: the user declines, or `find` fails.
    pub(super) fn review(self, mut find: impl FnMut() -> Result<Vec<Item>, CliError>) -> Result<Removal, CliError> {
        let is_confirmed = self.is_needed();
        let items = if is_confirmed { Ok(Question::new("remove").settle(find)?) } else { find() };
        Ok(Removal { items, is_confirmed, is_self_evident: false })
    }

    /// On a terminal, has the objects that `find` lists confirmed. The command names those that it then overwrites.
    ///
    /// # Errors
    /// See [`Self::review`].
    pub(super) fn confirm_overwrite(self, find: impl FnMut() -> Result<Vec<Item>, CliError>) -> Result<(), CliError> {
        if self.is_needed() { Question::new("overwrite").settle(find).map(drop) } else { Ok(()) }
    }

    /// Like [`Self::review`], for a single object that the command's own message names.
    pub(super) fn review_one(self, item: &Item) -> Result<Removal, CliError> {
        Ok(Removal { is_self_evident: true, ..self.review(|| Ok(vec![item.clone()]))? })
    }

    /// Like [`Self::review_one`], for the object at a path of the API. A terminal shows no question if it is missing.
    pub(super) fn review_at(self, client: &Client, path: &str, item: &Item) -> Result<Removal, CliError> {
        if self.is_needed() {
            client.get::<Value>(path, &[])?;
        }
        self.review_one(item)
    }
}

/// A question on the terminal, with the items that the user has confirmed so far.
pub(super) struct Question {
    verb: &'static str,
    confirmed: BTreeSet<(String, String)>,
}

impl Question {
    /// `verb` is what happens to the items, such as `remove`.
    pub(super) const fn new(verb: &'static str) -> Self {
        Self { verb, confirmed: BTreeSet::new() }
    }

    /// Asks until `find` returns only confirmed items, and returns those. `find` is always called after the last answer.
    ///
    /// # Errors
    /// The user declines, or `find` fails.
    pub(super) fn settle(
        &mut self,
        mut find: impl FnMut() -> Result<Vec<Item>, CliError>,
    ) -> Result<Vec<Item>, CliError> {
        let key = |item: &Item| (item.name.clone(), item.version.clone());
        loop {
            let items = find()?;
            if items.iter().all(|item| self.confirmed.contains(&key(item))) {
                return Ok(items);
            }
            self.ask(&items)?;
            self.confirmed = items.iter().map(key).collect();
        }
    }

    fn ask(&self, items: &[Item]) -> Result<(), CliError> {
        let mut text = match self.confirmed.is_empty() {
            true => format!("This command will {}:\n", self.verb),
            false => format!("The objects have changed in the meantime. This command will now {}:\n", self.verb),
        };
        text.extend(items.iter().take(MAX_LISTED).map(|item| format!("  {}\n", item.line())));
        if items.len() > MAX_LISTED {
            text.push_str(&format!("  and {} more\n", items.len() - MAX_LISTED));
        }
        confirm(&text)
    }
}

/// Whether a user can see and answer a question.
pub(super) fn can_ask() -> bool {
    // A background process that reads from its terminal is suspended.
    let is_in_background = || {
        let stat = procfs::process::Process::myself().and_then(|process| process.stat());
        stat.is_ok_and(|stat| stat.tpgid > 0 && stat.tpgid != stat.pgrp)
    };
    stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal() && !is_in_background()
}

/// Shows a text, and asks whether to continue.
///
/// # Errors
/// The user declines.
pub(super) fn confirm(text: &str) -> Result<(), CliError> {
    let mut answer = String::new();
    write!(stderr(), "{text}Continue? [y/N] ")
        .and_then(|()| stdin().read_line(&mut answer))
        .map_err(|error| CliError::Failed(format!("cannot read the answer: {error}")))?;
    if ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) { Ok(()) } else { Err(CliError::Declined) }
}

/// The rows of a list in the API. A list that is missing, as some are in earlier releases, is empty.
pub(super) fn rows(client: &Client, path: &str) -> Result<Vec<Value>, ClientError> {
    match client.get(path, &[]) {
        Err(error) if error.status() == Some(404) => Ok(Vec::new()),
        rows => rows,
    }
}

/// A text field of a row; empty if it is missing.
pub(super) fn field<'a>(row: &'a Value, name: &str) -> &'a str {
    row[name].as_str().unwrap_or_default()
}

/// The messages that would be deleted with the queue of this row, unless its leader has not reported them.
pub(super) fn message_count(row: &Value) -> Option<u64> {
    let is_known = !["down", "unknown"].contains(&field(row, "state"));
    // Not every release reports them.
    let deferred = row["messages_deferred"].as_u64().unwrap_or_default();
    is_known.then_some(row["ready"].as_u64()? + row["unacked"].as_u64()? + deferred)
}
