//! A running command: its arguments, its node, and its output.

use std::io::{self, ErrorKind, Write};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use warren_http_client::model::NodeStatus;

use crate::arguments::Arguments;
use crate::command::{Command, Needs};
use crate::error::{Error, Result, found};
use crate::node::{Node, api};
use crate::table::{Format, Table};

/// The interval between checks while a command waits.
const POLL: Duration = Duration::from_millis(100);

/// The value of `--timeout infinity`.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

pub(crate) struct Context {
    pub(crate) arguments: Arguments,
    pub(crate) node: Node,
    /// The node's status before the command. For a command that needs no node, only the name is set.
    pub(crate) status: NodeStatus,
    pub(crate) timeout: Duration,
    pub(crate) format: Format,
}

impl Context {
    /// Checks the command's requirements, prints its banner and runs it.
    pub(crate) fn run(command: &Command, arguments: Arguments) -> Result {
        let timeout = match arguments.option("timeout") {
            None => Duration::from_secs(command.timeout),
            Some(_) => arguments.number("timeout").map_or(FOREVER, Duration::from_secs),
        };
        let format = Format::parse(arguments.option("formatter"))?;
        let node = Node::locate(&arguments, timeout)?;
        let mut status = match command.needs {
            Needs::Nothing => NodeStatus { name: node.environment.node_name(), ..NodeStatus::default() },
            Needs::Process | Needs::Ready | Needs::Started => node.status()?,
        };
        if status.is_stopped && matches!(command.needs, Needs::Ready | Needs::Started) {
            let text = "this command requires the 'rabbit' app to be running on the target node. Start it with \
                        'rabbitmqctl start_app'.";
            return Err(Error::Usage(text.to_owned()));
        }
        // `wait` and `await_startup` accept a node that awaits its peers, so the script's next command waits for them.
        if command.needs == Needs::Started && status.awaits_peers {
            let started = Instant::now();
            while status.is_starting && started.elapsed() < timeout {
                std::thread::sleep(POLL);
                status = node.status()?;
            }
        }
        let must_be_started = command.needs == Needs::Started || command.needs == Needs::Ready && !status.awaits_peers;
        if must_be_started && status.is_starting {
            let reason = status.not_serving.unwrap_or_default();
            return Err(Error::Usage(format!(
                "This command requires a started node: {reason}. Wait for it with `rabbitmqctl await_startup`."
            )));
        }
        let context = Self { arguments, node, status, timeout, format };
        if !command.banner.is_empty() {
            context.inform(command.banner)?;
        }
        if context.arguments.flag("dry-run") { Ok(()) } else { (command.run)(&context) }
    }

    /// Replaces the placeholders of [`Command::banner`]. Other text in braces stays.
    fn expand(&self, template: &str) -> String {
        let mut parts = template.split('{');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_once('}').unwrap_or_default();
            let value = match (name, name.parse()) {
                (_, Ok(index)) => self.arguments.at(index).to_owned(),
                ("1..", _) => self.arguments.tail().join(", "),
                ("node", _) => self.status.name.clone(),
                ("vhost", _) => self.arguments.vhost().to_owned(),
                ("timeout", _) => self.timeout.as_secs().to_string(),
                ("priority", _) => self.arguments.option(name).unwrap_or("0").to_owned(),
                _ => {
                    text += &format!("{{{part}");
                    continue;
                }
            };
            text += &(value + rest);
        }
        text
    }

    /// Prints a template as progress, which `--quiet` and the formats for programs suppress.
    pub(crate) fn inform(&self, template: &str) -> Result {
        self.progress(&self.expand(template))
    }

    /// Like [`Self::inform`], for a text without placeholders.
    pub(crate) fn progress(&self, text: &str) -> Result {
        let is_quiet = self.arguments.flag("quiet") || self.arguments.flag("silent");
        if is_quiet || matches!(self.format, Format::Json | Format::Csv) { Ok(()) } else { print(text) }
    }

    /// Prints a template as the command's result.
    pub(crate) fn report(&self, template: &str) -> Result {
        self.result(&self.expand(template))
    }

    /// Like [`Self::report`], for a text without placeholders.
    pub(crate) fn result(&self, text: &str) -> Result {
        self.document(text, &json!({"node": self.status.name, "result": "ok", "value": text}))
    }

    /// Reports a passed health check with a template, which `--silent` suppresses.
    pub(crate) fn passed(&self, template: &str) -> Result {
        if self.arguments.flag("silent") && self.format != Format::Json {
            return Ok(());
        }
        self.document(&self.expand(template), &json!({"result": "ok"}))
    }

    /// The error of a failed check. `details` is an object with the additional fields of its JSON form.
    pub(crate) fn failed(&self, message: String, mut details: Value) -> Error {
        if self.format != Format::Json {
            return Error::Unavailable(message);
        }
        details["result"] = "error".into();
        details["message"] = message.into();
        Error::Document(details)
    }

    /// Prints a result that has a form for people and one for programs.
    pub(crate) fn document(&self, text: &str, value: &Value) -> Result {
        if self.format == Format::Json { print(&value.to_string()) } else { print(text) }
    }

    pub(crate) fn table(&self, table: &Table) -> Result {
        let has_header = !self.arguments.flag("silent") && !self.arguments.flag("no-table-headers");
        table.render(self.format, has_header).map_or(Ok(()), |text| print(&text))
    }

    /// Calls `check` until it returns a value. Returns `None` after the timeout.
    pub(crate) fn wait<T>(&self, mut check: impl FnMut() -> Result<Option<T>>) -> Result<Option<T>> {
        let started = Instant::now();
        loop {
            let value = check()?;
            if value.is_some() || started.elapsed() >= self.timeout {
                return Ok(value);
            }
            std::thread::sleep(POLL);
        }
    }

    /// The virtual host with this name, without its statistics, which all nodes would have to report.
    pub(crate) fn find_vhost(&self, name: &str) -> Result<Option<Value>> {
        Ok(self.node.rows("/api/vhosts?disable_stats=true")?.into_iter().find(|row| row["name"] == name))
    }

    /// The virtual host of `--vhost`, which must exist.
    pub(crate) fn vhost(&self) -> Result<&str> {
        let name = self.arguments.vhost();
        self.find_vhost(name)?.map(|_| name).ok_or_else(|| no_vhost(name))
    }

    /// The user in the first argument, who must exist.
    pub(crate) fn user(&self) -> Result<&str> {
        let name = self.arguments.at(0);
        let user = found(self.node.get::<Value>(&api("users", &[name])?))?;
        user.map(|_| name).ok_or_else(|| Error::NoUser(name.to_owned()))
    }

    /// The JSON document in an argument.
    pub(crate) fn json(&self, index: usize) -> Result<Value> {
        let parsed = serde_json::from_str(self.arguments.at(index));
        parsed.map_err(|error| Error::Unavailable(format!("Could not parse JSON document: {error}")))
    }

    /// Fails if a running node does not answer, since the API omits that node's part of a list.
    pub(crate) fn require_all_nodes(&self) -> Result {
        let is_alive = |name: &Value| self.status.nodes.iter().any(|node| node.alive && *name == node.name);
        if self.status.nodes.len() == 1 {
            return Ok(());
        }
        let overview: Value = self.node.get("/api/overview?columns=unanswered")?;
        match overview["unanswered"].as_array().into_iter().flatten().find(|row| is_alive(&row["node"])) {
            Some(row) => Err(Error::Unavailable(format!(
                "The result is incomplete: node {} {}",
                text(&row["node"]),
                text(&row["reason"])
            ))),
            None => Ok(()),
        }
    }
}

pub(crate) fn no_vhost(name: &str) -> Error {
    Error::Data(format!("Virtual host '{name}' does not exist"))
}

/// A JSON string; empty for other values.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Writes a line to standard output. A closed pipe is no error, because the command must still do its job.
pub(crate) fn print(text: &str) -> Result {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Error::Output(error)),
        _ => Ok(()),
    }
}

/// Writes a line to standard error.
pub(crate) fn warn(text: &str) {
    // There is nowhere else to report a failure.
    let _ = writeln!(io::stderr(), "{text}");
}
