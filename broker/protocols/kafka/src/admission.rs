//! Applies a topic's configuration to a batch from a producer: its limits, its codec and its type of timestamps.

use std::str::FromStr;

use warren_broker::operations::Partition;
use warren_broker::process::heavy;
use warren_catalog::{Arguments, streams};
use warren_kafka::ErrorCode;
use warren_kafka::batch::{Batch, Summary};
use warren_kafka::compression::Compression;

use crate::error::Failure;

/// Records of up to this many bytes are compressed on the connection's thread.
const MAX_INLINE_BYTES: usize = 64 << 10;
/// Higher levels of zstd take seconds and hundreds of megabytes for a large batch.
const MAX_FAST_LEVEL: i32 = 9;
/// The largest size of records for which a higher level is used, in bytes.
const MAX_SLOW_BYTES: usize = 2 << 20;
/// A response names at most this many rejected records, because a compressed request can hold millions.
pub(crate) const MAX_REJECTED_RECORDS: usize = 10_000;

/// A batch as it is stored.
pub(crate) struct Admitted {
    pub(crate) batch: Batch,
    /// In milliseconds since 1970, or negative if no record has a timestamp.
    pub(crate) max_timestamp: i64,
    /// The time that has replaced the producer's timestamps.
    pub(crate) log_append_time: Option<i64>,
}

fn text<'a>(arguments: &'a Arguments, name: &str) -> Option<&'a str> {
    arguments.get(name)?.as_str()
}

fn number<T: FromStr>(arguments: &Arguments, name: &str) -> Option<T> {
    text(arguments, name)?.parse().ok()
}

/// Checks a valid batch, and converts it if the topic asks for that.
pub(crate) async fn admit(
    partition: &Partition,
    mut batch: Batch,
    summary: Summary,
    acks: i16,
) -> Result<Admitted, Failure> {
    let arguments = &*partition.arguments;
    check_size(arguments, &batch)?;
    let now = warren_broker::clock::wall().cast_signed();
    let log_append_time = (text(arguments, "x-kafka-message.timestamp.type") == Some("LogAppendTime")).then_some(now);
    let check = |summary: Summary| match log_append_time {
        _ if summary.lacks_key && streams::is_compacted(arguments) => {
            Err(Failure::new(ErrorCode::INVALID_RECORD, "a compacted topic does not accept records without a key"))
        }
        Some(_) => Ok(()),
        None => check_timestamps(arguments, summary, now),
    };
    if let Err(failure) = check(summary) {
        return Err(Failure { records: heavy::run(|| rejected_records(&batch, check)).await?, ..failure });
    }
    // As in Kafka, the setting asks for no more replicas than the partition has, including those that are down.
    let min_in_sync = number::<usize>(arguments, streams::MIN_IN_SYNC).map(|min| min.min(partition.replicas().len()));
    if acks == -1 && min_in_sync.is_some_and(|min| partition.in_sync().count() < min) {
        return Err(Failure::new(
            ErrorCode::NOT_ENOUGH_REPLICAS,
            "fewer replicas are in sync than min.insync.replicas",
        ));
    }
    if let Some((codec, level)) = codec(arguments, summary.size).filter(|(it, _)| batch.compression() != Some(*it)) {
        batch = if summary.size <= MAX_INLINE_BYTES && level <= MAX_FAST_LEVEL {
            // A request can hold many batches, and shards share this thread.
            tokio::task::yield_now().await;
            batch.recompress(codec, level)?
        } else {
            heavy::run(|| batch.recompress(codec, level)).await?
        };
        check_size(arguments, &batch)?;
    }
    if let Some(time) = log_append_time {
        batch = batch.with_log_append_time(time);
    }
    Ok(Admitted { batch, max_timestamp: log_append_time.unwrap_or(summary.max_timestamp), log_append_time })
}

/// Whether [`admit`] converts the batch to another codec.
pub(crate) fn is_recompressed(partition: &Partition, batch: &Batch) -> bool {
    codec(&partition.arguments, 0).is_some_and(|(codec, _)| batch.compression() != Some(codec))
}

/// The first records that fail `check` on their own. Producers tell them from the valid records of the batch (KIP-467).
fn rejected_records(
    batch: &Batch,
    check: impl Fn(Summary) -> Result<(), Failure>,
) -> Result<Vec<(i32, String)>, Failure> {
    let records = batch.records()?;
    let rejected = records.iter().flatten().zip(0..).filter_map(|(record, index)| {
        let max_timestamp = record.timestamp;
        let lacks_key = record.key.is_none();
        let min_timestamp = Some(record.timestamp).filter(|timestamp| *timestamp != -1);
        let failure = check(Summary { max_timestamp, min_timestamp, lacks_key, size: 0 }).err()?;
        Some((index, failure.message))
    });
    Ok(rejected.take(MAX_REJECTED_RECORDS).collect())
}

fn check_size(arguments: &Arguments, batch: &Batch) -> Result<(), Failure> {
    let size = batch.as_bytes().len();
    match number::<usize>(arguments, "x-kafka-max.message.bytes") {
        Some(limit) if size > limit => {
            let message = format_args!("the batch has {size} bytes, but max.message.bytes is {limit}");
            Err(Failure::new(ErrorCode::MESSAGE_TOO_LARGE, message))
        }
        _ => Ok(()),
    }
}

/// `now` is in milliseconds since 1970.
fn check_timestamps(arguments: &Arguments, summary: Summary, now: i64) -> Result<(), Failure> {
    let Some(min_timestamp) = summary.min_timestamp else { return Ok(()) };
    let either = number::<i64>(arguments, "x-kafka-message.timestamp.difference.max.ms");
    let behind = number(arguments, "x-kafka-message.timestamp.before.max.ms").or(either);
    let ahead = number(arguments, "x-kafka-message.timestamp.after.max.ms").or(either);
    let (timestamp, side, key, limit) = match (behind, ahead) {
        (Some(limit), _) if now.saturating_sub(min_timestamp) > limit => (min_timestamp, "behind", "before", limit),
        (_, Some(limit)) if summary.max_timestamp.saturating_sub(now) > limit => {
            (summary.max_timestamp, "ahead of", "after", limit)
        }
        _ => return Ok(()),
    };
    let message = format_args!(
        "the timestamp {timestamp} is too far {side} the node's clock ({now}): message.timestamp.{key}.max.ms is {limit}"
    );
    Err(Failure::new(ErrorCode::INVALID_TIMESTAMP, message))
}

/// The topic's codec and its level for records of this many bytes, unless the producer decides.
fn codec(arguments: &Arguments, size: usize) -> Option<(Compression, i32)> {
    Some(match text(arguments, "x-kafka-compression.type")? {
        "uncompressed" => (Compression::None, 0),
        "snappy" => (Compression::Snappy, 0),
        "lz4" => (Compression::Lz4, 0),
        "gzip" => (Compression::Gzip, number(arguments, "x-kafka-compression.gzip.level").unwrap_or(-1)),
        "zstd" => {
            let level: i32 = number(arguments, "x-kafka-compression.zstd.level").unwrap_or(3);
            (Compression::Zstd, if size > MAX_SLOW_BYTES { level.min(MAX_FAST_LEVEL) } else { level })
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use warren_catalog::Value;

    use super::*;

    const NOW: i64 = 10_000_000;

    fn accepts(pairs: &[(&str, &str)], min_timestamp: Option<i64>, max_timestamp: i64) -> bool {
        let all = pairs.iter().chain(&[("x-queue-type", "stream")]);
        let arguments = all.map(|(name, value)| ((*name).to_owned(), Value::text(value))).collect();
        check_timestamps(&arguments, Summary { min_timestamp, max_timestamp, lacks_key: false, size: 0 }, NOW).is_ok()
    }

    #[test]
    fn the_limits_on_timestamps_are_inclusive_and_precede_the_older_key() {
        let limits =
            [("x-kafka-message.timestamp.difference.max.ms", "100"), ("x-kafka-message.timestamp.after.max.ms", "500")];
        assert!(accepts(&limits, Some(NOW - 100), NOW + 500));
        assert!(!accepts(&limits, Some(NOW - 101), NOW));
        assert!(!accepts(&limits, Some(NOW), NOW + 501));
        assert!(!accepts(&limits, Some(i64::MIN), -1));
        assert!(accepts(&limits, None, -1));
    }

    #[test]
    fn timestamps_are_not_limited_by_default() {
        assert!(accepts(&[("x-retention-rules", "kafka")], Some(0), i64::MAX));
    }
}
