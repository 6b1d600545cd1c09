//! Metrics of archiving and of the bucket.

use warren_archive::NodeStatus;
use warren_http_client::model::ArchiveView;
use warren_shard::step::QueueStatus;

use super::{ConstCounter, CounterFamily, Registry, gauge};

/// `led` are the queues that the node leads, so a sum over all nodes counts each queue once.
pub(super) fn register(registry: &mut Registry, node: &NodeStatus, view: &ArchiveView, led: &[&QueueStatus]) {
    let registry = registry.sub_registry_with_prefix("archive");
    if let Some(age) = view.restorable_age_seconds {
        gauge(registry, "restorable_age_seconds", "Age of the newest point to which the cluster can be restored", age);
    }
    gauge(
        registry,
        "stalled_queues",
        "Queues of the cluster whose restorable points do not advance",
        view.stalled_queues,
    );
    if let Some(proof) = &view.proof {
        gauge(registry, "proof_age_seconds", "Age of the last point that was checked in the bucket", proof.age_seconds);
        gauge(
            registry,
            "proof_failed",
            "1 if that check found that a restore would fail",
            u64::from(proof.error.is_some()),
        );
        gauge(registry, "verified_queues", "Queues of the cluster that passed their last check", proof.verified_queues);
    }
    let offloaded = led.iter().filter_map(|status| status.archive).map(|archive| archive.offloaded_bytes).sum();
    gauge(registry, "queues", "Archived queues that this node leads", node.queues);
    gauge(registry, "unarchived_bytes", "Bytes that await their upload by this node", node.unarchived_bytes);
    gauge(registry, "offloaded_bytes", "Bytes that only the bucket holds, in queues that this node leads", offloaded);
    let counters = &node.counters;
    let requests = CounterFamily::default();
    for (operation, count) in
        [("put", counters.puts), ("get", counters.gets), ("list", counters.lists), ("delete", counters.deletes)]
    {
        requests.get_or_create(&vec![("operation", operation.to_owned())]).inc_by(count);
    }
    registry.register("requests", "Requests to the bucket", requests);
    for (name, help, total) in [
        ("failures", "Failed requests to the bucket", counters.errors),
        ("written_bytes", "Bytes written to the bucket", counters.written_bytes),
        ("read_bytes", "Bytes read from the bucket, excluding the verification of uploads", counters.read_bytes),
    ] {
        registry.register(name, help, ConstCounter::new(total));
    }
}
