//! Export and import of definitions.

use std::path::Path;
use std::{fs, io};

use serde_json::Value;
use warren_http_client::model::{EXPORT_WARNINGS, ExportWarning, Imported};

use crate::command::{Command, command};
use crate::context::{Context, print, warn};
use crate::error::{Error, Result};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "export_definitions <file> [--format=<json>]",
        "Writes definitions to a file, or with `-` to standard output",
        export,
    ),
    command(
        "import_definitions [<file>] [--format=<json>]",
        "Imports definitions from a file or standard input",
        import,
    )
    .timeout(300),
];

fn require_json(context: &Context) -> Result {
    match context.arguments.option("format") {
        Some(format) if !format.eq_ignore_ascii_case("json") => {
            Err(Error::Usage(format!("Unsupported format {format}: Warren's definitions are JSON")))
        }
        _ => Ok(()),
    }
}

fn export(context: &Context) -> Result {
    require_json(context)?;
    let file = context.arguments.at(0);
    let definitions = context.node.get::<Value>("/api/definitions")?;
    let warnings: Vec<ExportWarning> = serde_json::from_value(definitions[EXPORT_WARNINGS].clone()).unwrap_or_default();
    warnings.iter().for_each(|warning| warn(&format!("Warning: {warning}")));
    if file == "-" {
        return print(&definitions.to_string());
    }
    if let Some(directory) = Path::new(file).parent().filter(|parent| *parent != Path::new("") && !parent.is_dir()) {
        return Err(Error::Data(format!("Directory {} does not exist", directory.display())));
    }
    context.inform("Exporting definitions in JSON to a file at \"{0}\" ...")?;
    fs::write(file, definitions.to_string()).map_err(|error| Error::Data(format!("Cannot write {file}: {error}")))
}

fn import(context: &Context) -> Result {
    require_json(context)?;
    let file = context.arguments.optional(0).filter(|file| *file != "-");
    let source = file.unwrap_or("standard input");
    let text = match file {
        Some(file) => warren_config::read_text(Path::new(file)).map_err(|error| error.to_string()),
        None => io::read_to_string(io::stdin()).map_err(|error| format!("Cannot read {source}: {error}")),
    };
    let text = text.map_err(Error::Data)?;
    context.inform(match file {
        Some(_) => "Importing definitions in JSON from a file at \"{0}\" ...",
        None => "Importing definitions in JSON from standard input ...",
    })?;
    let imported: Imported = context.node.post("/api/definitions", text).map_err(|error| match error {
        Error::Rejected { status: 400, reason } => Error::Failed(format!("Cannot import {source}:\n{reason}")),
        other => other,
    })?;
    imported.warnings.iter().for_each(|warning| warn(&format!("Warning: {source}:{warning}")));
    imported.notes.iter().for_each(|note| warn(&format!("Note: {}: {}", note.path, note.says)));
    context.progress("Successfully imported the definitions.")
}
