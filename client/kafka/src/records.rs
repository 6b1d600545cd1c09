//! Selects the batches of a fetch response that a `read_committed` consumer sees.

use bytes::Bytes;
use warren_kafka::batch::{Batch, BatchError};
use warren_kafka::messages::fetch::{AbortedTransaction, PartitionData};

/// The key of an abort marker: its version and its type.
const ABORT: &[u8] = &[0; 4];
/// The position of the length in a batch. The length counts the bytes after it.
const LENGTH: usize = 8;

/// The committed data in one partition of a fetch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The batches that have records, without markers and aborted batches. The first may begin before the fetch offset.
    pub batches: Vec<Batch>,
    /// The offset for the next fetch.
    pub next: i64,
    /// Whether the response ended within a batch, as Kafka's do at their size limit.
    pub is_truncated: bool,
}

/// Reads the response to a fetch from the offset `from` with the isolation level `read_committed`.
///
/// # Errors
/// A batch is damaged, or has a message format before 2.
pub fn committed(data: PartitionData, from: i64) -> Result<Committed, BatchError> {
    let mut aborted = data.aborted_transactions.unwrap_or_default();
    let mut pieces = data.records.unwrap_or_default().0;
    let mut rest = if pieces.len() == 1 { pieces.swap_remove(0) } else { Bytes::from(pieces.concat()) };
    let mut batches = Vec::new();
    let mut next = from;
    while has_batch(&rest) {
        let batch = Batch::split(&mut rest)?;
        batch.check_crc()?;
        let producer = batch.producer_id();
        let end = batch.end_offset();
        let has_begun = |it: &AbortedTransaction| it.producer_id == producer && it.first_offset < end;
        if batch.is_control() {
            // As in Kafka's Java client, only an abort marker ends an aborted transaction.
            let is_abort = batch.records()?.iter().next().transpose()?.is_some_and(|it| it.key == Some(ABORT));
            aborted.retain(|transaction| !(is_abort && has_begun(transaction)));
        } else if batch.count() > 0 && end > from && !(batch.is_transactional() && aborted.iter().any(has_begun)) {
            batches.push(batch);
        }
        next = next.max(end);
    }
    Ok(Committed { batches, next, is_truncated: !rest.is_empty() })
}

fn has_batch(bytes: &[u8]) -> bool {
    let length = bytes.get(LENGTH..).and_then(<[u8]>::split_first_chunk);
    length.is_some_and(|(length, rest)| u32::from_be_bytes(*length) as usize <= rest.len())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use warren_kafka::Records;
    use warren_kafka::batch::{Builder, marker};
    use warren_kafka::compression::Compression;

    use super::*;

    #[test]
    fn markers_aborted_batches_and_a_truncated_tail_are_left_out() {
        let data = |producer| {
            let mut builder = Builder::new(0).producer(producer, 0, 0, true);
            builder.push(0, 1, None, Some(b"value"), &[]);
            builder.finish(Compression::None)
        };
        let end = |producer, commit| marker(producer, 0, commit, 1);
        let log = [data(1), end(1, true), data(1), data(2), end(1, false), data(1), end(2, true), data(2)];
        let pieces = (10..).zip(&log).flat_map(|(offset, batch)| batch.at_offset(offset, &mut BytesMut::new()));
        let mut bytes = pieces.collect::<Vec<_>>().concat();
        bytes.pop();
        let aborted_transactions = Some(vec![AbortedTransaction { producer_id: 1, first_offset: 12 }]);
        let data =
            PartitionData { aborted_transactions, records: Some(Records(vec![bytes.into()])), ..Default::default() };
        let Committed { batches, next, is_truncated } = committed(data, 10).unwrap();
        assert_eq!(batches.iter().map(Batch::base_offset).collect::<Vec<_>>(), [10, 13, 15]);
        assert_eq!((next, is_truncated), (17, true));
    }
}
