//! Batches that are copied from another broker's log. Unlike a producer's, they may have gaps from compaction and the
//! broker's timestamps.

use super::{Batch, BatchError, HEADER_SIZE, LOG_APPEND_TIME, TRANSACTIONAL, at};

impl Batch {
    /// Checks that the batch is intact, without reading its records.
    ///
    /// # Errors
    /// The checksum does not match.
    pub fn check_crc(&self) -> Result<(), BatchError> {
        let is_intact = warren_buffer::crc32c(&self.0[at::ATTRIBUTES..]) == u32::from_be_bytes(self.field(at::CRC));
        if is_intact { Ok(()) } else { Err(BatchError::Corrupt("the checksum does not match")) }
    }

    /// The offset after the last one that a served batch occupies.
    #[must_use]
    pub fn end_offset(&self) -> i64 {
        self.base_offset().saturating_add(i64::from(self.last_offset_delta()) + 1)
    }

    /// The time at which a broker appended the batch, if that replaces the timestamps of its records.
    #[must_use]
    pub fn log_append_time(&self) -> Option<i64> {
        (self.attributes() & LOG_APPEND_TIME != 0).then(|| i64::from_be_bytes(self.field(at::MAX_TIMESTAMP)))
    }

    /// The same records as a batch that has no producer and belongs to no transaction.
    ///
    /// # Errors
    /// The checksum does not match. A new one would conceal the damage.
    pub fn without_producer(&self) -> Result<Self, BatchError> {
        self.check_crc()?;
        let mut batch = self.0.to_vec();
        batch[at::PRODUCER_ID..at::COUNT].fill(0xff);
        batch[at::ATTRIBUTES + 1] &= !TRANSACTIONAL;
        let checksum = warren_buffer::crc32c(&batch[at::ATTRIBUTES..]);
        batch[at::CRC..at::ATTRIBUTES].copy_from_slice(&checksum.to_be_bytes());
        Ok(Self(batch.into()))
    }

    /// Checks a copied batch, so that no consumer can fail on it later. Returns its highest timestamp in milliseconds
    /// since 1970, or -1.
    ///
    /// # Errors
    /// The batch is damaged, empty or invalid, or has a producer.
    pub fn validate_copy(&self) -> Result<i64, BatchError> {
        let require = |holds: bool, problem| if holds { Ok(()) } else { Err(BatchError::Invalid(problem)) };
        self.check_crc()?;
        let is_plain = self.producer_id() == -1 && !self.is_transactional() && !self.is_control();
        require(is_plain, "a copied batch must not have a producer or belong to a transaction")?;
        require(self.count() > 0 && self.0.len() > HEADER_SIZE, "the batch is empty")?;
        let mut max_timestamp = -1;
        let mut count = 0i64;
        let mut previous = None;
        for record in self.records()?.iter() {
            let record = record?;
            require(previous < Some(record.offset_delta), "the offset deltas do not ascend")?;
            let is_within = i64::from(record.offset_delta) <= self.last_offset_delta().into();
            require(is_within, "an offset delta exceeds the last offset delta")?;
            max_timestamp = max_timestamp.max(record.timestamp);
            previous = Some(record.offset_delta);
            count += 1;
        }
        require(count == self.count().into(), "the record count does not match the records")?;
        Ok(self.log_append_time().unwrap_or(max_timestamp))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Builder, marker};
    use super::*;
    use crate::compression::Compression;

    fn batch(deltas: &[u32], last: u32) -> Batch {
        let mut builder = Builder::new(40).producer(7, 1, 0, true);
        deltas.iter().for_each(|delta| builder.push(*delta, 100 - i64::from(*delta), Some(b"k"), None, &[]));
        builder.extend_to(last);
        builder.finish(Compression::Lz4)
    }

    #[test]
    fn a_copy_keeps_its_records_and_gaps_but_not_its_producer() {
        let original = batch(&[1, 4], 6);
        let copy = original.without_producer().unwrap();
        assert_eq!(copy.as_bytes()[HEADER_SIZE..], original.as_bytes()[HEADER_SIZE..]);
        assert_eq!((copy.validate_copy(), copy.base_offset(), copy.end_offset()), (Ok(99), 40, 47));
        assert!(original.validate_copy().is_err());
    }

    #[test]
    fn invalid_and_damaged_copies_are_refused() {
        for invalid in [batch(&[], 0), batch(&[2, 2], 2), batch(&[0, 3], 2), marker(7, 1, true, 5)] {
            assert!(invalid.without_producer().unwrap().validate_copy().is_err(), "{invalid:?}");
        }
        let mut damaged = batch(&[0], 0).as_bytes().to_vec();
        damaged[at::BASE_TIMESTAMP] ^= 1;
        assert!(Batch::parse(damaged.into()).unwrap().without_producer().is_err());
    }
}
