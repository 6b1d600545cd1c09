//! Combines the partitions of a queue into one row.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use warren_catalog::{Partitions, State};
use warren_http_client::model::{Backlog, Count, LocalQueue, PartitionRow, QueueRow, QueueStats, Rates, Withheld};
use warren_metrics::history::Samples;
use warren_types::QueueId;

/// Orders the states of partitions. The highest is shown for the whole queue.
pub(crate) fn severity(state: &str) -> u8 {
    match state {
        "running" => 0,
        "short" => 2,
        "unknown" => 3,
        "down" => 4,
        _ => 1,
    }
}

/// Combines the rows of a queue's partitions, which are in order. `None` if there are none.
pub(super) fn combine_rows(catalog: &State, id: QueueId, mut rows: Vec<QueueRow>) -> Option<QueueRow> {
    let mut whole = if rows.len() > 1 { sum(catalog.partitioning(id), rows) } else { rows.pop()? };
    if let Err(obstacle) = catalog.wanted_partitions(id) {
        explain(&mut whole, &format!("the queue does not get the requested partitions: {obstacle}"));
    } else if let Some(obstacle) = catalog.conflict_with_partitions(id) {
        explain(&mut whole, &format!("the queue's policy is not applied in full: {obstacle}"));
    }
    Some(whole)
}

fn explain(row: &mut QueueRow, reason: &str) {
    row.why.push_str(if row.why.is_empty() { "" } else { "; " });
    row.why.push_str(reason);
}

/// The row of a queue with several partitions. Its replicas and consumers are those of partition 0.
fn sum(partitioning: &Partitions, rows: Vec<QueueRow>) -> QueueRow {
    let (why, rates, unclean_before) = Default::default();
    let mut whole =
        QueueRow { why, rates, unclean_before, ready: 0, unacked: 0, bytes: 0, archive: None, ..rows[0].clone() };
    whole.disk_pins.clear();
    whole.backlog.withheld = Withheld::default();
    for (partition, row) in (0..).zip(rows) {
        whole.ready += row.ready;
        whole.unacked += row.unacked;
        whole.bytes += row.bytes;
        if let Some(archive) = &row.archive {
            let sum = whole.archive.get_or_insert_default();
            sum.unarchived_bytes += archive.unarchived_bytes;
            sum.offloaded_bytes += archive.offloaded_bytes;
            sum.local_bytes += archive.local_bytes;
            sum.kept_local_by = sum.kept_local_by.take().or_else(|| archive.kept_local_by.clone());
        }
        for pin in &row.disk_pins {
            match whole.disk_pins.iter_mut().find(|sum| sum.cause == pin.cause) {
                Some(sum) => sum.bytes += pin.bytes,
                None => whole.disk_pins.push(*pin),
            }
        }
        whole.rates = add_rates(whole.rates, row.rates);
        whole.backlog = worse(std::mem::take(&mut whole.backlog), &row.backlog);
        if severity(&row.state) > severity(&whole.state) {
            whole.state.clone_from(&row.state);
        }
        for reason in row.why.split("; ").filter(|reason| !reason.is_empty()) {
            explain(&mut whole, &format!("partition {partition}: {reason}"));
        }
        whole.unclean_before.extend(row.unclean_before.iter().chain(&row.unclean).cloned());
        whole.partitions.push(PartitionRow { partition, holds_groups: partitioning.holds_groups(partition), row });
    }
    whole.unclean = whole.unclean_before.pop();
    if whole.partitions.iter().any(|partition| partition.holds_groups) {
        explain(&mut whole, "new partitions deliver groups after the old ones have delivered their earlier messages");
    }
    whole
}

/// The backlog with the more urgent cause, the older message and the shorter TTL of both, and the sums of the withheld messages.
fn worse(one: Backlog, other: &Backlog) -> Backlog {
    let urgency = |it: &Backlog| (it.needs_attention, it.cause.map(Reverse));
    let oldest_message_age = one.oldest_message_age.into_iter().chain(other.oldest_message_age).reduce(f64::max);
    let shortest_message_ttl = one.shortest_message_ttl.into_iter().chain(other.shortest_message_ttl).reduce(f64::min);
    let consumer_capacity = one.consumer_capacity.min(other.consumer_capacity);
    let withheld = Withheld {
        retrying: one.withheld.retrying + other.withheld.retrying,
        scheduled: one.withheld.scheduled + other.withheld.scheduled,
        behind_group: one.withheld.behind_group + other.withheld.behind_group,
    };
    Backlog {
        withheld,
        oldest_message_age,
        shortest_message_ttl,
        consumer_capacity,
        ..if urgency(other) > urgency(&one) { other.clone() } else { one }
    }
}

/// Adds up the reports of the partitions' leaders.
pub(super) fn combine_reports<'a>(mut reports: impl Iterator<Item = &'a LocalQueue>) -> LocalQueue {
    let mut whole = reports.next().cloned().unwrap_or_default();
    for report in reports {
        whole.growth = [0, 1].map(|nth| whole.growth[nth] + report.growth[nth]);
        whole.stats = add_stats(whole.stats, report.stats);
        whole.deferred += report.deferred;
        whole.live += report.live;
        whole.groups += report.groups;
        whole.head_timestamp = whole.head_timestamp.into_iter().chain(report.head_timestamp).min();
        for (reason, count) in &report.removed {
            *whole.removed.entry(reason.clone()).or_default() += count;
        }
        for (reason, count) in &report.discarded {
            *whole.discarded.entry(reason.clone()).or_default() += count;
        }
    }
    whole
}

/// Adds up the samples of partitions. A partition's last values count until its next sample.
pub(super) fn combine_samples(partitions: Vec<Samples>) -> Samples {
    let sum_at = |at: u64| {
        let mut sums = Vec::new();
        for samples in &partitions {
            let Some((_, values)) = samples.range(..=at).next_back().or(samples.first_key_value()) else { continue };
            sums.resize(sums.len().max(values.len()), 0);
            sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
        }
        (at, sums)
    };
    let times: BTreeSet<u64> = partitions.iter().flat_map(Samples::keys).copied().collect();
    times.into_iter().map(sum_at).collect()
}

/// The sums of two partitions' rates.
pub(crate) fn add_rates(one: Rates, other: Rates) -> Rates {
    Rates {
        publish: one.publish + other.publish,
        deliver: one.deliver + other.deliver,
        settle: one.settle + other.settle,
    }
}

fn add_stats(one: QueueStats, other: QueueStats) -> QueueStats {
    let add = |of: fn(QueueStats) -> Count| Count {
        count: of(one).count + of(other).count,
        rate: of(one).rate + of(other).rate,
    };
    QueueStats {
        published: add(|stats| stats.published),
        delivered: add(|stats| stats.delivered),
        delivered_no_ack: add(|stats| stats.delivered_no_ack),
        got: add(|stats| stats.got),
        got_nothing: add(|stats| stats.got_nothing),
        redelivered: add(|stats| stats.redelivered),
        acked: add(|stats| stats.acked),
    }
}
