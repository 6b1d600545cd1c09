//! The APIs that the client can send.

use warren_kafka::messages::{
    api_versions, create_partitions, create_topics, describe_configs, end_txn, fetch, find_coordinator, heartbeat,
    import_records, incremental_alter_configs, init_producer_id, join_group, list_groups, list_offsets, metadata,
    offset_commit, offset_fetch, produce, sasl_authenticate, sasl_handshake, sync_group,
};
use warren_kafka::{Api, ErrorCode, Uuid};

/// A request that the client can send.
pub trait Request: Api {
    /// The highest version to send. Some later versions replace the fields that callers set.
    fn max_version(&self) -> i16;

    /// The first error in a response, with its message.
    fn error(response: &Self::Response) -> Option<(ErrorCode, Option<String>)>;
}

/// Each line has an API, its highest version, and the [`Outcome`]s in its response.
macro_rules! requests {
    ($($api:ident |$this:pat_param| $version:expr, |$response:ident| $results:expr;)*) => {$(
        impl Request for $api::Request {
            fn max_version(&self) -> i16 {
                let $this = self;
                $version
            }

            fn error($response: &Self::Response) -> Option<(ErrorCode, Option<String>)> {
                let mut results = $results.into_iter().map(Outcome::fields);
                results.find(|(code, _)| *code != ErrorCode::NONE).map(|(code, message)| (code, message.cloned()))
            }
        }
    )*};
}

/// An error code, with or without a message.
trait Outcome<'a> {
    fn fields(self) -> (ErrorCode, Option<&'a String>);
}

impl<'a> Outcome<'a> for ErrorCode {
    fn fields(self) -> (ErrorCode, Option<&'a String>) {
        (self, None)
    }
}

impl<'a> Outcome<'a> for (ErrorCode, &'a Option<String>) {
    fn fields(self) -> (ErrorCode, Option<&'a String>) {
        (self.0, self.1.as_ref())
    }
}

// Produce 12 and EndTxn 5 use a new epoch for each transaction, so a delayed request cannot affect the next one. Fetch 13
// addresses topics by their IDs. The errors of single topics in Metadata are left to the caller.
requests! {
    api_versions |_| 0, |it| [it.error_code];
    sasl_handshake |_| 1, |it| [it.error_code];
    sasl_authenticate |_| 2, |it| [(it.error_code, &it.error_message)];
    metadata |_| 12, |it| [it.error_code];
    find_coordinator |_| 3, |it| [(it.error_code, &it.error_message)];
    create_topics |_| 7, |it| it.topics.iter().map(|it| (it.error_code, &it.error_message));
    create_partitions |_| 3, |it| it.results.iter().map(|it| (it.error_code, &it.error_message));
    describe_configs |_| 4, |it| it.results.iter().map(|it| (it.error_code, &it.error_message));
    incremental_alter_configs |_| 1, |it| it.responses.iter().map(|it| (it.error_code, &it.error_message));
    init_producer_id |_| 5, |it| [it.error_code];
    produce |_| 12, |it| it.responses.iter().flat_map(|it| &it.partition_responses).map(|it| it.error_code);
    import_records |_| 0, |it| [(it.error_code, &it.error_message)];
    end_txn |_| 5, |it| [it.error_code];
    fetch |it| if it.topics.iter().any(|it| it.topic_id == Uuid::default()) { 12 } else { 13 },
        |it| it.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).chain([it.error_code]);
    list_offsets |_| 7, |it| it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
    join_group |_| 9, |it| [it.error_code];
    sync_group |_| 5, |it| [it.error_code];
    heartbeat |_| 4, |it| [it.error_code];
    list_groups |_| 4, |it| [it.error_code];
    offset_commit |_| 9, |it| it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
    offset_fetch |_| 7,
        |it| it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).chain([it.error_code]);
}
