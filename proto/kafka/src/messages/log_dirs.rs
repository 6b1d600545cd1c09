//! The APIs for the directories in which a broker stores its replicas.

/// Lists a broker's directories, with the sizes of their replicas.
pub mod describe_log_dirs {
    use crate::prelude::*;

    api!(DescribeLogDirs = 35, versions 1..=4, flexible 2);
    message! {
        Request {
            /// Null means all topics.
            topics: Option<Vec<Topic>>,
        }
        Topic { topic: String, partitions: Vec<i32> }
        Response { throttle_time_ms: i32, error_code: ErrorCode [3..], results: Vec<Directory> }
        Directory {
            error_code: ErrorCode,
            log_dir: String,
            topics: Vec<TopicResult>,
            total_bytes: i64 [4..] = -1,
            usable_bytes: i64 [4..] = -1,
        }
        TopicResult { name: String, partitions: Vec<PartitionResult> }
        PartitionResult { partition_index: i32, partition_size: i64, offset_lag: i64, is_future_key: bool }
    }
}

/// Moves replicas between the directories of a broker.
pub mod alter_replica_log_dirs {
    use crate::prelude::*;

    api!(AlterReplicaLogDirs = 34, versions 1..=2, flexible 2);
    message! {
        Request { dirs: Vec<Directory> }
        Directory { path: String, topics: Vec<Topic> }
        Topic { name: String, partitions: Vec<i32> }
        Response { throttle_time_ms: i32, results: Vec<TopicResult> }
        TopicResult { topic_name: String, partitions: Vec<PartitionResult> }
        PartitionResult { partition_index: i32, error_code: ErrorCode }
    }
}
