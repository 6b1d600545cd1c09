//! The node's log. The commands read its file themselves, so they must run on the node's machine.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;
use warren_http_client::model::SettingChange;

use crate::command::{Command, Needs, command};
use crate::context::Context;
use crate::error::{Error, Result};

/// The interval between reads of a file that is followed.
const POLL: Duration = Duration::from_millis(100);

pub(super) const COMMANDS: &[Command] = &[
    command("set_log_level <level>", "Sets the level of all log outputs, until the node restarts", set_level)
        .needs(Needs::Process)
        .banner("Setting log level to \"{0}\" ..."),
    command("log_location [-a|--all]", "Shows the log file, or all log outputs", location)
        .needs(Needs::Process)
        .banner("Log file location(s) on node {node} ..."),
    command("log_tail [-N|--number=<count>]", "Prints the last lines of the log file", tail).needs(Needs::Process),
    command("log_tail_stream [-d|--duration=<count>]", "Prints new lines of the log file for some seconds", stream)
        .needs(Needs::Process)
        .banner("Streaming logs from node {node} ..."),
    command("rotate_logs", "Reopens the log file after a tool such as logrotate has moved it", |c| {
        c.node.change(&SettingChange::ReopenLog)
    })
    .needs(Needs::Process)
    .banner("Reopening the log file of node {node} ..."),
];

fn set_level(context: &Context) -> Result {
    let level = match context.arguments.at(0) {
        level @ ("debug" | "info") => level,
        "notice" | "warning" => "warn",
        "error" | "critical" | "alert" | "emergency" => "error",
        "none" => "off",
        other => {
            return Err(Error::Usage(format!(
                "Level {other} is not supported. Try one of debug, info, warning, error, critical, none"
            )));
        }
    };
    context.node.change(&SettingChange::LogLevel(level.to_owned()))
}

fn location(context: &Context) -> Result {
    let settings = context.node.settings()?;
    let file = settings.log_file.map(|file| file.display().to_string());
    let outputs = file.into_iter().chain(settings.log_stream.map(|stream| format!("<{stream}>")));
    let paths: Vec<String> = outputs.take(if context.arguments.flag("all") { 2 } else { 1 }).collect();
    context.document(&paths.join("\n"), &json!({"result": "ok", "node_name": context.status.name, "paths": paths}))
}

fn log_file(context: &Context) -> Result<PathBuf> {
    let reason = "The node has no log file. Read its output with `docker logs`, `kubectl logs` or `journalctl`.";
    context.node.require_local("the log file")?;
    let file = context.node.settings()?.log_file;
    // A path such as /dev/stdout means another file in this process.
    file.filter(|file| !file.starts_with("/dev")).ok_or_else(|| Error::Unavailable(reason.to_owned()))
}

/// A closed pipe ends the command without an error.
fn finish(result: io::Result<()>, path: &Path) -> Result {
    match result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Error::Failed(format!("Cannot print {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

/// The position at which the last `lines` lines before `end` begin.
fn start_of_last(file: &File, end: u64, lines: usize) -> io::Result<u64> {
    let mut buffer = [0; 8192];
    let mut position = end;
    let mut seen = 0;
    while position > 0 {
        let length = position.min(buffer.len() as u64) as usize;
        position -= length as u64;
        file.read_exact_at(&mut buffer[..length], position)?;
        for index in (0..length).rev().filter(|index| buffer[*index] == b'\n') {
            if seen == lines {
                return Ok(position + index as u64 + 1);
            }
            seen += 1;
        }
    }
    Ok(0)
}

fn tail(context: &Context) -> Result {
    let path = log_file(context)?;
    let lines = context.arguments.number("number").unwrap_or(50);
    context.inform(&format!("Last {lines} log lines on node {{node}} ..."))?;
    let print = || {
        let mut file = File::open(&path)?;
        let end = file.metadata()?.len();
        let start = start_of_last(&file, end, lines)?;
        file.seek(SeekFrom::Start(start))?;
        io::copy(&mut file.take(end - start), &mut io::stdout()).map(drop)
    };
    finish(print(), &path)
}

fn stream(context: &Context) -> Result {
    let path = log_file(context)?;
    let duration = context.arguments.number("duration").map(Duration::from_secs);
    finish(follow(&path, duration), &path)
}

/// Copies new lines to standard output, also after the file was rotated or truncated.
fn follow(path: &Path, duration: Option<Duration>) -> io::Result<()> {
    let mut file = File::open(path)?;
    let started = Instant::now();
    file.seek(SeekFrom::End(0))?;
    while duration.is_none_or(|duration| started.elapsed() < duration) {
        std::thread::sleep(POLL);
        // Examined first, so that the copy includes the last lines of a rotated file.
        let current = path.metadata();
        let inode = file.metadata()?.ino();
        let position = file.stream_position()?;
        io::copy(&mut file, &mut io::stdout())?;
        if current.is_ok_and(|current| current.ino() != inode || current.len() < position) {
            file = File::open(path)?;
        }
    }
    Ok(())
}
