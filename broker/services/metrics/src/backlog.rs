//! Finds the cause of a backlog from a leader's status and the progress between its readings.

use warren_http_client::model::{Backlog, Cause, PoisonMessage};
use warren_replication::types::QueueId;
use warren_shard::step::{BacklogStatus, QueueStatus};

/// Messages are late, and consumers are stuck, after this many seconds. It is just below two sampling periods.
pub const LATE: f64 = 9.5;
/// A message is poison after this many returns, while it is still redelivered.
const POISON_RETURNS: u32 = 5;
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
    /// The change of the number of messages.
    pub(crate) growth: f64,
}

/// The progress of a queue's consumers over the recent readings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// [`BacklogStatus::capacity_time`] at the last reading, and the fraction of the period before it.
    capacity_time: u64,
    capacity: Option<f64>,
    was_holding: bool,
    /// The seconds for which consumers have held messages without finishing one.
    stalled: f64,
    /// The seconds since a reading saw a redelivery.
    since_redelivery: Option<f64>,
    is_polled: bool,
    is_growing: bool,
}

impl Progress {
    /// The progress after another reading. `activity` is `None` at the first.
    pub(crate) fn after(self, status: &BacklogStatus, activity: Option<Activity>) -> Self {
        let first = Self { capacity_time: status.capacity_time, was_holding: status.held > 0, ..Self::default() };
        let Some(activity) = activity.filter(|activity| activity.seconds > 0.0) else { return first };
        // Messages that expire are settled too, but make no room for a delivery.
        let has_finished = activity.acked > 0 || activity.settled > 0 && activity.delivered > 0;
        let available = status.capacity_time.checked_sub(self.capacity_time);
        Self {
            capacity: available.map(|micros| (micros as f64 / 1e6 / activity.seconds).min(1.0)),
            stalled: if self.was_holding && first.was_holding && !has_finished {
                self.stalled + activity.seconds
            } else {
                0.0
            },
            since_redelivery: match activity.redelivered {
                0 => self.since_redelivery.map(|since| since + activity.seconds),
                _ => Some(0.0),
            },
            is_polled: activity.polled > 0,
            is_growing: activity.growth > 0.0,
            ..first
        }
    }

    pub(crate) fn assess(self, status: &QueueStatus) -> Backlog {
        let capacity = self.capacity.unwrap_or(if status.backlog.has_capacity { 1.0 } else { 0.0 });
        let age = status.backlog.oldest_age.map(|millis| millis as f64 / 1e3);
        let cause = self.cause(status, age.is_some_and(|age| age >= LATE));
        let poison = status.backlog.most_returned.filter(|_| cause == Some(Cause::PoisonMessage));
        Backlog {
            cause,
            needs_attention: match cause {
                None => false,
                Some(Cause::NoConsumer | Cause::SlowConsumers | Cause::NoMatchingConsumer) => self.is_growing,
                Some(_) => true,
            },
            oldest_message_age: age,
            consumer_capacity: (capacity * 1e3).round() / 1e3,
            stalled_for: self.stalled.round(),
            poison_message: poison
                .map(|(offset, returns)| PoisonMessage { id: message_id(status.queue, offset), returns }),
            disk_room: None,
        }
    }

    fn cause(self, status: &QueueStatus, is_late: bool) -> Option<Cause> {
        let BacklogStatus { held, most_returned, has_consumers, has_capacity, is_selective, is_paused, .. } =
            status.backlog;
        let is_looping = self.since_redelivery.is_some_and(|since| since < LOOP_TIMEOUT);
        let is_served = has_consumers || self.is_polled || status.sites.iter().any(|site| site.linked);
        let is_single = status.sole_consumer.as_ref().is_some_and(|sole| !sole.is_exclusive);
        Some(match () {
            () if is_paused => Cause::Paused,
            // A message that crashes its consumer leaves the queue without one for most of the time.
            () if is_looping && most_returned.is_some_and(|it| it.1 >= POISON_RETURNS) => Cause::PoisonMessage,
            () if !is_late => return None,
            () if held > 0 && self.stalled >= LATE && is_single => Cause::StuckActiveConsumer,
            () if held > 0 && self.stalled >= LATE => Cause::StuckConsumer,
            () if status.ready > 0 && !is_served => Cause::NoConsumer,
            () if status.ready > 0 && is_selective && has_capacity => Cause::NoMatchingConsumer,
            () if status.ready == 0 && status.deferred > 0 => Cause::BlockedDeadLetters,
            () if status.ready > 0 || held > 0 && self.is_growing => Cause::SlowConsumers,
            () => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cause after three readings of a queue with old messages and this activity.
    fn cause(backlog: BacklogStatus, activity: Activity) -> Option<Cause> {
        let backlog = BacklogStatus { oldest_age: backlog.oldest_age.or(Some(60_000)), ..backlog };
        let activity = Some(Activity { seconds: 5.0, ..activity });
        let progress =
            [None, activity, activity].into_iter().fold(Progress::default(), |it, step| it.after(&backlog, step));
        progress.assess(&QueueStatus { ready: 100, backlog, ..QueueStatus::default() }).cause
    }

    #[test]
    fn backlog_causes_are_distinguished() {
        let (idle, working) =
            (Activity::default(), Activity { delivered: 5, settled: 5, acked: 5, ..Activity::default() });
        let holding = BacklogStatus { held: 10, has_consumers: true, ..BacklogStatus::default() };
        let returned = BacklogStatus { most_returned: Some((3, 40)), ..holding };
        for (backlog, activity, expected) in [
            (BacklogStatus::default(), idle, Some(Cause::NoConsumer)),
            (BacklogStatus::default(), Activity { polled: 1, ..working }, Some(Cause::SlowConsumers)),
            (holding, idle, Some(Cause::StuckConsumer)),
            (holding, Activity { settled: 9, ..idle }, Some(Cause::StuckConsumer)),
            (holding, working, Some(Cause::SlowConsumers)),
            (BacklogStatus { oldest_age: Some(900), ..holding }, working, None),
            (returned, Activity { delivered: 9, redelivered: 9, ..idle }, Some(Cause::PoisonMessage)),
            (
                BacklogStatus { held: 0, has_consumers: false, ..returned },
                Activity { delivered: 2, redelivered: 2, ..idle },
                Some(Cause::PoisonMessage),
            ),
            (returned, idle, Some(Cause::StuckConsumer)),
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
