//! Maps the log's outputs and levels.

use std::collections::BTreeMap;

use super::translation::{Entry, Translation};
use crate::{Console, Level, LogFormat, RotationSchedule, Size};

const LEVELS: &[(&str, Level)] = &[
    ("debug", Level::Debug),
    ("info", Level::Info),
    ("notice", Level::Warn),
    ("warning", Level::Warn),
    ("error", Level::Error),
    ("critical", Level::Error),
    ("alert", Level::Error),
    ("emergency", Level::Error),
    ("none", Level::Off),
];

/// RabbitMQ's log categories, and the modules that log the same events.
const CATEGORIES: &[(&str, &[&str])] = &[
    ("connection", &["warren_amqp_server::connection", "warren_client_layer::connection"]),
    ("channel", &["warren_amqp_server::channel", "warren_client_layer::channel"]),
    ("queue", &["warren_broker::shard"]),
    ("federation", &["warren_links"]),
];

pub(super) fn translate(t: &mut Translation<'_>) {
    let (to_console, to_file) = outputs(t);
    let stream = t.take("log.console.stdio");
    let stream = stream.and_then(|it| t.choice(&it, &[("stdout", Console::Stdout), ("stderr", Console::Stderr)]));
    t.set_default("log.console", if to_console { stream.unwrap_or(Console::Stdout) } else { Console::Off });

    let default = level(t, "log.default.level");
    let [console, file] = ["log.console.level", "log.file.level"].map(|key| level(t, key).or(default));
    if let Some(level) = if to_console { console } else { file } {
        t.set_default("log.level", level);
    }
    if to_console && to_file && file != console {
        t.set_default("log.file-level", file.unwrap_or(Level::Info));
    }
    let mut modules = BTreeMap::new();
    for (category, names) in CATEGORIES {
        if let Some(level) = level(t, &format!("log.{category}.level")) {
            modules.extend(names.iter().map(|name| (*name, level)));
        }
    }
    t.set_default("log.modules", modules);

    let formats = [("plaintext", LogFormat::Text), ("json", LogFormat::Json)];
    let [console, file] = ["log.console.formatter", "log.file.formatter"].map(|key| {
        // The Erlang term for a formatter names a module, and is reported as unsupported.
        t.entries.get(key).filter(|entry| entry.term.is_none())?;
        t.take(key).and_then(|entry| t.choice(&entry, &formats))
    });
    if let Some(format) = if to_console { console } else { file } {
        t.set_default("log.format", format);
    }
    if to_console && to_file && file != console {
        t.set_default("log.file-format", file.unwrap_or(LogFormat::Text));
    }
    if let Some(bytes) = t.take("log.file.rotation.size").and_then(|entry| t.number(&entry)) {
        t.set_default("log.rotate-size", Size::bytes(bytes));
    }
    if let Some(count) = t.take("log.file.rotation.count").and_then(|entry| t.number::<u16>(&entry)) {
        t.set_default("log.rotate-count", count);
    }
    t.tolerate(|t| {
        t.map("log.file.rotation.compress", "log.rotate-compress", Translation::boolean);
        t.map("log.file.rotation.date", "log.rotate-date", schedule);
    });
}

fn schedule(t: &mut Translation<'_>, entry: &Entry) -> Option<RotationSchedule> {
    let text = Some(entry.value.trim_matches('"')).filter(|text| !["", "false"].contains(text))?;
    text.parse::<RotationSchedule>().inspect_err(|error| t.refuse(entry, error.to_string())).ok()
}

fn level(t: &mut Translation<'_>, key: &str) -> Option<Level> {
    t.take(key).and_then(|entry| t.choice(&entry, LEVELS))
}

/// Sets the log file, and returns whether the console and the file are on. As in RabbitMQ, the default file is used
/// only if no other output is enabled, and the variables override the keys.
fn outputs(t: &mut Translation<'_>) -> (bool, bool) {
    let environment = t.environment;
    let mut to_console = t.take("log.console").and_then(|entry| t.boolean(&entry)) == Some(true);
    for key in ["log.syslog", "log.journald"] {
        if let Some(entry) = t.take(key).filter(|entry| t.boolean(entry) == Some(true)) {
            if key == "log.journald" && environment.raw("JOURNAL_STREAM").is_some() {
                t.inform(&entry, "logging to the console, which systemd sends to the journal");
            } else {
                t.warn(&entry, "not supported; logging to the console instead");
            }
            to_console = true;
        }
    }
    let directory = t.take("log.dir").as_ref().map(Entry::path);
    let directory = environment.path("LOG_BASE").or(directory);
    let directory = directory.unwrap_or_else(|| environment.system_path("var/log/rabbitmq"));
    let default = format!("{}.log", environment.node_name());
    let written = t.take("log.file").map(|entry| entry.value);
    let name = match environment.get("LOGS").or(written.as_deref()) {
        Some("-") => {
            to_console = true;
            None
        }
        Some("false") => None,
        Some("true") => Some(default.as_str()),
        None => (!to_console).then_some(default.as_str()),
        name => name,
    };
    if let Some(name) = name {
        t.set_default("log.file", directory.join(name));
    }
    (to_console, name.is_some())
}
