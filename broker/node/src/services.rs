//! Creates the services behind the HTTP API.

use std::sync::Arc;

use tokio::sync::watch;
use warren_backup::{Backups, RestorePoints};
use warren_client_layer::Clients;
use warren_http_server::Services;
use warren_metrics::Metrics;
use warren_mqtt_state::{MqttState, Settings};
use warren_standby::Standby;
use warren_verification::Verification;

use crate::handle::Node;
use crate::tasks::Tasks;

/// Creates the service for MQTT's state. The caller runs it once the node has joined its cluster.
pub(super) fn mqtt(node: &Arc<Node>, clients: Arc<Clients>) -> MqttState {
    let config = &node.config.mqtt;
    let settings = Settings {
        exchange: config.exchange.clone(),
        max_retained_size: config.max_retained_size.get(),
        max_sessions_size: config.max_sessions_size.get(),
        memory_bytes: crate::memory::mqtt_state_bytes(&node.memory),
    };
    MqttState::new(node.clone(), clients, settings)
}

/// Creates the services, and starts their background work in `tasks`. `stall` receives the alarm of a stalled standby.
pub(super) fn start(
    node: &Arc<Node>,
    clients: Arc<Clients>,
    mqtt: MqttState,
    kafka: Arc<warren_kafka_server::Usage>,
    stall: watch::Sender<Option<String>>,
    tasks: &Tasks,
) -> Services {
    let shards = Arc::new(node.shards.clone());
    let points = RestorePoints::new(node.clone(), node.membership.clone(), node.archiver.clone());
    tasks.spawn("restore-points", {
        let points = points.clone();
        let node = Arc::clone(node);
        async move { points.run(&node.shards, &node.config.node.data).await }
    });
    let metrics = Arc::new(
        Metrics::new(node.clone(), shards.clone(), Arc::clone(&node.registry))
            .with_mqtt(mqtt.clone())
            .with_kafka(kafka)
            .with_archiver(node.archiver.clone()),
    );
    let standby = Standby::new(node.clone(), shards.clone(), node.clone());
    tasks.spawn("metrics", {
        let metrics = Arc::clone(&metrics);
        let membership = node.membership.clone();
        async move { metrics.run(&membership).await }
    });
    tasks.spawn("standby", {
        let standby = standby.clone();
        async move { tokio::join!(standby.run(), standby.watch_for_stalls(stall)).0 }
    });
    Services {
        cluster: node.clone(),
        control: node.clone(),
        queues: shards,
        clients,
        links: Arc::clone(&node.remote),
        metrics,
        backups: Backups::new(node.clone(), node.clone()).with_archive(points),
        verification: Verification::new(node.clone(), node.inspector.clone()),
        standby,
        mqtt,
    }
}
