//! The APIs with which a client logs in and discovers the cluster.

/// Lists the APIs and versions that the broker supports.
pub mod api_versions {
    use crate::prelude::*;

    api!(ApiVersions = 18, versions 0..=4, flexible 3);
    message! {
        Request { client_software_name: String [3..], client_software_version: String [3..] }
        Response {
            error_code: ErrorCode,
            api_keys: Vec<ApiVersion>,
            throttle_time_ms: i32 [1..],
            supported_features: Vec<SupportedFeature> [3.., tag 0],
            finalized_features_epoch: i64 [3.., tag 1] = -1,
            finalized_features: Vec<FinalizedFeature> [3.., tag 2],
        }
        ApiVersion { api_key: i16, min_version: i16, max_version: i16 }
        SupportedFeature { name: String, min_version: i16, max_version: i16 }
        FinalizedFeature { name: String, max_version_level: i16, min_version_level: i16 }
    }
}

/// Selects a SASL mechanism. After version 0, the SASL messages follow as frames without headers.
pub mod sasl_handshake {
    use crate::prelude::*;

    api!(SaslHandshake = 17, versions 0..=1);
    message! {
        Request { mechanism: String }
        Response { error_code: ErrorCode, mechanisms: Vec<String> }
    }
}

/// Carries one step of a SASL exchange.
pub mod sasl_authenticate {
    use crate::prelude::*;

    api!(SaslAuthenticate = 36, versions 0..=2, flexible 2);
    message! {
        Request { auth_bytes: Bytes }
        Response {
            error_code: ErrorCode,
            error_message: Option<String>,
            auth_bytes: Bytes,
            session_lifetime_ms: i64 [1..],
        }
    }
}

/// Describes brokers, topics and the leaders of partitions.
pub mod metadata {
    use crate::messages::OPERATIONS_OMITTED;
    use crate::prelude::*;

    api!(Metadata = 3, versions 0..=13, flexible 9);
    message! {
        Request {
            /// Null means all topics, and so does an empty list in version 0.
            topics: Option<Vec<RequestTopic>>,
            allow_auto_topic_creation: bool [4..] = true,
            include_cluster_authorized_operations: bool [8..=10],
            include_topic_authorized_operations: bool [8..],
        }
        RequestTopic { topic_id: Uuid [10..], name: Option<String> }
        Response {
            throttle_time_ms: i32 [3..],
            brokers: Vec<Broker>,
            cluster_id: Option<String> [2..],
            controller_id: i32 [1..] = -1,
            topics: Vec<Topic>,
            cluster_authorized_operations: i32 [8..=10] = OPERATIONS_OMITTED,
            error_code: ErrorCode [13..],
        }
        Broker { node_id: i32, host: String, port: i32, rack: Option<String> [1..] }
        Topic {
            error_code: ErrorCode,
            /// May be null from version 12.
            name: Option<String>,
            topic_id: Uuid [10..],
            is_internal: bool [1..],
            partitions: Vec<Partition>,
            topic_authorized_operations: i32 [8..] = OPERATIONS_OMITTED,
        }
        Partition {
            error_code: ErrorCode,
            partition_index: i32,
            leader_id: i32,
            leader_epoch: i32 [7..] = -1,
            replica_nodes: Vec<i32>,
            isr_nodes: Vec<i32>,
            offline_replicas: Vec<i32> [5..],
        }
    }
}

/// Describes the brokers.
pub mod describe_cluster {
    use crate::messages::OPERATIONS_OMITTED;
    use crate::prelude::*;

    api!(DescribeCluster = 60, versions 0..=2, flexible 0);
    message! {
        Request {
            include_cluster_authorized_operations: bool,
            /// 1 for brokers, 2 for controllers.
            endpoint_type: i8 [1..] = 1,
            include_fenced_brokers: bool [2..],
        }
        Response {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            error_message: Option<String>,
            endpoint_type: i8 [1..] = 1,
            cluster_id: String,
            controller_id: i32 = -1,
            brokers: Vec<Broker>,
            cluster_authorized_operations: i32 = OPERATIONS_OMITTED,
        }
        Broker { broker_id: i32, host: String, port: i32, rack: Option<String>, is_fenced: bool [2..] }
    }
}

/// Describes the Raft group that replicates the cluster's metadata.
pub mod describe_quorum {
    use crate::prelude::*;

    api!(DescribeQuorum = 55, versions 0..=2, flexible 0);
    message! {
        Request { topics: Vec<Topic> }
        Topic { topic_name: String, partitions: Vec<Partition> }
        Partition { partition_index: i32 }
        Response { error_code: ErrorCode, error_message: Option<String> [2..], topics: Vec<TopicResult>, nodes: Vec<Node> [2..] }
        TopicResult { topic_name: String, partitions: Vec<PartitionResult> }
        PartitionResult {
            partition_index: i32,
            error_code: ErrorCode,
            error_message: Option<String> [2..],
            leader_id: i32,
            leader_epoch: i32,
            high_watermark: i64,
            current_voters: Vec<Replica>,
            observers: Vec<Replica>,
        }
        Replica {
            replica_id: i32,
            replica_directory_id: Uuid [2..],
            /// -1 if it is not known.
            log_end_offset: i64,
            last_fetch_timestamp: i64 [1..] = -1,
            last_caught_up_timestamp: i64 [1..] = -1,
        }
        Node { node_id: i32, listeners: Vec<Listener> }
        Listener { name: String, host: String, port: u16 }
    }
}

/// Lists the resources that have a configuration. Version 0 lists only subscriptions to client metrics.
pub mod list_config_resources {
    use crate::prelude::*;

    api!(ListConfigResources = 74, versions 0..=1, flexible 0);
    message! {
        Request {
            /// An empty list means all types.
            resource_types: Vec<i8> [1..],
        }
        Response { throttle_time_ms: i32, error_code: ErrorCode, config_resources: Vec<Resource> }
        Resource { resource_name: String, resource_type: i8 [1..] }
    }
}
