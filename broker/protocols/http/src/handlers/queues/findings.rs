//! The mechanisms that hold or take a queue's messages, apart from the cause of its backlog.

use warren_broker::operations::queue_selector;
use warren_http_client::model::{Cause, Finding};
use warren_policy::Overflow;
use warren_replication::exit::Exit;
use warren_types::plural;

use super::cause::Facts;
use super::forecast::duration;

pub(super) fn of(cause: Option<Cause>, facts: &Facts<'_>) -> Vec<Finding> {
    [holding(cause, facts), taking(facts), refusing(facts)].concat()
}

fn finding(mechanism: &str, says: String) -> Finding {
    Finding { mechanism: mechanism.to_owned(), says }
}

/// The mechanisms that keep messages in the queue.
fn holding(cause: Option<Cause>, Facts { row, report, .. }: &Facts<'_>) -> Vec<Finding> {
    let withheld = row.backlog.withheld;
    let reserved = row.sites.iter().map(|site| site.consigned).sum();
    // Each has the causes whose explanation covers it.
    let counted: [(&str, u64, &str, &[Cause]); 5] = [
        ("retry-delay", withheld.retrying, "In a retry delay", &[Cause::RetryDelay]),
        ("scheduled", withheld.scheduled, "Waiting for a delivery time", &[Cause::Scheduled]),
        (
            "message-groups",
            withheld.behind_group,
            "Waiting for an earlier message of the same group",
            &[Cause::BlockedGroup, Cause::BusyGroup, Cause::NewPartition],
        ),
        (
            "deferred",
            report.deferred,
            "Waiting for a dead-letter target, a route or replicas",
            &[Cause::BlockedDeadLetters],
        ),
        ("reserved", reserved, "Reserved for other sites", &[Cause::ReservedForSite]),
    ];
    let mut found = Vec::new();
    for (mechanism, count, state, causes) in counted {
        if count > 0 && cause.is_none_or(|cause| !causes.contains(&cause)) {
            found.push(finding(mechanism, format!("{state}: {}.", plural(count, "message"))));
        }
    }
    if cause != Some(Cause::NewPartition) && row.partitions.iter().any(|partition| partition.holds_groups) {
        let says = "New partitions deliver no groups until the lower ones have delivered their earlier messages.";
        found.push(finding("new-partition", says.to_owned()));
    }
    if let Some(prefetch) = row.backlog.forced_prefetch.filter(|_| cause != Some(Cause::ForcedPrefetch)) {
        let says = format!("Unacknowledged messages fill the node's memory, so it limits each prefetch to {prefetch}.");
        found.push(finding("forced-prefetch", says));
    }
    if let Some(archive) = &row.archive {
        if archive.offloaded_bytes > 0 {
            let says = "Older messages are offloaded, so their deliveries depend on the bucket.";
            found.push(finding("offloaded", says.to_owned()));
        }
        if let Some(reason) = &archive.kept_local_by {
            found.push(finding("kept-local", format!("The backlog stays on local disks because of {reason}.")));
        }
    }
    found
}

/// The mechanisms that have removed messages without a consumer's acknowledgement, or will do so.
fn taking(Facts { queue, row, report, limits, .. }: &Facts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for exit in Exit::ALL {
        let fate = match exit {
            Exit::Acknowledged | Exit::Obsolete | Exit::Repeated => continue,
            Exit::Moved => "Dead-lettered, or moved by an operator",
            Exit::Purged => "Purged or deleted by a client",
            Exit::Expired if queue.is_stream() => "Removed by the maximum age",
            Exit::Expired => "Discarded by a TTL",
            Exit::MaxLength => "Discarded by a length limit",
            Exit::DeliveryLimit => "Discarded at the delivery limit",
            Exit::Rejected => "Rejected by consumers and discarded",
            Exit::Unroutable => "Discarded because no route led to a target",
            Exit::Cycle => "Discarded because the dead-letter routes form a cycle",
            Exit::Duplicate => "Discarded as duplicates",
        };
        if let Some(count) = report.removed.get(exit.as_str()) {
            let says = format!("{fate}: {} since the queue was declared.", plural(count, "message"));
            found.push(finding(exit.as_str(), says));
        }
    }
    if queue_selector(&queue.arguments).is_some() {
        let says = "Messages that do not match the queue's `x-selector` are confirmed, but not stored.";
        found.push(finding("queue-selector", says.to_owned()));
    }
    if let Some(millis) = limits.expires.filter(|_| row.consumers == 0) {
        let unused = duration(millis as f64 / 1e3);
        found.push(finding("expires", format!("After {unused} without use, the queue expires with its messages.")));
    }
    found
}

/// The mechanisms that keep publishers from adding messages.
fn refusing(Facts { queue, row, limits, nodes, .. }: &Facts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    // `bytes` includes the unacknowledged messages, which the limit does not count.
    let mean_size = row.bytes / (row.ready + row.unacked).max(1);
    let is_full = limits.max_length.is_some_and(|limit| row.ready >= limit)
        || limits.max_length_bytes.is_some_and(|limit| (row.ready + 1).saturating_mul(mean_size) > limit);
    if is_full && !queue.is_stream() && limits.overflow.is_some_and(|overflow| overflow != Overflow::DropHead) {
        found.push(finding("reject-publish", "The queue is at its length limit, and rejects publishes.".to_owned()));
    }
    for resource in ["memory", "disk"] {
        if nodes.iter().any(|node| node.alive && node.alarms.iter().any(|alarm| alarm == resource)) {
            found.push(finding("alarm", format!("A {resource} alarm blocks all publishers.")));
        }
    }
    found
}
