//! ImportRecords, by which `warren migrate` appends another cluster's records at their original offsets. The original
//! broker has accepted them, so the topic's configuration neither changes nor refuses them.

use bytes::Bytes;
use warren_broker::process::heavy;
use warren_catalog::Verb;
use warren_client_layer::streams::{Bounds, Import, Offset, StreamError};
use warren_kafka::ErrorCode;
use warren_kafka::batch::Batch;
use warren_kafka::frame::Header;
use warren_kafka::messages::import_records::{MAX_OFFSETS, Request, Response};
use warren_message::{Envelope, Message};

use crate::dispatch::Reply;
use crate::error::Failure;
use crate::produce::MAX_RECORDS;
use crate::session::{Call, Session};

const _: () = assert!(MAX_OFFSETS as u64 == Import::MAX_OFFSETS);

/// Completes before the connection's next request starts, which bounds the memory for imports.
pub(crate) async fn import_records(Call { session, .. }: Call, header: Header, request: Request) -> Reply {
    let result = import(&session, request).await;
    let (error_code, error_message) = Failure::fields(&result);
    let (log_start_offset, end_offset) =
        result.map_or((-1, -1), |bounds| (bounds.first.0.cast_signed(), bounds.end.0.cast_signed()));
    let response = Response { error_code, error_message, log_start_offset, end_offset };
    Box::pin(std::future::ready(Ok(header.response::<Request>(&response))))
}

async fn import(session: &Session, request: Request) -> Result<Bounds, Failure> {
    let topic = session.topic(&request.topic).await;
    // Opening waits for an authorization backend, whereas the stream's own checks do not.
    session.open(&topic, request.partition_index, Verb::Configure).await?;
    let stream = session.open(&topic, request.partition_index, Verb::Write).await?;
    session.streams.ready().await;
    let import = Import {
        source: format!("import:{}", request.source).into(),
        expected: offset(request.expected_offset)?,
        first: offset(request.log_start_offset)?,
        end: offset(request.end_offset)?,
        messages: match request.records.is_empty() {
            true => Vec::new(),
            false => heavy::run(|| messages(request.records.clone(), stream.name())).await?,
        },
    };
    import.validate().map_err(|problem| Failure::new(ErrorCode::INVALID_REQUEST, problem))?;
    stream.import(import).await.map_err(|error| match error {
        StreamError::Conflict => {
            Failure::new(ErrorCode::PRODUCER_FENCED, "the partition has records that were not copied from this source")
        }
        other => other.into(),
    })
}

fn offset(value: i64) -> Result<Offset, Failure> {
    u64::try_from(value).map(Offset).map_err(|_| Failure::new(ErrorCode::INVALID_REQUEST, "an offset is negative"))
}

fn messages(mut records: Bytes, stream: &str) -> Result<Vec<(Offset, Message)>, Failure> {
    let mut messages = Vec::new();
    while !records.is_empty() {
        let batch = Batch::split(&mut records)?;
        if batch.count() > MAX_RECORDS || i64::from(batch.last_offset_delta()) >= Envelope::MAX_BATCH.into() {
            let message = format_args!("the batch at offset {} has too many records", batch.base_offset());
            return Err(Failure::new(ErrorCode::MESSAGE_TOO_LARGE, message));
        }
        let max_timestamp = batch.validate_copy()?;
        messages.push((offset(batch.base_offset())?, warren_convert::kafka::message(&batch, max_timestamp, stream)));
    }
    Ok(messages)
}
