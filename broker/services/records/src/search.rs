//! Searches the partitions of a topic, one after the other.

use std::fmt;
use std::ops::ControlFlow;
use std::str::FromStr;
use std::time::Duration;

use serde::{Serialize, Serializer};
use tokio::time::{Instant, timeout};
use warren_broker::process::heavy;
use warren_client_layer::streams::{Fetch, Fetched, Offset, Start, Stored, Stream, StreamError, Streams, Verb};

use crate::record::{Decoded, Record, decode};

/// The limits on the work of one request. They are checked between batches, so every request makes progress.
const MAX_SCANNED_RECORDS: u64 = 100_000;
const MAX_SCANNED_BYTES: usize = 64 << 20;
const MAX_DURATION: Duration = Duration::from_secs(5);
/// The size in bytes at which a result takes no more records.
const MAX_RESULT_BYTES: usize = 4 << 20;
/// The maximum number of unreadable batches in a result.
const MAX_UNREADABLE: usize = 100;
/// How long a partition may take to answer before the search continues without it.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(3);
/// The size of a fetch in bytes, unless a key is searched. A few records then usually complete the result.
const SMALL_FETCH: u32 = 64 << 10;

/// Which records are wanted.
#[derive(Clone, Debug)]
pub struct Search {
    /// Where to begin in each partition.
    pub begin: Begin,
    /// Only records with exactly this key.
    pub key: Option<Vec<u8>>,
    /// Continues an earlier search with the same conditions, at its [`Found::next`].
    pub cursor: Option<Cursor>,
    /// The maximum number of records, at least 1.
    pub count: usize,
    /// The maximum number of bytes that are returned of each key and value.
    pub truncate: usize,
}

/// The start of a search in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// This offset, or the oldest record if that is later.
    Offset(u64),
    /// This many offsets before the end of the visible records.
    BeforeEnd(u64),
    /// Only records with at least this timestamp, in milliseconds since 1970.
    Time(u64),
}

/// A partition to search.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its number in the topic.
    pub number: usize,
    /// The name of its stream.
    pub stream: String,
    /// Whether it has a running leader. The search does not wait for other partitions.
    pub is_led: bool,
}

/// A position in a topic, written as `PARTITION:OFFSET`. Without an offset, it is the [`Begin`] of that partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    partition: usize,
    offset: Option<u64>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.partition)?;
        self.offset.map_or(Ok(()), |offset| write!(formatter, ":{offset}"))
    }
}

impl FromStr for Cursor {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (partition, offset) = text.split_once(':').map_or((text, None), |(it, offset)| (it, Some(offset)));
        Ok(Self { partition: partition.parse()?, offset: offset.map(str::parse).transpose()? })
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Why a search has stopped before the end of its last partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// It has found [`Search::count`] records.
    Count,
    /// The result has reached its maximum size.
    SizeLimit,
    /// It has examined as many records or bytes as one request may.
    ScanLimit,
    /// It has taken as long as one request may.
    TimeLimit,
}

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Found {
    /// The matching records, by partition and offset.
    pub records: Vec<Record>,
    /// The number of records that were examined.
    pub scanned: u64,
    /// `None` if the search has reached the end.
    pub stopped: Option<Stop>,
    /// Where a search that has stopped continues.
    pub next: Option<Cursor>,
    /// The partitions that were skipped in whole or in part, because they did not answer.
    pub unavailable: Vec<usize>,
    /// The partitions whose newest records are hidden by an open transaction.
    pub open_transactions: Vec<usize>,
    /// The first 100 batches that were skipped because they cannot be decoded.
    pub unreadable: Vec<Cursor>,
}

/// A partition has refused the search.
#[derive(Debug, thiserror::Error)]
#[error("stream '{stream}': {cause}")]
pub struct SearchError {
    /// The name of the partition's stream.
    pub stream: String,
    /// The reason.
    pub cause: StreamError,
}

/// Searches these partitions, which are in ascending order. Aborted and deleted records are never returned.
///
/// # Errors
/// The user may not read one of the partitions, or it has been deleted.
pub async fn search(access: &Streams, partitions: &[Partition], search: &Search) -> Result<Found, SearchError> {
    let failed = |partition: &Partition, cause| SearchError { stream: partition.stream.clone(), cause };
    // All permissions are checked first, so that a refusal does not depend on how far the search gets.
    let mut streams = Vec::with_capacity(partitions.len());
    for partition in partitions {
        streams.push(access.open(&partition.stream, Verb::Read).await.map_err(|cause| failed(partition, cause))?);
    }
    let mut scan = Scan::new(search);
    let first = search.cursor.map_or(0, |cursor| cursor.partition);
    for (partition, stream) in partitions.iter().zip(&streams).filter(|(partition, _)| partition.number >= first) {
        let number = partition.number;
        let result = match scan.limit() {
            Some(stop) => Ok(ControlFlow::Break((stop, None))),
            None if partition.is_led => scan.read(number, stream).await,
            None => Err(StreamError::Unavailable),
        };
        match result {
            Ok(ControlFlow::Continue(())) => {}
            Ok(ControlFlow::Break((stop, offset))) => {
                return Ok(Found {
                    stopped: Some(stop),
                    next: Some(Cursor { partition: number, offset }),
                    ..scan.found
                });
            }
            Err(StreamError::Unavailable) => scan.found.unavailable.push(number),
            Err(cause) => return Err(failed(partition, cause)),
        }
    }
    Ok(scan.found)
}

/// Whether a search continues. If not, the reason and the offset of the next record to examine.
type Flow = ControlFlow<(Stop, Option<u64>)>;

/// A search in progress.
struct Scan<'a> {
    search: &'a Search,
    found: Found,
    scanned_bytes: usize,
    result_bytes: usize,
    deadline: Instant,
}

async fn fetch(stream: &Stream, from: Start, max_bytes: u32) -> Result<Fetched, StreamError> {
    let fetched = timeout(PARTITION_TIMEOUT, stream.fetch(Fetch { max_bytes, ..Fetch::new(from) })).await;
    fetched.unwrap_or(Err(StreamError::Unavailable))
}

impl<'a> Scan<'a> {
    fn new(search: &'a Search) -> Self {
        let deadline = Instant::now() + MAX_DURATION;
        Self { search, found: Found::default(), scanned_bytes: 0, result_bytes: 0, deadline }
    }

    /// The reason why the result takes no more records.
    fn full(&self) -> Option<Stop> {
        let is_large = self.result_bytes >= MAX_RESULT_BYTES;
        (self.found.records.len() >= self.search.count).then_some(Stop::Count).or(is_large.then_some(Stop::SizeLimit))
    }

    /// The reason why no further batch is examined.
    fn limit(&self) -> Option<Stop> {
        let is_spent = self.found.scanned >= MAX_SCANNED_RECORDS || self.scanned_bytes >= MAX_SCANNED_BYTES;
        let is_late = Instant::now() >= self.deadline;
        self.full().or(is_spent.then_some(Stop::ScanLimit)).or(is_late.then_some(Stop::TimeLimit))
    }

    /// Reads one partition up to its last visible record.
    async fn read(&mut self, partition: usize, stream: &Stream) -> Result<Flow, StreamError> {
        let resumed =
            self.search.cursor.filter(|cursor| cursor.partition == partition).and_then(|cursor| cursor.offset);
        let begin = resumed.map_or(self.search.begin, Begin::Offset);
        let probe = if let Begin::Time(time) = begin { Start::Timestamp(time) } else { Start::First };
        let Fetched { next, bounds, .. } = fetch(stream, probe, 0).await?;
        let mut next = match begin {
            Begin::Offset(offset) => offset.max(next.0),
            Begin::BeforeEnd(count) => bounds.stable.0.saturating_sub(count).max(next.0),
            Begin::Time(_) => next.0,
        };
        let max_bytes = if self.search.key.is_some() { Fetch::new(probe).max_bytes } else { SMALL_FETCH };
        // The end is fixed, so that a busy partition does not keep the search from the following ones.
        let end = bounds.stable.0;
        while next < end {
            let mut fetched = match fetch(stream, Start::Offset(Offset(next)), max_bytes).await {
                // Retention has overtaken the search.
                Err(StreamError::OutOfRange(bounds)) if bounds.first.0 > next => {
                    Fetched { next: bounds.first, bounds, ..Fetched::default() }
                }
                Err(StreamError::OutOfRange(_)) => return Err(StreamError::Unavailable),
                result => result?,
            };
            for stored in fetched.messages.iter_mut().take_while(|stored| stored.offset.0 < end) {
                stored.message.skip_to(stored.offset.0, next);
                let flow = heavy::unpack(&stored.message, || self.examine(partition, stored));
                let flow = if flow.is_break() { flow } else { self.proceed(stored.end().0, end) };
                if flow.is_break() {
                    return Ok(flow);
                }
            }
            if fetched.next.0 <= next {
                // Only a leader that has been replaced knows less than the first answer did.
                return Err(StreamError::Unavailable);
            }
            next = fetched.next.0;
            if let flow @ ControlFlow::Break(_) = self.proceed(next, end) {
                return Ok(flow);
            }
        }
        if bounds.stable < bounds.end {
            self.found.open_transactions.push(partition);
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Stops at `next` if a limit is reached before the partition's end.
    fn proceed(&self, next: u64, end: u64) -> Flow {
        self.limit().filter(|_| next < end).map_or(ControlFlow::Continue(()), |it| ControlFlow::Break((it, Some(next))))
    }

    /// Collects the matching records of a message or batch.
    fn examine(&mut self, partition: usize, stored: &Stored) -> Flow {
        let from = stored.offset.0 + u64::from(stored.message.envelope.skipped());
        self.scanned_bytes += stored.message.weight();
        let Some(Decoded { sets, rest }) = decode(stored) else { return self.skip(partition, stored) };
        let time = if let Begin::Time(time) = self.search.begin { Some(time) } else { None };
        let mut decoded_bytes = 0;
        for (base, set) in &sets {
            for record in set.iter() {
                let Ok(record) = record else { return self.skip(partition, stored) };
                let headers = record.headers.clone().flat_map(|(name, value)| [Some(name), value]);
                decoded_bytes += headers.chain([record.key, record.value]).flatten().map(<[u8]>::len).sum::<usize>();
                let offset = base + u64::from(record.offset_delta);
                if offset < from {
                    continue;
                }
                if let Some(stop) = self.full() {
                    return ControlFlow::Break((stop, Some(offset)));
                }
                self.found.scanned += 1;
                let is_recent = time.is_none_or(|time| u64::try_from(record.timestamp).is_ok_and(|it| it >= time));
                if is_recent && self.search.key.as_deref().is_none_or(|key| record.key == Some(key)) {
                    let record = Record::of(partition, offset, &record, self.search.truncate);
                    self.result_bytes += record.size();
                    self.found.records.push(record);
                }
            }
        }
        // A compressed batch costs its decompressed size.
        self.scanned_bytes += decoded_bytes.saturating_sub(stored.message.weight());
        rest.map_or(ControlFlow::Continue(()), |rest| {
            ControlFlow::Break((self.full().unwrap_or(Stop::ScanLimit), Some(rest)))
        })
    }

    fn skip(&mut self, partition: usize, stored: &Stored) -> Flow {
        if self.found.unreadable.len() < MAX_UNREADABLE {
            self.found.unreadable.push(Cursor { partition, offset: Some(stored.offset.0) });
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use warren_message::{Envelope, Format, Message};

    use super::*;

    #[test]
    fn unreadable_batches_are_skipped_and_the_first_ones_are_reported() {
        let search = Search { begin: Begin::Offset(0), key: None, cursor: None, count: 1, truncate: 0 };
        let mut scan = Scan::new(&search);
        let envelope = Envelope { format: Format::KAFKA_BATCH, ..Envelope::default() }.encode();
        let message = Message { envelope, body: "not a batch".into(), ..Message::default() };
        for offset in 0..150 {
            let stored = Stored { offset: Offset(offset), time: 0, message: message.clone() };
            assert!(scan.examine(3, &stored).is_continue());
        }
        let reported: Vec<_> = scan.found.unreadable.iter().map(ToString::to_string).collect();
        assert_eq!(reported, Vec::from_iter((0..100).map(|offset| format!("3:{offset}"))));
        assert!(scan.found.records.is_empty());
    }

    #[test]
    fn a_cursor_is_read_as_it_was_written() {
        for text in ["0", "7:18446744073709551615"] {
            assert_eq!(text.parse::<Cursor>().map(|cursor| cursor.to_string()).as_deref(), Ok(text));
        }
        for text in ["", ":", "1:", "-1", "1:2:3", "1:x"] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
