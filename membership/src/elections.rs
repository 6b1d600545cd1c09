//! Decides when this node stands for election as the catalog's leader; Raft's own election timer is
//! off. Standing too early replaces a leader that was only busy. Standing too late holds up all
//! queues of a dead one. So a node stands as soon as the voters may vote again if the leader is
//! dead, but gives a live one much time. After each failed election it waits longer, so that even a
//! slow disk can write the votes in between.
//!
//! If the leader's port is closed, all voters stand immediately. That ends their Raft leases, and splits no
//! vote: within a term, a node gives its vote to the candidate with the highest ID.
//!
//! None of this affects safety: Raft alone decides who is elected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use warren_replication::types::NodeId;

use crate::config::Timing;
use crate::core::Core;

/// How much later each further voter stands, so that votes are not split.
const STAGGER: Duration = Duration::from_millis(60);
/// Another voter may have heard the leader this much later than this node did. It votes for nobody
/// before its own Raft lease is over.
const MARGIN: Duration = Duration::from_millis(10);
/// How long an election may take before the next one is called: `FIRST` at first, doubled after
/// each failed election, at most `LAST`.
const FIRST: Duration = Duration::from_millis(250);
const LAST: Duration = Duration::from_secs(3);
/// How much longer a node waits after it was refused a vote for its shorter log.
const OTHERS_FIRST: Duration = Duration::from_secs(6);
/// How often to look without being notified.
const GLANCE: Duration = Duration::from_millis(100);

/// What this node knows of the catalog's leader and voters at one moment.
struct Sight {
    now: Instant,
    me: NodeId,
    voters: BTreeSet<NodeId>,
    live: BTreeSet<NodeId>,
    /// Whether a majority of the voters is running, registered or not.
    quorate: bool,
    leader: Option<NodeId>,
    /// Whether the leader's streams were reset and its port is closed.
    has_crashed: bool,
    /// This node's last vote: its term, and the candidate.
    vote: (u64, NodeId),
    /// When the leader was last heard.
    heard: Instant,
    /// Whether a voter has refused this node for its shorter log since the last look.
    outrun: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Stand,
    /// Look again at this moment, or earlier if something changes.
    LookAt(Instant),
}

/// What this node remembers between two looks.
struct Standing {
    lease: Duration,
    silence: Duration,
    /// When this process started, or last woke up from a suspension longer than a leader may be silent.
    awake: Instant,
    looked: Instant,
    /// Nodes seen alive since `awake`. A node that has just started or woken up has not heard the others
    /// yet, and must not take them for dead.
    seen: BTreeSet<NodeId>,
    /// When the reason for an election was first seen.
    since: Option<Instant>,
    /// This node led when it stopped, and no other node is known to have stood for election since.
    led: bool,
    vote: (u64, NodeId),
    /// When that vote was first seen.
    voted: Instant,
    /// When this node asked Raft for an election after that vote. Raft has not started it yet.
    stood: Option<Instant>,
    /// Elections since the last leader.
    elections: u32,
    /// Another voter has more of the log, so this node cannot be elected while that one is there. If it
    /// stood all the same, it would only delay the others, whose terms and waits would start again.
    outrun: bool,
}

impl Standing {
    fn new(now: Instant, timing: &Timing, led: bool) -> Self {
        Self {
            lease: timing.raft_lease,
            silence: timing.silence,
            awake: now,
            looked: now,
            seen: BTreeSet::new(),
            since: None,
            led,
            vote: (0, NodeId(0)),
            voted: now,
            stood: None,
            elections: 0,
            outrun: false,
        }
    }

    fn look(&mut self, sight: &Sight) -> Next {
        let now = sight.now;
        // This process was suspended, so the silence says nothing about the leader.
        if now > self.looked + self.silence {
            self.awake = now;
            self.seen.clear();
            self.since = None;
        }
        self.looked = now;
        self.seen.extend(&sight.live);
        self.outrun |= sight.outrun;
        // Right after its start Raft reports no vote.
        self.led &= sight.leader.is_none() && (sight.vote.0 == 0 || sight.vote.1 == sight.me);
        if sight.vote != self.vote {
            self.vote = sight.vote;
            self.voted = now;
            self.stood = None;
            self.elections += 1;
        }
        // Raft has not started the election yet, probably because its disk is busy.
        if let Some(until) = self.stood.map(|stood| stood + LAST).filter(|until| now < *until) {
            return Next::LookAt(until);
        }
        let last_led = self.led && sight.vote.1 == sight.me && sight.quorate;
        let free = match sight.leader {
            Some(leader) => {
                let gone = self.seen.contains(&leader) && !sight.live.contains(&leader);
                let silent_at = sight.heard.max(self.awake) + self.silence;
                if leader == sight.me || !(gone || now >= silent_at) {
                    self.since = None;
                    self.elections = 0;
                    self.outrun = false;
                    return Next::LookAt(if leader == sight.me { now + GLANCE } else { silent_at });
                }
                sight.heard + self.lease + MARGIN
            }
            // Nobody has led since this node did, so there is no leader to disturb.
            None if last_led && self.elections < 2 => self.awake,
            None if last_led => self.voted + self.patience(),
            // Another node has stood for election. But a vote from before this start says nothing about the
            // present.
            None => (self.voted + self.patience()).max(self.awake + self.silence),
        };
        let Some(rank) = self.rank(sight) else { return Next::LookAt(now + GLANCE) };
        let since = *self.since.get_or_insert(now);
        // After a failed election the votes are given more time.
        let stagger = if self.elections == 0 { STAGGER } else { self.patience() / 3 };
        let others_first = if self.outrun { OTHERS_FIRST } else { Duration::ZERO };
        let is_urgent = sight.has_crashed && self.elections == 0;
        let due = if is_urgent { now } else { free.max(since) + stagger * rank + others_first };
        if now < due {
            return Next::LookAt(due);
        }
        self.stood = Some(now);
        self.outrun = false;
        Next::Stand
    }

    fn patience(&self) -> Duration {
        (FIRST * 2_u32.pow(self.elections.saturating_sub(1).min(8))).min(LAST)
    }

    /// How many live voters stand before this node. `None` if this node has no vote.
    fn rank(&self, sight: &Sight) -> Option<u32> {
        if !sight.voters.contains(&sight.me) {
            return None;
        }
        let before = sight.voters.range(..sight.me).filter(|voter| sight.live.contains(voter)).count();
        u32::try_from(before).ok()
    }
}

/// Stands for election when it is time, for as long as membership runs. `led` says whether this
/// node led when it stopped.
pub(crate) async fn run(core: Arc<Core>, led: bool) {
    let Some(raft) = core.raft() else { return };
    let mut metrics = raft.server_metrics();
    let mut live = core.liveness.live();
    let mut standing = Standing::new(Instant::now(), &core.config.timing, led);
    loop {
        let mut present =
            core.gossip().map(|gossip| gossip.others_of(core.peers.cluster(), core.node())).unwrap_or_default();
        present.insert(core.node());
        let sight = {
            let metrics = metrics.borrow_and_update();
            let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().map(NodeId).collect();
            Sight {
                now: Instant::now(),
                me: core.node(),
                quorate: voters.intersection(&present).count() * 2 > voters.len(),
                voters,
                live: live.borrow_and_update().iter().map(|process| process.node).collect(),
                leader: metrics.current_leader.map(NodeId),
                has_crashed: metrics.current_leader.is_some_and(|leader| core.liveness.has_crashed(NodeId(leader))),
                vote: (metrics.vote.leader_id.term, NodeId(metrics.vote.leader_id.node_id)),
                heard: core.liveness.last_heard(),
                outrun: core.outrun.swap(false, Ordering::Relaxed),
            }
        };
        if core.is_stopping() {
            return;
        }
        let until = match standing.look(&sight) {
            Next::Stand => {
                match sight.leader {
                    Some(leader) => {
                        tracing::info!(node = %leader, "the catalog leader is down: starting an election")
                    }
                    None => tracing::info!("the catalog has no leader: starting an election"),
                }
                // This fails only when Raft has stopped, and then no election is needed.
                let _ = raft.trigger().elect().await;
                continue;
            }
            Next::LookAt(until) => until.min(sight.now + GLANCE),
        };
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = live.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(until) => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
