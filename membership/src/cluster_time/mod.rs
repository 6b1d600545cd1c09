//! Compares this node's system clock with those of the other nodes, and sets the [cluster's time](clock::wall) (§6.12).
//!
//! Each clock is represented by its *origin*: its reading minus this node's [monotonic clock](clock::now), in microseconds.
//! An origin stays the same while time passes, so an agreement remains valid when the nodes that gave it are gone.

mod poll;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Code;
use warren_peer::catalog::Nothing;
use warren_store::Database;
use warren_types::NodeId;

use crate::clock;
use crate::config::TICK;
use crate::core::Core;
use crate::peers::Client;
use crate::raft::settled_time;
use poll::{Poll, Reading, Verdict, agree};

/// A change of the system clock by more microseconds is compared immediately.
const JUMP: u64 = 500_000;
/// The interval between two comparisons.
const INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a request. A reading is off by at most half of it.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a new time must last until it is settled. Until then, an earlier one is not used, and a later one can be undone.
const SETTLING: Duration = Duration::from_secs(5 * 60);
/// How often the settled time is stored.
const STORE_INTERVAL: Duration = Duration::from_secs(60);

/// This node's view of the time.
#[derive(Default)]
pub(crate) struct Clocks {
    state: Mutex<State>,
    alarm: watch::Sender<Option<String>>,
}

#[derive(Clone, Copy, Default)]
struct State {
    /// See [`Poll::agreed`].
    agreed: Option<i64>,
    /// See [`Poll::settled`]. `None` until it has been read from the disk.
    settled: Option<i64>,
    /// Since when the majority has differed from the settled time.
    differs_since: Option<Instant>,
    stored_at: Option<Instant>,
}

impl State {
    /// Returns the settled time if it is to be stored now.
    fn update(&mut self, poll: &Poll) -> Option<i64> {
        let verdict = poll.verdict();
        let (Verdict::Agreed(used) | Verdict::Held(used)) = verdict else { return None };
        // The time on the disk is behind by the node's downtime.
        let is_first = self.agreed.replace(used).is_none();
        if verdict == Verdict::Agreed(used)
            && (is_first || poll.may_go_back || used < poll.settled || agree(used, poll.settled))
        {
            self.settled = Some(used);
            self.differs_since = None;
        } else {
            self.differs_since.get_or_insert_with(Instant::now);
        }
        let is_due =
            self.stored_at.is_none_or(|at| at.elapsed() >= STORE_INTERVAL) || used < poll.settled - JUMP.cast_signed();
        is_due.then(|| self.stored_at = Some(Instant::now())).and(self.settled)
    }
}

/// The reading of a clock with this origin, in milliseconds since 1970.
fn millis(origin: i64) -> u64 {
    clock::now().0.saturating_add_signed(origin) / 1_000
}

impl Clocks {
    /// The time in use, in milliseconds since 1970, unless it is provisional.
    pub(crate) fn agreed(&self) -> Option<u64> {
        self.state.lock().agreed.map(millis)
    }

    pub(crate) fn alarm(&self) -> watch::Receiver<Option<String>> {
        self.alarm.subscribe()
    }

    /// The settled time. After a start, it continues from the stored one as if the node had not been down.
    fn settled(&self, database: &Database) -> i64 {
        *self.state.lock().settled.get_or_insert_with(|| {
            let stored =
                settled_time::load(database).inspect_err(|error| tracing::warn!(%error, "cannot read the stored time"));
            stored.unwrap_or(0).saturating_mul(1_000).cast_signed() - clock::now().0.cast_signed()
        })
    }

    fn adopt(&self, database: &Arc<Database>, poll: &Poll) {
        let (Verdict::Agreed(origin) | Verdict::Held(origin) | Verdict::Provisional(origin)) = poll.verdict();
        clock::set_origin(origin);
        if let Some(settled) = self.state.lock().update(poll) {
            let database = Arc::clone(database);
            // Not awaited, because the disk may stall. An older time is a lower bound too.
            tokio::task::spawn_blocking(move || drop(settled_time::store(&database, millis(settled))));
        }
        let alarm = poll.alarm();
        match (&alarm, self.alarm.send_replace(alarm.clone())) {
            (Some(alarm), None) => {
                tracing::warn!(alarm, "the clocks disagree; check the time synchronization of the nodes")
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
    let State { agreed, differs_since, .. } = *core.clocks.state.lock();
    let mut poll = Poll {
        own: clock::system_origin(),
        agreed,
        settled: core.clocks.settled(&core.database),
        may_go_back: differs_since.is_some_and(|since| since.elapsed() >= SETTLING),
        others: Vec::new(),
        // A node that is joining knows no members yet, but is not alone.
        nodes: if members.nodes().next().is_some() { readings.len() + 1 } else { usize::MAX },
    };
    while poll.majority().is_none()
        && let Some(reading) = readings.join_next().await
    {
        poll.others.extend(reading.ok().flatten());
    }
    core.clocks.adopt(&core.database, &poll);
    !poll.others.is_empty() || members.voter_ids().eq([core.node().0])
}

/// Repeats the comparison periodically and after every jump of the system clock, until membership stops.
pub(crate) async fn run(core: Arc<Core>) {
    loop {
        let own = clock::system_origin();
        compare(&core).await;
        let due = Instant::now() + if core.clocks.agreed().is_some() { INTERVAL } else { INTERVAL / 10 };
        loop {
            clock::tick(TICK).await;
            if Instant::now() >= due || clock::system_origin().abs_diff(own) > JUMP {
                break;
            }
        }
    }
}
