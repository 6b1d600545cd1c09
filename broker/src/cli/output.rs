//! Output for people and for programs. Commands write it the same way for both; `--json` turns it
//! into one JSON document.

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use comfy_table::{ContentArrangement, Table, presets};
use parking_lot::Mutex;
use serde::Serialize;

use super::CliError;
use crate::text;

/// The output so far, if `--json` was given.
static DOCUMENT: Mutex<Option<Document>> = Mutex::new(None);

/// Whether standard output carries a command's data, so that all other output goes to standard error.
static IS_DIVERTED: AtomicBool = AtomicBool::new(false);

/// The document of a command that has none of its own: its lines of text, and whether it succeeded.
#[derive(Default, Serialize)]
struct Document {
    done: bool,
    says: Vec<String>,
    /// The objects that the command has removed. They are added to the command's own document too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed: Vec<String>,
    /// Whether the command has written its own document.
    #[serde(skip)]
    written: bool,
}

/// Collects output for a program from here on.
pub(super) fn for_programs() {
    *DOCUMENT.lock() = Some(Document::default());
}

/// Leaves standard output to the command's data from here on.
pub(super) fn divert_to_standard_error() {
    IS_DIVERTED.store(true, Ordering::Relaxed);
}

/// Whether output is for a program.
pub(super) fn is_for_programs() -> bool {
    DOCUMENT.lock().is_some()
}

/// Ends a command's output: a program gets the collected document.
pub(super) fn finish(ended: ExitCode) -> Result<(), CliError> {
    // The lock must be free here, since writing takes it, too.
    let document = DOCUMENT.lock().take();
    match document {
        Some(mut document) if !document.written => {
            document.done = ended == ExitCode::SUCCESS;
            json(&document)
        }
        _ => Ok(()),
    }
}

/// Writes a line for people; for programs, adds it to the document.
pub(crate) fn say(text: &str) -> Result<(), CliError> {
    if let Some(document) = &mut *DOCUMENT.lock() {
        document.says.push(text.to_owned());
        return Ok(());
    }
    write(&text::lines(text))
}

/// Names removed objects: for programs in the field `removed`, and for people if `is_shown`.
pub(super) fn removed(names: Vec<String>, is_shown: bool) -> Result<(), CliError> {
    name_lost(names, Some("removed").filter(|_| is_shown))
}

/// Like [`removed`], for objects that the command has replaced.
pub(super) fn overwrote(names: Vec<String>) -> Result<(), CliError> {
    name_lost(names, Some("overwrote"))
}

fn name_lost(names: Vec<String>, verb: Option<&str>) -> Result<(), CliError> {
    if let Some(document) = &mut *DOCUMENT.lock() {
        document.removed.extend(names);
        return Ok(());
    }
    verb.map_or(Ok(()), |verb| names.iter().try_for_each(|name| write(&format!("{verb} {}", text::line(name)))))
}

/// Shows a value: as JSON to programs, and by `people` to people.
pub(crate) fn show<T: Serialize>(value: T, people: impl FnOnce(T) -> Result<(), CliError>) -> Result<(), CliError> {
    if is_for_programs() { json(&value) } else { people(value) }
}

/// Writes a value as indented JSON, also if `--json` was not given.
pub(crate) fn json(value: &impl Serialize) -> Result<(), CliError> {
    #[derive(Serialize)]
    struct WithRemoved<T> {
        #[serde(flatten)]
        value: T,
        removed: Vec<String>,
    }
    let removed = DOCUMENT.lock().as_mut().map(|document| std::mem::take(&mut document.removed)).unwrap_or_default();
    let text = match removed.is_empty() {
        true => serde_json::to_string_pretty(value),
        false => serde_json::to_string_pretty(&WithRemoved { value, removed }),
    };
    write(&text.map_err(|error| CliError::Output(error.into()))?)
}

/// Writes text and a newline to standard output, also if `--json` was given.
pub(crate) fn write(text: &str) -> Result<(), CliError> {
    if let Some(document) = &mut *DOCUMENT.lock() {
        document.written = true;
    }
    let mut out: Box<dyn Write> = match IS_DIVERTED.load(Ordering::Relaxed) {
        true => Box::new(io::stderr().lock()),
        false => Box::new(io::stdout().lock()),
    };
    let written = out.write_all(text.as_bytes()).and_then(|()| out.write_all(b"\n")).and_then(|()| out.flush());
    match written {
        // The reader has seen enough, as `head` does. The command still completes, so that its exit status is true.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(CliError::Output),
    }
}

/// Writes a line to standard error. If that fails, there is nowhere to report it.
pub(crate) fn complain(text: &str) {
    let line = format!("{}\n", text::lines(text));
    match crate::log_queue::stderr() {
        Some(queue) => queue.push(line.as_bytes()),
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Writes rows under a header.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    lines: impl IntoIterator<Item = [String; N]>,
) -> Result<(), CliError> {
    rows(&header, lines)
}

/// Like [`table`], for columns that are only known at run time.
pub(crate) fn rows<R: IntoIterator<Item = String>>(
    header: &[&str],
    rows: impl IntoIterator<Item = R>,
) -> Result<(), CliError> {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(header.iter().copied());
    for row in rows {
        // A line feed stays within its cell.
        table.add_row(row.into_iter().map(|cell| text::lines(&cell).replace('\t', r"\t")));
    }
    say(&table.to_string())
}

/// Formats a number of bytes for people.
pub(crate) fn bytes(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", units[unit]) }
}

/// Joins names with commas; a dash if there are none.
pub(crate) fn names(names: &[String]) -> String {
    if names.is_empty() { "-".to_owned() } else { names.join(", ") }
}

#[cfg(test)]
mod tests {
    #[test]
    fn bytes_are_rounded_for_people() {
        assert_eq!(super::bytes(12), "12 B");
        assert_eq!(super::bytes(1536), "1.5 KiB");
        assert_eq!(super::bytes(3 << 30), "3.0 GiB");
    }
}
