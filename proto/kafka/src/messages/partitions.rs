//! The APIs that describe and move the replicas and leaders of partitions.

/// Describes the partitions of topics, one page at a time.
pub mod describe_topic_partitions {
    use crate::messages::OPERATIONS_OMITTED;
    use crate::prelude::*;

    api!(DescribeTopicPartitions = 75, versions 0..=0, flexible 0);
    message! {
        Request {
            /// An empty list means all topics.
            topics: Vec<RequestTopic>,
            response_partition_limit: i32 = 2000,
            cursor: Nullable<Cursor>,
        }
        RequestTopic { name: String }
        /// The first partition of a page.
        Cursor { topic_name: String, partition_index: i32 }
        Response { throttle_time_ms: i32, topics: Vec<Topic>, next_cursor: Nullable<Cursor> }
        Topic {
            error_code: ErrorCode,
            name: Option<String>,
            topic_id: Uuid,
            is_internal: bool,
            partitions: Vec<Partition>,
            topic_authorized_operations: i32 = OPERATIONS_OMITTED,
        }
        Partition {
            error_code: ErrorCode,
            partition_index: i32,
            leader_id: i32,
            leader_epoch: i32 = -1,
            replica_nodes: Vec<i32>,
            isr_nodes: Vec<i32>,
            eligible_leader_replicas: Option<Vec<i32>>,
            last_known_elr: Option<Vec<i32>>,
            offline_replicas: Vec<i32>,
        }
    }
}

/// Changes the leaders of partitions.
pub mod elect_leaders {
    use crate::prelude::*;

    /// The `election_type` that makes the first replica the leader.
    pub const PREFERRED: i8 = 0;
    /// The `election_type` that lets any replica lead a partition without a leader.
    pub const UNCLEAN: i8 = 1;

    api!(ElectLeaders = 43, versions 0..=2, flexible 2);
    message! {
        Request {
            election_type: i8 [1..],
            /// Null means all partitions.
            topic_partitions: Option<Vec<Topic>>,
            timeout_ms: i32 = 60_000,
        }
        Topic { topic: String, partitions: Vec<i32> }
        Response { throttle_time_ms: i32, error_code: ErrorCode [1..], replica_election_results: Vec<TopicResult> }
        TopicResult { topic: String, partition_result: Vec<PartitionResult> }
        PartitionResult { partition_id: i32, error_code: ErrorCode, error_message: Option<String> }
    }
}

/// Starts or cancels moves of partitions to other brokers.
pub mod alter_partition_reassignments {
    use crate::prelude::*;

    api!(AlterPartitionReassignments = 45, versions 0..=1, flexible 0);
    message! {
        Request { timeout_ms: i32 = 60_000, allow_replication_factor_change: bool [1..] = true, topics: Vec<Topic> }
        Topic { name: String, partitions: Vec<Partition> }
        Partition {
            partition_index: i32,
            /// Null cancels the reassignment.
            replicas: Option<Vec<i32>>,
        }
        Response {
            throttle_time_ms: i32,
            allow_replication_factor_change: bool [1..] = true,
            error_code: ErrorCode,
            error_message: Option<String>,
            responses: Vec<TopicResult>,
        }
        TopicResult { name: String, partitions: Vec<PartitionResult> }
        PartitionResult { partition_index: i32, error_code: ErrorCode, error_message: Option<String> }
    }
}

/// Lists the partitions that are moving.
pub mod list_partition_reassignments {
    use crate::prelude::*;

    api!(ListPartitionReassignments = 46, versions 0..=0, flexible 0);
    message! {
        Request {
            timeout_ms: i32 = 60_000,
            /// Null means all topics.
            topics: Option<Vec<RequestTopic>>,
        }
        RequestTopic { name: String, partition_indexes: Vec<i32> }
        Response { throttle_time_ms: i32, error_code: ErrorCode, error_message: Option<String>, topics: Vec<Topic> }
        Topic { name: String, partitions: Vec<Partition> }
        Partition { partition_index: i32, replicas: Vec<i32>, adding_replicas: Vec<i32>, removing_replicas: Vec<i32> }
    }
}
