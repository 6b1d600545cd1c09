//! Metrics of the spread of queues over the nodes, and of the operations that move them. All nodes
//! report the same values.

use prometheus_client::registry::Registry;
use warren_catalog::balance::Imbalance;
use warren_service::{Cluster, node_name};

use super::{Gauges, Levels, gauge};

pub(super) async fn register(registry: &mut Registry, cluster: &dyn Cluster) {
    let weights = cluster.weights().await;
    let live = cluster.live().into_iter().collect();
    let catalog = cluster.catalog();
    let Imbalance { replicas, leaders, disk, traffic } = catalog.imbalance(&catalog.loads(&weights), &live);
    let imbalance = Levels::default();
    for (measure, value) in [("replicas", replicas), ("leaders", leaders), ("disk", disk), ("traffic", traffic)] {
        imbalance.get_or_create(&vec![("measure", measure.to_owned())]).set(value);
    }
    let help = "Largest deviation of a node from the mean, as a fraction of the mean";
    registry.register("cluster_imbalance", help, imbalance);

    let help = "Queues whose leader has not returned to its node after a fault, a restart or a drain";
    gauge(registry, "cluster_leaders_displaced", help, catalog.displaced_leaders() as u64);

    let balancing = catalog.balancing();
    let running = balancing.running();
    let remaining = running.map_or(0, |rebalance| rebalance.waiting() + balancing.rebalancing() as u64);
    gauge(registry, "cluster_moves_active", "Queues that are moving to other nodes", balancing.active().len() as u64);
    gauge(registry, "cluster_rebalance_running", "1 while a rebalance is running", running.is_some().into());
    gauge(
        registry,
        "cluster_rebalance_moves_remaining",
        "Queues that the running rebalance has yet to move",
        remaining,
    );
    let done = balancing.rebalance().map_or(0, |rebalance| rebalance.done);
    gauge(registry, "cluster_rebalance_moves_done", "Queues moved by the running or the last rebalance", done);

    let departing = Gauges::default();
    let decommissioned = balancing.decommissions().keys().map(|node| (node, "decommissioned"));
    for (node, reason) in decommissioned.chain(balancing.lost().iter().map(|node| (node, "lost"))) {
        let labels = vec![("node", node_name(&catalog, *node)), ("reason", reason.to_owned())];
        departing.get_or_create(&labels).set(i64::try_from(catalog.replicas_to_evacuate(*node)).unwrap_or(i64::MAX));
    }
    let help = "Replicas left on a node that is being decommissioned or has been down past balancing.rebuild-after";
    registry.register("node_replicas_to_evacuate", help, departing);
}
