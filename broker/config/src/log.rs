//! The options of the log.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{RotationSchedule, Size};

/// `[log]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LogConfig {
    /// The level of modules that have none of their own.
    pub level: Level,
    /// Whether lines are for people (`text`) or for machines (`json`). Each event is one line.
    pub format: LogFormat,
    /// The stream that the log is written to.
    pub console: Console,
    /// A file that the log is written to as well.
    pub file: Option<PathBuf>,
    /// The level for the file; absent = `level`.
    pub file_level: Option<Level>,
    /// The format of the file; absent = `format`.
    pub file_format: Option<LogFormat>,
    /// The size at which the file is rotated, 0 = never.
    pub rotate_size: Size,
    /// The local times at which the file is rotated; absent = never.
    pub rotate_date: Option<RotationSchedule>,
    /// Whether rotated files are compressed with gzip.
    pub rotate_compress: bool,
    /// How many rotated files are kept.
    pub rotate_count: u16,
    /// The levels of single modules, named as in the log's lines.
    pub modules: BTreeMap<String, Level>,
}

/// The standard stream for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Console {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Neither.
    Off,
}

/// How much is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing.
    Off,
    /// What an operator has to act on.
    Error,
    /// What an operator may have to act on.
    Warn,
    /// What happened to the node and the cluster.
    Info,
    /// Events of single connections and queues.
    Debug,
    /// Everything.
    Trace,
}

/// The shape of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

impl Default for LogConfig {
    fn default() -> Self {
        let quiet = ["chitchat", "h2", "hyper", "object_store", "tonic", "tower", "ureq"];
        let mut modules: BTreeMap<_, _> = quiet.iter().map(|module| ((*module).to_owned(), Level::Warn)).collect();
        // It reports every late heartbeat. Membership logs what matters of that.
        modules.insert("openraft".to_owned(), Level::Off);
        // The audit log is independent of the general level.
        modules.insert("audit".to_owned(), Level::Info);
        Self {
            level: Level::Info,
            format: LogFormat::Text,
            console: Console::Stderr,
            file: None,
            file_level: None,
            file_format: None,
            rotate_size: Size::bytes(0),
            rotate_date: None,
            rotate_compress: false,
            rotate_count: 5,
            modules,
        }
    }
}
