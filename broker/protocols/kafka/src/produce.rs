//! Produce. A batch is validated, and then stored as it was received, unless its topic's configuration changes it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use warren_broker::operations::Topic;
use warren_broker::process::heavy;
use warren_catalog::Verb;
use warren_client_layer::intake::ALLOWANCE;
use warren_client_layer::streams::StreamError;
use warren_kafka::ErrorCode;
use warren_kafka::batch::{Batch, MAX_DECOMPRESSED, Summary};
use warren_kafka::compression::Compression;
use warren_kafka::frame::Header;
use warren_kafka::messages::produce::{
    PartitionData, PartitionResponse, RecordError, Request, Response, TopicResponse,
};
use warren_memory::Reservation;

use crate::admission::{Admitted, MAX_REJECTED_RECORDS, admit, is_recompressed};
use crate::coordinator::transactions::Producing;
use crate::dispatch::{Boxed, Reply};
use crate::error::{Failure, Fault};
use crate::exchange;
use crate::session::{Call, partition_of};

/// The maximum number of records in a batch. It bounds the memory for converting a batch to other protocols.
pub(crate) const MAX_RECORDS: i32 = 1 << 18;
/// The first version whose clients may use zstd.
const ZSTD_VERSION: i16 = 7;
/// Clients pause for the throttle time of a response, even if the quota is raised meanwhile.
const MAX_THROTTLE_TIME: Duration = Duration::from_secs(10);
/// The approximate memory that a record takes in addition to its size when it is published to an exchange, in bytes.
const PUBLISH_OVERHEAD: usize = 512;
/// The offset in a response if it is not known.
const NO_OFFSET: i64 = -1;

/// A batch on its way, which resolves to its base offset and its log append time.
type Appending = Boxed<Result<(i64, Option<i64>), Failure>>;

/// Sends the request's batches to their streams, and returns the future of the response. Every setting of `acks` waits
/// for the commit.
pub(crate) async fn produce(call: Call, header: Header, request: Request) -> Reply {
    let session = &call.session;
    let acks = request.acks;
    let mut transaction = Producing::of(&call, &request).await;
    let mut topics = Vec::with_capacity(request.topic_data.len());
    let mut reportable = MAX_REJECTED_RECORDS;
    for data in request.topic_data {
        let exchange = exchange::find(session, &data.name, data.topic_id);
        let topic = session.cached_topic(&data.name, data.topic_id).await;
        let mut partitions = Vec::with_capacity(data.partition_data.len());
        for PartitionData { index, records } in data.partition_data {
            session.streams.ready().await;
            let records = records.unwrap_or_default();
            let mut started = match &exchange {
                _ if !(-1..=1).contains(&acks) => {
                    Err(Failure::new(ErrorCode::INVALID_REQUIRED_ACKS, "expected acks 0, 1 or -1"))
                }
                Some(exchange) if index == 0 => route(&call, exchange, records).await,
                _ => append(&call, &topic, index, records, acks, &mut transaction).await,
            };
            if let Err(Failure { records, .. }) = &mut started {
                records.truncate(reportable);
                records.shrink_to_fit();
                reportable -= records.len();
            }
            partitions.push((index, started));
        }
        topics.push((TopicResponse { name: data.name, topic_id: data.topic_id, ..Default::default() }, partitions));
    }
    // As in Kafka, the timeout concerns only `acks=all`. The client layer limits the other waits.
    let millis = if acks == -1 { request.timeout_ms.max(0) } else { i32::MAX };
    let deadline = Instant::now() + Duration::from_millis(millis as u64);
    let throttle_time_ms = session.streams.throttle_time().min(MAX_THROTTLE_TIME).as_millis() as i32;
    Box::pin(async move {
        let mut response = Response { throttle_time_ms, ..Response::default() };
        for (mut topic, partitions) in topics {
            for (index, started) in partitions {
                let result = match started {
                    Ok(appending) => {
                        timeout_at(deadline, appending).await.unwrap_or_else(|_| Err(StreamError::Unavailable.into()))
                    }
                    Err(failure) => Err(failure),
                };
                let (error_code, error_message) = Failure::fields(&result);
                let ((base_offset, log_append_time), rejected) = match result {
                    // Closing the connection is the only way to make such a client refresh its metadata.
                    Err(failure) if acks == 0 => return Err(Fault::Unacknowledged(failure)),
                    Err(failure) => ((NO_OFFSET, None), failure.records),
                    Ok(appended) => (appended, Vec::new()),
                };
                let record_error =
                    |(batch_index, reason)| RecordError { batch_index, batch_index_error_message: Some(reason) };
                let log_append_time_ms = log_append_time.unwrap_or(-1);
                let answer = PartitionResponse {
                    index,
                    error_code,
                    base_offset,
                    log_append_time_ms,
                    record_errors: rejected.into_iter().map(record_error).collect(),
                    error_message,
                    ..Default::default()
                };
                topic.partition_responses.push(answer);
            }
            response.responses.push(topic);
        }
        Ok(if acks == 0 { Vec::new() } else { header.response::<Request>(&response) })
    })
}

/// Waits for the memory to unpack a batch. The reservation must end without the help of the request's later batches.
async fn reserve_unpacked(call: &Call, bytes: usize) -> Reservation {
    call.session.server.clients.input().unpacked.reserve(bytes).await
}

async fn validate(call: &Call, records: Bytes) -> Result<(Batch, Summary), Failure> {
    if records.is_empty() {
        return Err(Failure::new(ErrorCode::INVALID_RECORD, "expected one batch per partition"));
    }
    let batch = Batch::parse(records)?;
    if batch.count() > MAX_RECORDS {
        return Err(Failure::new(
            ErrorCode::MESSAGE_TOO_LARGE,
            format_args!("a batch has at most {MAX_RECORDS} records"),
        ));
    }
    if batch.compression() == Some(Compression::Zstd) && call.version < ZSTD_VERSION {
        return Err(Failure::new(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, "zstd needs version 7 of Produce"));
    }
    if batch.compression() != Some(Compression::None) {
        // A request can hold many batches that are slow to decompress, and shards share this thread.
        tokio::task::yield_now().await;
    }
    let summary = match batch.validate_if_small() {
        Some(summary) => summary?,
        None => {
            let is_compressed = batch.compression() != Some(Compression::None);
            let _memory = if is_compressed { Some(reserve_unpacked(call, MAX_DECOMPRESSED).await) } else { None };
            heavy::run(|| batch.validate()).await?
        }
    };
    Ok((batch, summary))
}

async fn append(
    call: &Call,
    topic: &Result<Topic, Failure>,
    index: i32,
    records: Bytes,
    acks: i16,
    transaction: &mut Producing,
) -> Result<Appending, Failure> {
    let stream = call.session.open(topic, index, Verb::Write).await?;
    let (batch, summary) = validate(call, records).await?;
    let partition = partition_of(topic, index)?;
    let may_grow = summary.size > ALLOWANCE && is_recompressed(partition, &batch);
    let memory = if may_grow { Some(reserve_unpacked(call, summary.size).await) } else { None };
    let Admitted { batch, max_timestamp, log_append_time } = admit(partition, batch, summary, acks).await?;
    transaction.admit(&call.session, &batch).await?;
    let appended = stream.append(vec![warren_convert::kafka::message(&batch, max_timestamp, stream.name())]);
    let appending =
        async move { Ok((appended.await?.map_or(NO_OFFSET, |offset| offset.0.cast_signed()), log_append_time)) };
    let Some(mut memory) = memory else { return Ok(Box::pin(appending)) };
    memory.resize(batch.as_bytes().len());
    // The result is polled only after all batches of the request have started, and they may need this memory.
    let task = tokio::spawn(warren_tasks::inherited(async move {
        let _memory = memory;
        appending.await
    }));
    Ok(Box::pin(async move { task.await.unwrap_or_else(|_| Err(StreamError::Unavailable.into())) }))
}

/// Completes before the next request starts, which keeps the records in order.
async fn route(call: &Call, exchange: &str, records: Bytes) -> Result<Appending, Failure> {
    let (batch, summary) = validate(call, records).await?;
    let size = summary.size + batch.count().unsigned_abs() as usize * PUBLISH_OVERHEAD;
    let _memory = if size > ALLOWANCE { Some(reserve_unpacked(call, size).await) } else { None };
    Box::pin(exchange::publish(&call.session, exchange, &batch)).await?;
    Ok(Box::pin(std::future::ready(Ok((NO_OFFSET, None)))))
}
