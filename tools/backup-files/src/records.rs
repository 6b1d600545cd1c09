//! Reads backup records: those that a cluster streams, and those in a file.

use std::io::Read;

use bytes::{Bytes, BytesMut};
use warren_broker::storage::backup::{Note, Record, Saved, decode, take};
use warren_http_client::Client;
use warren_http_client::model::BackupPlan;

use super::BackupError;
use super::manifest::{SavedFile, Scope};
use super::restore::Files;

/// How many bytes are read at a time.
const READ_SIZE: usize = 256 << 10;

pub(super) fn broken(why: &str) -> BackupError {
    BackupError::Broken(why.to_owned())
}

/// The records of the cluster's response.
pub(super) struct Records<R> {
    bytes: R,
    chunk: Vec<u8>,
    buffer: BytesMut,
}

/// Has the cluster take a snapshot of this scope. Returns its plan, and the records that follow.
pub(super) fn request(client: &Client, scope: &Scope) -> Result<(BackupPlan, Records<impl Read + use<>>), BackupError> {
    let vhost = scope.vhost.iter().map(|vhost| ("vhost", vhost.as_str()));
    let query: Vec<_> = vhost.chain(scope.queue.iter().map(|queue| ("queue", queue.as_str()))).collect();
    let bytes = client.stream("/api/backup", &query)?;
    let mut records = Records { bytes, chunk: vec![0; READ_SIZE], buffer: BytesMut::new() };
    let plan = match decode(records.next()?) {
        Ok(Record::Note(Note::Plan(plan))) => serde_json::from_value::<BackupPlan>(plan).ok(),
        _ => None,
    };
    Ok((plan.ok_or_else(|| broken("unexpected response; the node may run another version"))?, records))
}

impl<R: Read> Records<R> {
    pub(super) fn next(&mut self) -> Result<Bytes, BackupError> {
        loop {
            if let Some(record) = take(&mut self.buffer).map_err(|error| broken(&error.to_string()))? {
                return Ok(record);
            }
            match self.bytes.read(&mut self.chunk) {
                Ok(0) => return Err(broken("the node stopped responding")),
                Ok(length) => self.buffer.extend_from_slice(&self.chunk[..length]),
                Err(error) => return Err(broken(&error.to_string())),
            }
        }
    }
}

/// The intact messages among the bytes of a file, each with its encoded record.
pub(super) fn messages(bytes: &[u8]) -> Vec<(Saved, Bytes)> {
    let mut buffer = BytesMut::from(bytes);
    let mut found = Vec::new();
    loop {
        match take(&mut buffer) {
            Ok(Some(record)) => {
                if let Ok(Record::Message(saved)) = decode(record.clone()) {
                    found.push((saved, record));
                }
            }
            Ok(None) => return found,
            // The next one may be intact.
            Err(_) => {}
        }
    }
}

/// The intact messages of a file. A missing file has none.
pub(super) fn messages_of(source: &dyn Files, file: &SavedFile) -> Vec<(Saved, Bytes)> {
    messages(&source.read(&file.name).unwrap_or_default())
}
