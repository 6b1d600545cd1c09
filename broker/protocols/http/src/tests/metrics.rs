//! Metrics and charts.

use std::collections::BTreeSet;

use warren_replication::exit::Exit;

use super::*;

/// Charts of queue lengths and of rates can cover different times.
#[tokio::test]
async fn each_chart_has_the_span_that_was_asked_for_it() {
    let served = Served::new().await;
    // There is one sample, from a moment ago. Steps of centuries pass over it.
    let spans = "lengths_age=60&lengths_incr=5&msg_rates_age=60&msg_rates_incr=9999999999";
    let overview = served.get("watcher", format!("/api/overview?{spans}").leak()).await.unwrap();
    assert_eq!(overview["queue_totals"]["messages_details"]["samples"][0]["sample"], 0, "{overview}");
    assert_eq!(overview["message_stats"]["publish_details"], json!({"rate": 0.0}));
}

#[tokio::test]
async fn metrics_are_public_and_include_queues() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    let permissions = Permissions::all();
    served.cluster.agree(&Command::SetPermissions { user: "boss".to_owned(), vhost: "/".to_owned(), permissions });
    served.cluster.set_statuses(vec![QueueStatus {
        ready: 5,
        deferred: 6,
        groups: 4,
        totals: Totals {
            published: 9,
            delivered: 4,
            settled: 4,
            exits: [(Exit::MaxLength, 2), (Exit::Purged, 2)].into_iter().collect(),
            ..Totals::default()
        },
        ..fake::status(queue)
    }]);
    served.metrics.sample().await;
    let text = served.text("/metrics").await;
    for line in [
        "warren_serving 1",
        "warren_connections 3",
        "warren_lease_left_seconds 0.5",
        "warren_certificate_expiry_timestamp_seconds{protocol=\"https\",file=\"server.pem\"} 2000000000",
        "warren_node_alarm{node=\"here\",alarm=\"disk\"} 1",
        "warren_queue_messages_ready{vhost=\"/\",queue=\"orders\"} 5",
        "warren_messages_ready 5",
        "warren_messages_discarded_total{reason=\"maxlen\"} 2",
        "warren_messages_discarded_total{reason=\"cycle\"} 0",
        "warren_queue_messages_discarded_total{vhost=\"/\",queue=\"orders\",reason=\"maxlen\"} 2",
        "warren_messages_removed_total{reason=\"purged\"} 2",
        "warren_queue_messages_removed_total{vhost=\"/\",queue=\"orders\",reason=\"purged\"} 2",
        "warren_queue_message_groups{vhost=\"/\",queue=\"orders\"} 4",
        "warren_queue_messages_deferred{vhost=\"/\",queue=\"orders\"} 6",
        "warren_messages_published_total 9",
        "warren_commit_seconds_bucket{le=\"0.001\"} 4",
        "warren_commit_seconds_bucket{le=\"1.0\"} 4",
        "warren_commit_seconds_bucket{le=\"+Inf\"} 5",
        "warren_commit_seconds_sum 0.5",
        "warren_commit_seconds_count 5",
        "warren_client_messages_published_total 7",
        "warren_channels 4",
        "warren_disk_free_limit_bytes 4",
        "warren_queue_messages_published_total{vhost=\"/\",queue=\"orders\"} 9",
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
    }
}

/// All metrics exist that dashboards and alerts use: RabbitMQ's own, and those in deploy/.
#[tokio::test]
async fn every_metric_of_the_alerts_and_dashboards_exists() {
    // Used by RabbitMQ's dashboards "Overview" and "Quorum Queues Raft".
    const RABBITMQS: &str = "connections_opened_total connections_closed_total channels_opened_total channels_closed_total \
        queues_declared_total queues_created_total queues_deleted_total process_open_fds process_open_tcp_sockets \
        process_resident_memory_bytes disk_space_available_bytes process_max_fds process_max_tcp_sockets \
        resident_memory_limit_bytes erlang_uptime_seconds raft_term_total raft_log_snapshot_index raft_log_commit_index \
        raft_log_last_written_index raft_entry_commit_latency_seconds queue_messages_ready queue_messages_unacked \
        channel_messages_unconfirmed \
        channel_consumers connections channels consumers queues build_info identity_info global_consumers \
        global_messages_acknowledged_total global_messages_confirmed_total \
        global_messages_delivered_consume_auto_ack_total global_messages_delivered_consume_manual_ack_total \
        global_messages_delivered_get_auto_ack_total global_messages_delivered_get_manual_ack_total \
        global_messages_delivered_total global_messages_get_empty_total global_messages_received_confirm_total \
        global_messages_received_total global_messages_redelivered_total global_messages_routed_total \
        global_messages_unroutable_dropped_total global_messages_unroutable_returned_total global_publishers";
    let served = Served::new().await;
    let queue = served.queue("orders");
    let lag = warren_types::Lag { messages: 1, bytes: 1, micros: 1 };
    let stream =
        served.queue_with("events", [("x-queue-type".to_owned(), warren_catalog::Value::text("stream"))].into());
    let lagging = QueueStatus { lags: vec![(fake::process().node, lag)], ..fake::status(queue) };
    served.cluster.set_statuses(vec![lagging, fake::status(stream)]);
    let standby = Command::SetParameter { key: warren_catalog::standby::key(), value: r#"{"role": "standby"}"#.into() };
    for command in [Command::RaiseVersion { to: warren_catalog::VERSION }, standby] {
        warren_broker::ports::CatalogAccess::propose(&*served.cluster, "boss", command).await.unwrap();
    }
    let text = served.text("/metrics").await;
    let there: BTreeSet<&str> = text.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    for name in RABBITMQS.split_whitespace() {
        assert!(there.contains(&*format!("rabbitmq_{name}")), "{name}");
    }
    let own = [
        include_str!("../../../../../deploy/monitoring/alerts.yml"),
        include_str!("../../../../../deploy/monitoring/warren.json"),
    ];
    let is_name = |part: &&str| part.starts_with("warren_") || part.starts_with("rabbitmq_");
    let named =
        own.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')).filter(is_name);
    // These need a bucket. `tests/archive/test_monitoring.py` checks them.
    let named = named.filter(|name| !name.starts_with("warren_archive_"));
    // These need a coordinator and a stream with offsets. `tests/kafka/test_long_runs.py` checks them.
    let named = named.filter(|name| !name.starts_with("warren_kafka_state_") && *name != "warren_stream_table_rows");
    let missing: BTreeSet<&str> = named.filter(|name| !there.contains(name)).collect();
    // Only the leader of an MQTT state stream has these series. The tests in `tests/mqtt` check them.
    assert_eq!(missing, BTreeSet::from(["warren_mqtt_retained_bytes", "warren_mqtt_session_bytes"]), "{text}");
}

#[tokio::test]
async fn families_of_metrics_can_be_asked_for() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    served.cluster.set_statuses(vec![QueueStatus { ready: 5, ..fake::status(queue) }]);
    let some = served.text("/metrics/detailed?family=queue_coarse_metrics&family=vhost_status&vhost=%2F").await;
    let sample = "rabbitmq_detailed_queue_messages_ready{vhost=\"/\",queue=\"orders\"} 5.0\n";
    assert!(some.contains(sample) && some.contains("rabbitmq_cluster_vhost_status{vhost=\"/\"} 1.0\n"), "{some}");
    assert!(!some.contains("queue_messages_bytes") && some.contains("rabbitmq_identity_info{"), "{some}");
    let others = served.text("/metrics/detailed?family=queue_coarse_metrics&vhost=other").await;
    assert!(!others.contains("orders"), "{others}");
    let all = served.text("/metrics/per-object").await;
    assert!(all.contains("rabbitmq_queue_messages_ready{vhost=\"/\",queue=\"orders\"} 5.0\n"), "{all}");
}
