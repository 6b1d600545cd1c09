//! The `max-lag` alarm: it is raised when a queue's backup trails as far as `max-lag` allows
//! (§4.2), so that publishers wait for it, or when no backup could take over. Only publishers of
//! these queues are held back. A node reports one text, however many queues are concerned.

use std::time::Duration;

use tokio::sync::watch;
use tracing::{info, warn};
use warren_broker::shard::Shards;
use warren_catalog::State;
use warren_membership::{Membership, clock};
use warren_shard::step::QueueStatus;
use warren_types::Assignment;
use warren_types::plural;

/// How often queues are checked.
const LOOK: Duration = Duration::from_secs(1);
/// The alarm is raised after this many checks in a row with a queue at its limit, and lifted
/// after [`LIFTED_AFTER`] without one. Otherwise a backup that barely keeps up would make it come
/// and go.
const RAISED_AFTER: u32 = 2;
const LIFTED_AFTER: u32 = 5;

/// The alarm's name in all reports.
const NAME: &str = "max-lag";

/// Watches the queues until the task is dropped.
pub(super) async fn watch(membership: Membership, shards: Shards, raised: watch::Sender<Option<String>>) {
    let mut alarm = Alarm::default();
    loop {
        clock::tick(LOOK).await;
        let me = Some(membership.process());
        let led_with_lag = |assignment: &Assignment| assignment.leader == me && assignment.max_lag.is_some();
        let may_lag = membership.state().queues().any(|(_, queue)| led_with_lag(&queue.assignment));
        let statuses = if may_lag { shards.statuses().await } else { Vec::new() };
        let held = held(&membership.state(), &statuses);
        let before = alarm.raised.is_some();
        alarm.look(held);
        match (&alarm.raised, before) {
            (Some(text), false) => {
                warn!(alarm = text, "backups have reached max-lag, which delays confirms, or are missing")
            }
            (None, true) => info!("backups are within max-lag again"),
            _ => {}
        }
        raised.send_if_modified(|raised| {
            let changed = *raised != alarm.raised;
            raised.clone_from(&alarm.raised);
            changed
        });
    }
}

/// The state of a queue's backup. A greater value is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Backup {
    /// It lacks this many messages.
    Behind(u64),
    Missing,
}

/// How many queues led here have a backup that is at its limit or missing, and the worst of them: its backup and its
/// name.
fn held(catalog: &State, statuses: &[QueueStatus]) -> Option<(usize, Backup, String)> {
    let mut count = 0;
    let mut worst: Option<(Backup, String)> = None;
    for status in statuses.iter().filter(|status| status.leading) {
        let Some(queue) = catalog.queue(status.queue) else { continue };
        let Some(max_lag) = &queue.assignment.max_lag else { continue };
        let at_limit = status.lags.iter().filter(|(_, lag)| lag.is_near(max_lag));
        let behind = at_limit.map(|(_, lag)| Backup::Behind(lag.messages)).max();
        if let Some(backup) = behind.or(queue.assignment.lacks_backup().then_some(Backup::Missing)) {
            count += 1;
            if worst.as_ref().is_none_or(|(worst, _)| backup > *worst) {
                worst = Some((backup, queue.name.clone()));
            }
        }
    }
    worst.map(|(backup, name)| (count, backup, name))
}

/// The alarm, which is raised and lifted with a delay.
#[derive(Debug, Default)]
struct Alarm {
    raised: Option<String>,
    /// Checks in a row that contradict the current state.
    against: u32,
}

impl Alarm {
    fn look(&mut self, held: Option<(usize, Backup, String)>) {
        match held {
            Some((count, backup, name)) => {
                self.against = if self.raised.is_none() { self.against + 1 } else { 0 };
                if self.raised.is_some() || self.against >= RAISED_AFTER {
                    let state = match backup {
                        Backup::Behind(messages) => format!("by {}", plural(messages, "message")),
                        Backup::Missing => "without a backup".to_owned(),
                    };
                    self.raised = Some(format!("{NAME}: {}, '{name}' {state}", plural(count, "queue")));
                    self.against = 0;
                }
            }
            None => {
                self.against = if self.raised.is_some() { self.against + 1 } else { 0 };
                if self.against >= LIFTED_AFTER {
                    *self = Self::default();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_more_than_a_moment_to_raise_or_lift_it() {
        let mut alarm = Alarm::default();
        let one = || Some((1, Backup::Behind(500), "orders".to_owned()));
        alarm.look(one());
        alarm.look(None);
        alarm.look(one());
        assert_eq!(alarm.raised, None);
        alarm.look(one());
        assert_eq!(alarm.raised.as_deref(), Some("max-lag: 1 queue, 'orders' by 500 messages"));
        for _ in 1..LIFTED_AFTER {
            alarm.look(None);
        }
        alarm.look(Some((2, Backup::Missing, "bills".to_owned())));
        assert_eq!(alarm.raised.as_deref(), Some("max-lag: 2 queues, 'bills' without a backup"));
        for _ in 0..LIFTED_AFTER {
            alarm.look(None);
        }
        assert_eq!(alarm.raised, None);
    }
}
