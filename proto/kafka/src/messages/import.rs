//! Warren's own API for migrations.

/// Appends batches of another cluster's partition at their original offsets. It is not listed in ApiVersions, because some
/// clients fail on unknown keys.
pub mod import_records {
    use crate::prelude::*;

    /// The maximum number of offsets in a request, counted from the expected offset or from the offset before the start.
    pub const MAX_OFFSETS: i64 = 1 << 22;

    api!(ImportRecords = 22000, versions 0..=0);
    message! {
        /// A request with the default offsets changes nothing, and so returns the partition's bounds.
        Request {
            topic: String,
            partition_index: i32,
            /// Identifies the original topic.
            source: String,
            /// The request has no effect unless the partition ends here.
            expected_offset: i64,
            /// The start of the original partition. Earlier records are deleted.
            log_start_offset: i64,
            /// The new end of the partition.
            end_offset: i64,
            /// Batches without a producer, each with its base offset.
            records: Bytes,
        }
        Response {
            /// `PRODUCER_FENCED` if the partition has been written by anything but imports from this source.
            error_code: ErrorCode,
            error_message: Option<String>,
            log_start_offset: i64 = -1,
            end_offset: i64 = -1,
        }
    }
}
