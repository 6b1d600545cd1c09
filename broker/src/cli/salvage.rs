//! `warren salvage`: lists the messages of a log that was put aside because another node took over
//! the queue without having everything (docs/internals/REPLICATION.md, §5.2).

use std::path::PathBuf;
use std::process::ExitCode;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use warren_replication::record;

use super::{CliError, output};

/// Which file.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// A file in the `aside` subdirectory of a node's data directory.
    file: PathBuf,
}

/// A message; each is written on its own line.
#[derive(Serialize)]
struct Salvaged {
    offset: u64,
    /// When the queue accepted it, in milliseconds since 1970.
    time: u64,
    exchange: String,
    routing_key: String,
    /// The body, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let failed = |error: String| CliError::Failed(format!("{}: {error}", args.file.display()));
    let entries = warren_store::read_aside(&args.file).map_err(|error| failed(error.to_string()))?;
    for entry in entries {
        record::check(&entry).map_err(|error| failed(error.to_string()))?;
        let time = record::time(&entry).map_err(|error| failed(error.to_string()))?;
        for (offset, message) in record::messages(&entry).map_err(|error| failed(error.to_string()))? {
            let text = String::from_utf8(message.body.to_vec()).ok();
            let line = Salvaged {
                offset: offset.0,
                time,
                exchange: String::from_utf8_lossy(&message.exchange).into_owned(),
                routing_key: String::from_utf8_lossy(&message.routing_key).into_owned(),
                body_base64: text.is_none().then(|| STANDARD.encode(&message.body)),
                body: text,
            };
            output::write(&serde_json::to_string(&line).map_err(|error| CliError::Output(error.into()))?)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
