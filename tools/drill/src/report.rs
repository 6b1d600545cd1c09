//! The results of a drill, and which of them are failures.

use std::time::Duration;

use serde::Serialize;
use warren_http_client::model::{NodeLoadRow, UncleanRow, Watch};
use warren_load::{Deliveries, PublisherOutcome};
use warren_types::plural;

use super::clients::{AFFECTED, Done};
use super::loss::{Lost, check_loss};
use super::plan::Roles;
use super::{Evidence, Finding};

/// Messages confirmed per second, in three phases.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Rates {
    /// Before the first step.
    pub before: u64,
    /// From the last repair until all replicas were in sync.
    pub catching_up: Option<u64>,
    /// After the last step.
    pub after: u64,
}

/// The longest times that a drill accepts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Thresholds {
    /// See [`Report::longest_confirm_gap_ms`].
    pub confirm_gap: Option<Duration>,
    /// See [`Report::longest_delivery_gap_ms`].
    pub delivery_gap: Option<Duration>,
    /// See [`Report::back_in_sync_ms`].
    pub recovery: Option<Duration>,
}

/// The findings of one run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The drill's name.
    pub drill: String,
    /// Whether there are no failures.
    pub passed: bool,
    /// The failures, in sentences.
    pub failures: Vec<String>,
    /// The observed effect of each fault and repair.
    pub evidence: Vec<Evidence>,
    /// The applications' queues that the drill could have harmed, and the others that have changed.
    pub applications: Vec<Finding>,
    /// The queue's name.
    pub queue: String,
    /// The nodes' roles at the beginning.
    pub roles: Roles,
    /// Whether there were nodes without faults. Their clients must notice at most a pause.
    pub steady: bool,
    /// Whether the messages passed a link. Links deliver at least once, and may repeat or reorder after a failure.
    pub is_linked: bool,
    /// Whether the drill switches sites. A site that steps down rejects publishes until it has disconnected its clients.
    #[serde(skip)]
    pub switches_sites: bool,
    /// The queue's leader at the end.
    pub leader: Option<String>,
    /// The queue's epoch at the beginning.
    pub epoch_before: u64,
    /// The queue's epoch at the end.
    pub epoch_after: u64,
    /// Messages sent.
    pub attempted: u64,
    /// Messages confirmed.
    pub confirmed: u64,
    /// Messages refused by a nack.
    pub refused: u64,
    /// Distinct messages delivered.
    pub delivered: u64,
    /// Messages confirmed but never delivered, though the policy does not allow it.
    pub lost: u64,
    /// Messages confirmed and lost, as the policy allows and `takeovers` report.
    pub lost_as_told: u64,
    /// Takeovers that may have lost messages, as reported by the cluster.
    pub takeovers: Vec<UncleanRow>,
    /// Duplicate deliveries that neither a lost connection nor a takeover explains.
    pub duplicated: u64,
    /// Duplicate deliveries after a client lost its connection: the publisher sent messages again,
    /// or the consumer's acknowledgements were lost.
    pub duplicated_by_reconnect: u64,
    /// Duplicate deliveries after one of `takeovers` lost acknowledgements or confirms.
    pub duplicated_by_takeover: u64,
    /// Duplicate deliveries through a link, where no client lost its connection.
    pub duplicated_by_link: u64,
    /// Messages delivered after a later one of the same publisher, and of the same group if there are groups.
    pub out_of_order: u64,
    /// Messages delivered while another one of their group was unacknowledged.
    pub overlapping: u64,
    /// Deliveries marked as redelivered.
    pub redelivered: u64,
    /// Connections lost by clients of nodes without faults.
    pub steady_connections_lost: u64,
    /// Connections lost by all other clients.
    pub hurt_connections_lost: u64,
    /// Longest time without a confirm, in milliseconds, for a client of a node without faults if
    /// there is one.
    pub longest_confirm_gap_ms: u64,
    /// The same for a client of a node with faults.
    pub longest_confirm_gap_of_hurt_client_ms: u64,
    /// Longest time without a delivery, in milliseconds.
    pub longest_delivery_gap_ms: u64,
    /// Time from the last repair until all replicas were in sync, in milliseconds.
    pub back_in_sync_ms: Option<u64>,
    /// Time from the first fault until all replicas were in sync, in milliseconds.
    pub back_in_sync_since_fault_ms: Option<u64>,
    /// The most memory that a node has used since its last start, in bytes.
    pub most_memory: Option<u64>,
    /// Messages confirmed per second.
    pub confirmed_per_second: Rates,
    /// The replicas and leaders of each node, if the drill checks their balance.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeLoadRow>,
    /// Counters over time, and when each step was taken.
    #[serde(skip)]
    pub watch: Watch,
}

impl Report {
    /// Counts messages and connections; `size` is the size of a message.
    pub(super) fn count(&mut self, done: &Done, size: usize) {
        let deliveries: &Deliveries = &done.consumed.deliveries;
        let published = &done.published;
        self.attempted = published.iter().map(|publisher| publisher.attempted).sum();
        self.confirmed = published.iter().map(|publisher| publisher.confirmed.len()).sum();
        self.refused = published.iter().map(|publisher| publisher.refused).sum();
        self.delivered = deliveries.delivered();
        (self.out_of_order, self.overlapping) = match &done.shared.groups {
            Some(groups) => (groups.out_of_order(), groups.overlapping()),
            None => (deliveries.out_of_order(), 0),
        };
        self.redelivered = deliveries.redelivered;
        for publisher in published {
            let duplicated = deliveries.publisher(publisher.id).map_or(0, |seen| seen.duplicated);
            if publisher.connections_lost + done.consumed.connections_lost > 0 {
                self.duplicated_by_reconnect += duplicated;
            } else if !self.takeovers.is_empty() {
                self.duplicated_by_takeover += duplicated;
            } else if self.is_linked {
                self.duplicated_by_link += duplicated;
            } else {
                self.duplicated += duplicated;
            }
            if publisher.id == AFFECTED || !self.steady {
                self.hurt_connections_lost += publisher.connections_lost;
            } else {
                self.steady_connections_lost += publisher.connections_lost;
            }
        }
        if self.steady {
            self.steady_connections_lost += done.consumed.connections_lost;
        } else {
            self.hurt_connections_lost += done.consumed.connections_lost;
        }
        let lost = |publisher: &PublisherOutcome| Lost {
            missing: deliveries.lost(publisher.id, &publisher.confirmed),
            attempted: publisher.attempted,
        };
        let lost: Vec<Lost> = published.iter().map(lost).collect();
        let count = lost.iter().map(|lost| lost.missing.count).sum();
        if count > 0 {
            match check_loss(&lost, &self.takeovers, size, deliveries.duplicated()) {
                Ok(()) => self.lost_as_told = count,
                Err(why) => {
                    self.lost = count;
                    self.failures.push(why.to_string());
                }
            }
        }
    }

    pub(super) fn evaluate(&mut self, published: &[PublisherOutcome], timeout: Duration, limits: Thresholds) {
        let mut failures = std::mem::take(&mut self.failures);
        let mut none = |count: u64, noun: &str, what: &str| {
            if count > 0 {
                failures.push(format!("{} {what}", plural(count, noun)));
            }
        };
        none(self.duplicated, "message", "duplicated although no client lost its connection");
        none(if self.is_linked { 0 } else { self.out_of_order }, "message", "delivered out of order");
        none(self.overlapping, "message", "delivered while its group had an unacknowledged message");
        none(self.steady_connections_lost, "connection", "lost on unaffected nodes");
        let unanswered = |publisher: &PublisherOutcome| {
            publisher.attempted.saturating_sub(publisher.confirmed.len() + publisher.refused)
        };
        none(published.iter().map(unanswered).sum(), "message", "neither confirmed nor rejected");
        none(if self.switches_sites { 0 } else { self.refused }, "message", "rejected");
        if self.back_in_sync_ms.is_none() {
            failures.push(format!("not all replicas were in sync after {} s", timeout.as_secs()));
        }
        for (what, time, limit) in [
            ("longest confirm gap", self.longest_confirm_gap_ms, limits.confirm_gap),
            ("longest delivery gap", self.longest_delivery_gap_ms, limits.delivery_gap),
            ("time to sync after the last repair", self.back_in_sync_ms.unwrap_or(0), limits.recovery),
        ] {
            let exceeded = limit.map(millis).filter(|limit| *limit < time);
            failures.extend(exceeded.map(|limit| format!("the {what} was {time} ms; the limit is {limit} ms")));
        }
        self.passed = failures.is_empty();
        self.failures = failures;
    }
}

/// Describes each node whose replicas or leaders differ from the mean by more than this percentage.
pub(super) fn uneven(nodes: &[NodeLoadRow], percent: u32) -> Vec<String> {
    let mut failures = Vec::new();
    for (noun, of) in [("replica", (|node| node.replicas) as fn(&NodeLoadRow) -> u64), ("leader", |node| node.leaders)]
    {
        let total = nodes.iter().map(of).sum::<u64>();
        let count = nodes.len() as u64;
        let is_off = |node: &&NodeLoadRow| (of(node) * count).abs_diff(total) * 100 > total * u64::from(percent);
        failures.extend(nodes.iter().filter(is_off).map(|node| {
            let held = plural(of(node), noun);
            let mean = total as f64 / count as f64;
            format!("{} has {held}, more than {percent}% from the mean of {mean:.1}", node.name)
        }));
    }
    failures
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    //! What counts as a failure.

    use super::super::clients::STEADY;
    use super::*;
    use warren_load::{ConsumerOutcome, Stamp};

    #[test]
    fn a_node_too_far_from_the_mean_is_a_failure() {
        let node = |(name, replicas, leaders): (&str, u64, u64)| NodeLoadRow {
            name: name.into(),
            replicas,
            leaders,
            ..Default::default()
        };
        assert_eq!(uneven(&[("a", 27, 9), ("b", 33, 11)].map(node), 10), Vec::<String>::new());
        let failures = uneven(&[("a", 30, 8), ("b", 30, 11), ("c", 30, 11)].map(node), 10);
        assert_eq!(failures, ["a has 8 leaders, more than 10% from the mean of 10.0"]);
    }

    /// Two publishers with three confirmed messages each.
    fn published() -> Vec<PublisherOutcome> {
        let publisher = |id| {
            let mut publisher = PublisherOutcome { id, attempted: 3, ..Default::default() };
            for sequence in 0..3 {
                publisher.confirmed.insert(sequence);
            }
            publisher
        };
        vec![publisher(STEADY), publisher(AFFECTED)]
    }

    /// A consumer that saw these messages, given as publisher and sequence number.
    fn consumed(seen: &[(u32, u64)]) -> ConsumerOutcome {
        let mut consumer = ConsumerOutcome::default();
        for (publisher, sequence) in seen {
            let stamp = Stamp { run: 0, publisher: *publisher, sequence: *sequence, intended: 0 };
            consumer.deliveries.deliver(&stamp, false);
        }
        consumer
    }

    const ALL: [(u32, u64); 6] = [(0, 0), (1, 0), (0, 1), (1, 1), (0, 2), (1, 2)];

    fn evaluated(published: Vec<PublisherOutcome>, seen: &[(u32, u64)], change: impl FnOnce(&mut Report)) -> Report {
        let mut report = Report { steady: true, back_in_sync_ms: Some(80), ..Report::default() };
        let done = Done { published, consumed: consumed(seen), shared: warren_load::Shared::new(0).into() };
        report.count(&done, 100);
        change(&mut report);
        let limit = Some(Duration::from_secs(1));
        let thresholds = Thresholds { confirm_gap: limit, delivery_gap: limit, recovery: limit };
        report.evaluate(&done.published, Duration::from_secs(9), thresholds);
        report
    }

    #[test]
    fn complete_ordered_delivery_passes() {
        let report = evaluated(published(), &ALL, |_| {});
        assert!(report.passed, "{report:?}");
        assert_eq!((report.attempted, report.confirmed, report.delivered), (6, 6, 6));
    }

    #[test]
    fn a_confirmed_message_that_never_arrives_fails() {
        let report = evaluated(published(), &ALL[..5], |_| {});
        assert_eq!(report.failures, ["1 confirmed message not delivered"]);
    }

    #[test]
    fn only_a_client_that_lost_its_connection_may_cause_duplicates() {
        let mut seen = ALL.to_vec();
        seen.push((1, 2));
        assert!(!evaluated(published(), &seen, |_| {}).passed);
        let mut lost = published();
        lost[AFFECTED as usize].connections_lost = 1;
        let report = evaluated(lost, &seen, |_| {});
        assert!(report.passed && report.duplicated_by_reconnect == 1, "{report:?}");
        let mut lost = published();
        lost[AFFECTED as usize].connections_lost = 1;
        seen.push((0, 2));
        assert!(!evaluated(lost, &seen, |_| {}).passed);
    }

    #[test]
    fn disorder_lost_connections_and_missing_answers_fail() {
        let swapped = [(0, 1), (1, 0), (0, 0), (1, 1), (0, 2), (1, 2)];
        assert!(!evaluated(published(), &swapped, |_| {}).passed);

        let mut lost = published();
        lost[STEADY as usize].connections_lost = 1;
        assert!(!evaluated(lost, &ALL, |_| {}).passed);

        let mut unanswered = published();
        unanswered[STEADY as usize].attempted = 4;
        let report = evaluated(unanswered, &ALL, |_| {});
        assert_eq!(report.failures, ["1 message neither confirmed nor rejected"]);
    }

    #[test]
    fn only_a_switch_of_sites_may_reject_messages() {
        let rejected = || {
            let mut all = published();
            all[STEADY as usize].attempted = 4;
            all[STEADY as usize].refused = 1;
            all
        };
        assert_eq!(evaluated(rejected(), &ALL, |_| {}).failures, ["1 message rejected"]);
        assert!(evaluated(rejected(), &ALL, |report| report.switches_sites = true).passed);
    }

    #[test]
    fn an_unsynchronized_mirror_or_a_long_pause_fails() {
        let report = evaluated(published(), &ALL, |report| report.back_in_sync_ms = None);
        assert_eq!(report.failures, ["not all replicas were in sync after 9 s"]);
        assert!(!evaluated(published(), &ALL, |report| report.longest_confirm_gap_ms = 1001).passed);
        assert!(!evaluated(published(), &ALL, |report| report.longest_delivery_gap_ms = 1001).passed);
        assert!(!evaluated(published(), &ALL, |report| report.back_in_sync_ms = Some(1001)).passed);
    }
}
