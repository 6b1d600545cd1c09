//! Messages of transactional producers, and of the administration of transactions.

/// Adds partitions to a transaction. Later versions are only used between Kafka's brokers.
pub mod add_partitions_to_txn {
    use crate::messages::offset_commit::TopicResult;
    use crate::prelude::*;

    api!(AddPartitionsToTxn = 24, versions 0..=3, flexible 3);
    message! {
        Request { transactional_id: String, producer_id: i64, producer_epoch: i16, topics: Vec<Topic> }
        Topic { name: String, partitions: Vec<i32> }
        Response { throttle_time_ms: i32, topics: Vec<TopicResult> }
    }
}

/// Announces that a transaction will commit offsets of a group.
pub mod add_offsets_to_txn {
    use crate::prelude::*;

    api!(AddOffsetsToTxn = 25, versions 0..=4, flexible 3);
    message! {
        Request { transactional_id: String, producer_id: i64, producer_epoch: i16, group_id: String }
        Response { throttle_time_ms: i32, error_code: ErrorCode }
    }
}

/// Commits or aborts a transaction.
pub mod end_txn {
    use crate::prelude::*;

    api!(EndTxn = 26, versions 0..=5, flexible 3);
    message! {
        Request { transactional_id: String, producer_id: i64, producer_epoch: i16, committed: bool }
        Response { throttle_time_ms: i32, error_code: ErrorCode, producer_id: i64 [5..] = -1, producer_epoch: i16 [5..] = -1 }
    }
}

/// Adds offsets of a group to a transaction.
pub mod txn_offset_commit {
    use crate::messages::offset_commit::TopicResult;
    use crate::prelude::*;

    api!(TxnOffsetCommit = 28, versions 0..=5, flexible 3);
    message! {
        Request {
            transactional_id: String,
            group_id: String,
            producer_id: i64,
            producer_epoch: i16,
            generation_id: i32 [3..] = -1,
            member_id: String [3..],
            group_instance_id: Option<String> [3..],
            topics: Vec<Topic>,
        }
        Topic { name: String, partitions: Vec<Partition> }
        Partition {
            partition_index: i32,
            committed_offset: i64,
            committed_leader_epoch: i32 [2..] = -1,
            committed_metadata: Option<String>,
        }
        Response { throttle_time_ms: i32, topics: Vec<TopicResult> }
    }
}

/// Describes transactional IDs.
pub mod describe_transactions {
    use crate::prelude::*;

    api!(DescribeTransactions = 65, versions 0..=0, flexible 0);
    message! {
        Request { transactional_ids: Vec<String> }
        Response { throttle_time_ms: i32, transaction_states: Vec<Transaction> }
        Transaction {
            error_code: ErrorCode,
            transactional_id: String,
            transaction_state: String,
            transaction_timeout_ms: i32,
            transaction_start_time_ms: i64 = -1,
            producer_id: i64 = -1,
            producer_epoch: i16 = -1,
            topics: Vec<Topic>,
        }
        Topic { topic: String, partitions: Vec<i32> }
    }
}

/// Lists the transactional IDs that a node coordinates.
pub mod list_transactions {
    use crate::prelude::*;

    api!(ListTransactions = 66, versions 0..=2, flexible 0);
    message! {
        Request {
            state_filters: Vec<String>,
            producer_id_filters: Vec<i64>,
            duration_filter: i64 [1..] = -1,
            transactional_id_pattern: Option<String> [2..],
        }
        Response {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            unknown_state_filters: Vec<String>,
            transaction_states: Vec<Transaction>,
        }
        Transaction { transactional_id: String, producer_id: i64, transaction_state: String }
    }
}

/// Lists the idempotent and transactional producers that partitions remember.
pub mod describe_producers {
    use crate::prelude::*;

    api!(DescribeProducers = 61, versions 0..=0, flexible 0);
    message! {
        Request { topics: Vec<Topic> }
        Topic { name: String, partition_indexes: Vec<i32> }
        Response { throttle_time_ms: i32, topics: Vec<TopicResult> }
        TopicResult { name: String, partitions: Vec<PartitionResult> }
        PartitionResult {
            partition_index: i32,
            error_code: ErrorCode,
            error_message: Option<String>,
            active_producers: Vec<Producer>,
        }
        Producer {
            producer_id: i64,
            producer_epoch: i32,
            last_sequence: i32 = -1,
            last_timestamp: i64 = -1,
            coordinator_epoch: i32 = -1,
            current_txn_start_offset: i64 = -1,
        }
    }
}
