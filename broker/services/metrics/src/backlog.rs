//! Finds the cause of a backlog from a leader's status and the progress between its readings.

use warren_http_client::model::{Backlog, BlockingMessage, Cause, PoisonMessage, Withheld};
use warren_shard::step::{BacklogStatus, GroupBlocker, GroupWait, Holdups, QueueStatus};
use warren_types::QueueId;

/// Messages are late, and consumers are stuck, after this many seconds. It is just below two sampling periods.
pub const LATE: f64 = 9.5;
/// If this many messages fail, the fault is more likely in the consumer than in the messages.
const SEVERAL: u64 = 3;
/// Consumers that had room for this fraction of the time are not the bottleneck.
const MOSTLY: f64 = 0.9;
/// The seconds without a redelivery after which a requeue loop has ended.
const LOOP_TIMEOUT: f64 = 60.0;

/// The ID by which operators name a message.
#[must_use]
pub fn message_id(queue: QueueId, offset: u64) -> String {
    match queue.partition() {
        0 => format!("{}-{offset}", queue.base().0),
        partition => format!("{}.{partition}-{offset}", queue.base().0),
    }
}

/// The partition and the offset in a [`message_id`] of this queue.
#[must_use]
pub fn parse_message_id(queue: QueueId, id: &str) -> Option<(u16, u64)> {
    let (of, offset) = id.split_once('-')?;
    let (base, partition) = of.split_once('.').unwrap_or((of, "0"));
    (base.parse() == Ok(queue.base().0)).then_some((partition.parse().ok()?, offset.parse().ok()?))
}

/// A queue's activity between two readings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    pub(crate) seconds: f64,
    pub(crate) delivered: u64,
    pub(crate) settled: u64,
    pub(crate) acked: u64,
    pub(crate) redelivered: u64,
    pub(crate) polled: u64,
    /// The messages that a TTL or a length limit has discarded.
    pub(crate) dropped: u64,
    /// The change of the number of messages.
    pub(crate) growth: f64,
}

/// How long the oldest ready message has waited for the first message of its group.
#[derive(Clone, Copy, Debug)]
struct GroupProgress {
    /// The offset of that first message.
    blocker: u64,
    /// The seconds for which readings have seen it.
    seconds: f64,
    /// Whether it has replaced another blocker. Otherwise it may be as old as the oldest ready message.
    is_successor: bool,
}

/// The progress of a queue's consumers over the recent readings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// [`BacklogStatus::capacity_time`] at the last reading, and the fraction of the period before it.
    capacity_time: u64,
    capacity: Option<f64>,
    was_holding: bool,
    had_consumers: bool,
    /// [`Holdups::returned`] at the last reading.
    returned: u64,
    /// The seconds for which consumers have held messages without finishing or returning one.
    stalled: f64,
    /// The seconds for which consumers were attached without receiving a message.
    unserved: f64,
    /// The seconds since a reading saw a redelivery.
    since_redelivery: Option<f64>,
    group: Option<GroupProgress>,
    /// The mean seconds for which consumers hold a message; `None` if they have acknowledged none.
    mean_hold: Option<f64>,
    /// Whether consumers have returned messages, and acknowledged none.
    is_failing: bool,
    is_dropping: bool,
    is_polled: bool,
    is_growing: bool,
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1e3
}

impl Progress {
    /// The progress after another reading. `activity` is `None` at the first.
    pub(crate) fn after(self, status: &BacklogStatus, activity: Option<Activity>) -> Self {
        let first = Self {
            capacity_time: status.capacity_time,
            was_holding: status.held > 0,
            had_consumers: status.has_consumers,
            returned: status.holdups.returned,
            ..Self::default()
        };
        let Some(activity) = activity.filter(|activity| activity.seconds > 0.0) else { return first };
        // Messages that expire are settled too, but make no room for a delivery.
        let has_finished = activity.acked > 0 || activity.settled > 0 && activity.delivered > 0;
        let has_returned = activity.redelivered > 0 || first.returned > self.returned;
        let available = status.capacity_time.checked_sub(self.capacity_time);
        let count = |so_far: f64, continues: bool| if continues { so_far + activity.seconds } else { 0.0 };
        let group = |GroupBlocker { offset, .. }| match self.group {
            Some(same) if same.blocker == offset => GroupProgress { seconds: same.seconds + activity.seconds, ..same },
            other => GroupProgress { blocker: offset, seconds: 0.0, is_successor: other.is_some() },
        };
        Self {
            capacity: available.map(|micros| (micros as f64 / 1e6 / activity.seconds).min(1.0)),
            stalled: count(self.stalled, self.was_holding && first.was_holding && !has_finished && !has_returned),
            unserved: count(self.unserved, self.had_consumers && first.had_consumers && activity.delivered == 0),
            since_redelivery: match activity.redelivered {
                0 => self.since_redelivery.map(|since| since + activity.seconds),
                _ => Some(0.0),
            },
            group: status.holdups.group_blocker.map(group),
            mean_hold: (activity.acked > 0).then(|| status.held as f64 * activity.seconds / activity.acked as f64),
            is_failing: has_returned && activity.acked == 0,
            is_dropping: activity.dropped > 0,
            is_polled: activity.polled > 0,
            is_growing: activity.growth > 0.0,
            ..first
        }
    }

    pub(crate) fn assess(self, status: &QueueStatus) -> Backlog {
        let holdups = status.backlog.holdups;
        let cause = self.cause(status);
        let is_requeued = matches!(cause, Some(Cause::PoisonMessage | Cause::RequeueLoop));
        let poison = status.backlog.most_returned.filter(|_| is_requeued);
        let blocker = holdups.group_blocker.filter(|_| cause == Some(Cause::BlockedGroup));
        Backlog {
            cause,
            needs_attention: match cause {
                None | Some(Cause::Scheduled | Cause::NewPartition) => false,
                Some(
                    Cause::NoConsumer
                    | Cause::SlowConsumers
                    | Cause::NoMatchingConsumer
                    | Cause::NoCredit
                    | Cause::BusyGroup
                    | Cause::RetryDelay,
                ) => self.is_growing,
                Some(Cause::SlowLeader) => self.is_growing || self.unserved > 0.0,
                Some(_) => true,
            },
            oldest_message_age: status.backlog.oldest_age.map(seconds),
            consumer_capacity: (self.capacity(status) * 1e3).round() / 1e3,
            stalled_for: self.stalled.round(),
            poison_message: poison
                .map(|(offset, returns)| PoisonMessage { id: message_id(status.queue, offset), returns }),
            disk_room: None,
            withheld: Withheld {
                retrying: holdups.retrying,
                scheduled: holdups.scheduled,
                behind_group: holdups.blocked,
            },
            blocking_message: blocker.map(|GroupBlocker { offset, wait }| BlockingMessage {
                id: message_id(status.queue, offset),
                is_delayed: wait == GroupWait::Delay,
            }),
            forced_prefetch: holdups.forced_prefetch,
            shortest_message_ttl: status.backlog.shortest_ttl.map(seconds),
        }
    }

    fn capacity(self, status: &QueueStatus) -> f64 {
        self.capacity.unwrap_or(if status.backlog.has_capacity { 1.0 } else { 0.0 })
    }

    fn cause(self, status: &QueueStatus) -> Option<Cause> {
        if status.backlog.is_paused {
            return Some(Cause::Paused);
        }
        self.cause_of_requeues(&status.backlog)
            .or_else(|| self.cause_of_held(status))
            .or_else(|| self.cause_of_ready(status))
            .or_else(|| self.cause_of_others(status))
    }

    /// Why messages are redelivered again and again.
    fn cause_of_requeues(self, status: &BacklogStatus) -> Option<Cause> {
        let Holdups { failing, retrying, .. } = status.holdups;
        if failing == 0 || self.since_redelivery.is_none_or(|since| since >= LOOP_TIMEOUT) {
            return None;
        }
        // A message that crashes its consumer returns with all prefetched ones, and leaves the queue without a consumer
        // for most of the time.
        let crashes = !(status.has_consumers && self.had_consumers || self.is_polled);
        Some(match () {
            () if failing < SEVERAL || crashes => Cause::PoisonMessage,
            () if retrying > 0 => Cause::RetryDelay,
            () => Cause::RequeueLoop,
        })
    }

    /// Why the messages that clients hold do not leave.
    fn cause_of_held(self, status: &QueueStatus) -> Option<Cause> {
        let BacklogStatus { held, oldest_age, holdups, .. } = status.backlog;
        let is_single = status.sole_consumer.as_ref().is_some_and(|sole| !sole.is_exclusive);
        Some(match () {
            () if held == 0 => return None,
            () if holdups.awaits_node && is_late(oldest_age) => Cause::UnreachableConsumer,
            () if self.stalled < LATE => return None,
            () if holdups.forced_prefetch.is_some() => Cause::ForcedPrefetch,
            () if is_single => Cause::StuckActiveConsumer,
            () => Cause::StuckConsumer,
        })
    }

    /// Why ready messages are not delivered.
    fn cause_of_ready(self, status: &QueueStatus) -> Option<Cause> {
        let BacklogStatus { held, ready_age, has_consumers, has_capacity, holdups, .. } = status.backlog;
        // A TTL or a length limit can discard the messages before they are late.
        if status.ready == 0 || !is_late(ready_age) && !self.is_dropping {
            return None;
        }
        let is_served = has_consumers || self.is_polled || status.sites.iter().any(|site| site.linked);
        Some(match () {
            () if !is_served => Cause::NoConsumer,
            () if holdups.awaits_leader && self.capacity(status) >= MOSTLY => Cause::SlowLeader,
            () if holdups.has_unselected => Cause::NoMatchingConsumer,
            () if holdups.retrying > 0 && self.is_failing => Cause::RetryDelay,
            () => match self.cause_in_group(status) {
                Some(cause) => cause,
                None if held == 0 && !has_capacity && self.unserved >= LATE => Cause::NoCredit,
                None => Cause::SlowConsumers,
            },
        })
    }

    /// Why the oldest ready message waits for its group, unless more consumers would help.
    fn cause_in_group(self, status: &QueueStatus) -> Option<Cause> {
        let BacklogStatus { ready_age, holdups, .. } = status.backlog;
        let GroupBlocker { offset, wait } = holdups.group_blocker?;
        let waited = match self.group.filter(|group| group.blocker == offset) {
            Some(group) if group.is_successor => group.seconds,
            Some(_) => ready_age.map_or(0.0, seconds),
            None => 0.0,
        };
        // Behind a large prefetch, every message is held for long.
        let is_overdue = waited >= LATE && self.mean_hold.is_none_or(|mean| waited > 2.0 * mean);
        match wait {
            GroupWait::LowerPartitions => Some(Cause::NewPartition),
            GroupWait::Removal if status.deferred > 0 => Some(Cause::BlockedDeadLetters),
            GroupWait::Delay => Some(Cause::BlockedGroup),
            GroupWait::Acknowledgement if is_overdue => Some(Cause::BlockedGroup),
            GroupWait::Acknowledgement | GroupWait::Removal => {
                (!holdups.has_spare_groups && self.capacity(status) >= MOSTLY).then_some(Cause::BusyGroup)
            }
        }
    }

    /// Why messages stay in the queue although no ready one is late.
    fn cause_of_others(self, status: &QueueStatus) -> Option<Cause> {
        let BacklogStatus { held, oldest_age, holdups, .. } = status.backlog;
        let is_late = is_late(oldest_age);
        let awaits_site = status.sites.iter().any(|site| site.reserved > 0 && !site.linked);
        Some(match () {
            () if is_late && status.deferred > 0 => Cause::BlockedDeadLetters,
            () if is_late && awaits_site => Cause::ReservedForSite,
            () if is_late && holdups.retrying > 0 => Cause::RetryDelay,
            () if is_late && held > 0 && self.is_growing && holdups.scheduled == 0 => Cause::SlowConsumers,
            () if holdups.scheduled > 0 => Cause::Scheduled,
            () => return None,
        })
    }
}

/// Whether a message of this age, in milliseconds, is late.
fn is_late(age: Option<u64>) -> bool {
    age.is_some_and(|age| seconds(age) >= LATE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cause after three readings of a queue with old messages and this activity.
    fn cause(backlog: BacklogStatus, activity: Activity) -> Option<Cause> {
        let age = backlog.oldest_age.or(Some(60_000));
        let backlog = BacklogStatus { oldest_age: age, ready_age: backlog.ready_age.or(age), ..backlog };
        let activity = Some(Activity { seconds: 5.0, ..activity });
        let mut progress = Progress::default();
        for (step, reading) in [None, activity, activity].into_iter().zip(0..) {
            let capacity_time = if backlog.has_capacity { reading * 5_000_000 } else { 0 };
            progress = progress.after(&BacklogStatus { capacity_time, ..backlog }, step);
        }
        progress.assess(&QueueStatus { ready: 100, backlog, ..QueueStatus::default() }).cause
    }

    #[test]
    fn backlog_causes_are_distinguished() {
        let idle = Activity::default();
        let working = Activity { delivered: 5, settled: 5, acked: 5, ..idle };
        let looping = Activity { delivered: 9, redelivered: 9, ..idle };
        let holding = BacklogStatus { held: 10, has_consumers: true, ..BacklogStatus::default() };
        let none = Holdups::default();
        let with = |holdups| BacklogStatus { holdups, ..holding };
        let failing = |failing| with(Holdups { failing, ..none });
        let young = BacklogStatus { oldest_age: Some(900), ..holding };
        let grouped =
            Holdups { group_blocker: Some(GroupBlocker { offset: 3, wait: GroupWait::Acknowledgement }), ..none };
        let unread = Holdups { awaits_leader: true, ..none };
        for (backlog, activity, expected) in [
            (BacklogStatus::default(), idle, Some(Cause::NoConsumer)),
            (BacklogStatus::default(), Activity { polled: 1, ..working }, Some(Cause::SlowConsumers)),
            (holding, idle, Some(Cause::StuckConsumer)),
            (holding, Activity { settled: 9, ..idle }, Some(Cause::StuckConsumer)),
            (holding, working, Some(Cause::SlowConsumers)),
            (young, working, None),
            (young, Activity { dropped: 1, ..working }, Some(Cause::SlowConsumers)),
            (BacklogStatus { ready_age: Some(900), ..holding }, working, None),
            (failing(1), looping, Some(Cause::PoisonMessage)),
            (failing(10), looping, Some(Cause::RequeueLoop)),
            (BacklogStatus { held: 0, has_consumers: false, ..failing(10) }, looping, Some(Cause::PoisonMessage)),
            (failing(1), idle, Some(Cause::StuckConsumer)),
            (with(Holdups { retrying: 50, ..none }), looping, Some(Cause::RetryDelay)),
            (with(Holdups { forced_prefetch: Some(100), ..none }), idle, Some(Cause::ForcedPrefetch)),
            (with(Holdups { awaits_node: true, ..none }), working, Some(Cause::UnreachableConsumer)),
            (with(grouped), working, Some(Cause::BlockedGroup)),
            (BacklogStatus { held: 1_000, ..with(grouped) }, working, Some(Cause::SlowConsumers)),
            (BacklogStatus { held: 0, ..holding }, idle, Some(Cause::NoCredit)),
            (BacklogStatus { held: 0, has_capacity: true, ..with(unread) }, idle, Some(Cause::SlowLeader)),
            (BacklogStatus { is_paused: true, ..holding }, idle, Some(Cause::Paused)),
        ] {
            assert_eq!(cause(backlog, activity), expected, "{backlog:?} {activity:?}");
        }
    }

    #[test]
    fn an_id_names_a_message_of_one_queue() {
        let queue = QueueId(7);
        for partition in [0, 3] {
            assert_eq!(
                parse_message_id(queue, &message_id(queue.with_partition(partition), 42)),
                Some((partition, 42))
            );
        }
        assert_eq!(["8-42", "7", "7-x", ""].map(|id| parse_message_id(queue, id)), [None; 4]);
    }
}
