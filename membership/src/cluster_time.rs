//! Compares this node's system clock with those of the other nodes, and sets the [cluster's time](clock::wall) (§6.12).
//!
//! Each clock is represented by its *origin*: its reading minus this node's [monotonic clock](clock::now), in microseconds.
//! An origin stays the same while time passes, so an agreement remains valid when the nodes that gave it are gone.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Code;
use warren_peer::catalog::Nothing;
use warren_replication::plural;
use warren_replication::types::NodeId;

use crate::clock;
use crate::config::TICK;
use crate::core::Core;
use crate::peers::Client;

/// Two clocks agree if they differ by at most this many microseconds.
const TOLERANCE: u64 = 5_000_000;
/// A change of the system clock by more microseconds is compared immediately.
const JUMP: u64 = 500_000;
/// The interval between two comparisons.
const INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a request. A reading is off by at most half of it.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A clock before 2020 has never been set. In microseconds since 1970.
const EARLIEST: i64 = 1_577_836_800_000_000;

/// Another node's answer.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    /// Its system clock. Release 0.1.0 reports none.
    system: Option<i64>,
    /// The time that a majority last agreed on, as that node knows it.
    agreed: Option<i64>,
}

/// The time to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// A majority agrees on it, or did so earlier.
    Agreed(i64),
    /// No clock contradicts it.
    Uncontested(i64),
    /// The clocks disagree, and none has a majority. The earliest expires no message too soon.
    Disputed(i64),
}

/// All that is known about the clocks.
struct Poll {
    own: i64,
    /// The last agreement.
    agreed: Option<i64>,
    others: Vec<Reading>,
    /// The number of nodes in the cluster.
    nodes: usize,
    /// The origin of a clock that shows [`EARLIEST`].
    earliest: i64,
}

const fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TOLERANCE
}

impl Poll {
    /// The system clocks that are set, beginning with this node's.
    fn clocks(&self) -> impl Iterator<Item = i64> {
        let all = [self.own].into_iter().chain(self.others.iter().filter_map(|reading| reading.system));
        all.filter(|clock| *clock >= self.earliest)
    }

    fn majority(&self) -> Option<i64> {
        self.clocks().find(|clock| self.clocks().filter(|other| agree(*clock, *other)).count() * 2 > self.nodes)
    }

    fn verdict(&self) -> Verdict {
        match self.majority().or(self.agreed).or_else(|| self.others.iter().find_map(|reading| reading.agreed)) {
            Some(agreed) => Verdict::Agreed(if agree(self.own, agreed) { self.own } else { agreed }),
            None if self.own >= self.earliest && self.clocks().all(|clock| agree(self.own, clock)) => {
                Verdict::Uncontested(self.own)
            }
            None => Verdict::Disputed(self.clocks().min().unwrap_or(self.own)),
        }
    }

    fn alarm(&self) -> Option<String> {
        match self.verdict() {
            _ if self.own < self.earliest => Some("clock: it is not set".to_owned()),
            Verdict::Agreed(agreed) if agreed != self.own => {
                let side = if self.own > agreed { "ahead of" } else { "behind" };
                let difference = roughly(self.own.abs_diff(agreed));
                Some(format!("clock: {difference} {side} the other nodes, whose time this node uses"))
            }
            Verdict::Disputed(_) => Some("clock: the nodes disagree, and no clock has a majority".to_owned()),
            _ => None,
        }
    }
}

/// A duration in microseconds as text that the error of a reading rarely changes.
fn roughly(micros: u64) -> String {
    let units = [(86_400_000_000, "day"), (3_600_000_000, "hour"), (60_000_000, "minute")];
    let (size, unit) = units.into_iter().find(|(size, _)| micros >= size - size / 50).unwrap_or((1_000_000, "second"));
    plural(micros.saturating_add(size / 2) / size, unit)
}

/// The result of this node's last comparison.
#[derive(Default)]
pub(crate) struct Clocks {
    agreed: Mutex<Option<i64>>,
    alarm: watch::Sender<Option<String>>,
}

impl Clocks {
    /// The time that a majority last agreed on, in milliseconds since 1970.
    pub(crate) fn agreed(&self) -> Option<u64> {
        self.agreed.lock().map(|origin| clock::now().0.saturating_add_signed(origin) / 1_000)
    }

    pub(crate) fn alarm(&self) -> watch::Receiver<Option<String>> {
        self.alarm.subscribe()
    }

    fn adopt(&self, poll: &Poll) {
        let verdict = poll.verdict();
        let (Verdict::Agreed(origin) | Verdict::Uncontested(origin) | Verdict::Disputed(origin)) = verdict;
        clock::set_origin(origin, verdict == Verdict::Disputed(origin));
        *self.agreed.lock() = (verdict == Verdict::Agreed(origin)).then_some(origin);
        let alarm = poll.alarm();
        match (&alarm, self.alarm.send_replace(alarm.clone())) {
            (Some(alarm), None) => {
                tracing::warn!(alarm, "this node's system clock is wrong; check its time synchronization")
            }
            (None, Some(_)) => tracing::info!("clock alarm cleared"),
            _ => {}
        }
    }
}

/// Asks a node for its clocks. `None` if it does not respond in time, or belongs to another cluster.
async fn read(mut client: Client, cluster: u64) -> Option<Reading> {
    let sent_at = clock::now();
    let answer = timeout(TIMEOUT, client.greet(Nothing {})).await.ok()?;
    // The timeout does not cover a pause of this process after the response has arrived.
    let round_trip = Some(clock::now().micros_since(sent_at)).filter(|time| *time <= clock::micros(TIMEOUT))?;
    let origin = |millis: u64| {
        let micros = i64::try_from(millis).ok().filter(|millis| *millis > 0)?.checked_mul(1_000)?;
        micros.checked_sub_unsigned(sent_at.0 + round_trip / 2)
    };
    match answer.map(tonic::Response::into_inner) {
        Ok(greeting) => [0, cluster]
            .contains(&greeting.cluster_id)
            .then(|| Reading { system: origin(greeting.clock), agreed: origin(greeting.agreed_clock) }),
        Err(status) => (status.code() == Code::Unimplemented).then(Reading::default),
    }
}

/// Compares the clocks once. Returns false if this node needs others for a majority, and none of them has responded.
pub(crate) async fn compare(core: &Core) -> bool {
    let Some(raft) = core.raft() else { return false };
    let members = raft.server_metrics().borrow().membership_config.clone();
    let mut readings = JoinSet::new();
    for (id, node) in members.nodes().filter(|(id, _)| **id != core.node().0) {
        core.peers.set_joined_address(NodeId(*id), &node.addr);
        if let Ok(client) = core.peers.client(NodeId(*id)) {
            readings.spawn(read(client, core.peers.cluster().map_or(0, |cluster| cluster.0)));
        }
    }
    let mut poll = Poll {
        own: clock::system_origin(),
        agreed: *core.clocks.agreed.lock(),
        others: Vec::new(),
        // A node that is joining knows no members yet, but is not alone.
        nodes: if members.nodes().next().is_some() { readings.len() + 1 } else { usize::MAX },
        earliest: EARLIEST - clock::now().0.cast_signed(),
    };
    while poll.majority().is_none()
        && let Some(reading) = readings.join_next().await
    {
        poll.others.extend(reading.ok().flatten());
    }
    core.clocks.adopt(&poll);
    !poll.others.is_empty() || members.voter_ids().eq([core.node().0])
}

/// Repeats the comparison periodically and after every jump of the system clock, until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    loop {
        let (own, due) = (clock::system_origin(), Instant::now() + INTERVAL);
        compare(&core).await;
        loop {
            clock::tick(TICK).await;
            if Instant::now() >= due || clock::system_origin().abs_diff(own) > JUMP {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Agreed, Disputed, Uncontested};
    use super::*;

    const DAY: i64 = 86_400_000_000;

    fn poll(own: i64, agreed: Option<i64>, others: &[i64], nodes: usize) -> Poll {
        let others = others.iter().map(|clock| Reading { system: Some(*clock), agreed: None }).collect();
        Poll { own, agreed, others, nodes, earliest: -1_000 * DAY }
    }

    #[test]
    fn a_majority_overrules_a_clock() {
        let wrong = poll(30 * DAY, None, &[0, 7], 3);
        assert_eq!(wrong.verdict(), Agreed(0));
        assert_eq!(
            wrong.alarm().as_deref(),
            Some("clock: 30 days ahead of the other nodes, whose time this node uses")
        );
        let right = poll(7, None, &[30 * DAY, 0], 3);
        assert_eq!((right.verdict(), right.alarm()), (Agreed(7), None));
        assert_eq!(poll(DAY, Some(0), &[DAY], 3).verdict(), Agreed(DAY), "the clocks were set together");
        assert_eq!(poll(DAY, Some(0), &[], 1).verdict(), Agreed(DAY), "a single node is its own majority");
    }

    #[test]
    fn without_a_majority_the_last_agreement_holds() {
        assert_eq!(poll(DAY, Some(0), &[0], 3).verdict(), Agreed(0));
        assert_eq!(poll(DAY, Some(0), &[], 3).verdict(), Agreed(0));
        let mut restarted = poll(-DAY, None, &[0], 3);
        assert_eq!((restarted.verdict(), restarted.alarm().is_some()), (Disputed(-DAY), true));
        restarted.others[0].agreed = Some(0);
        assert_eq!(restarted.verdict(), Agreed(0), "the other node remembers it");
        assert_eq!(poll(DAY, None, &[0], 2).verdict(), Disputed(0));
        assert_eq!(poll(0, None, &[7], 5).verdict(), Uncontested(0));
    }

    #[test]
    fn a_clock_that_was_never_set_has_no_vote() {
        let unset = -2_000 * DAY;
        assert_eq!(poll(unset, None, &[unset, 0], 3).verdict(), Disputed(0));
        let alone = poll(unset, None, &[], 1);
        assert_eq!((alone.verdict(), alone.alarm().as_deref()), (Disputed(unset), Some("clock: it is not set")));
    }
}
