//! Decides when this node starts an election for catalog leader; Raft's own election timer is disabled.
//!
//! An early election replaces a leader that was only busy, and a late one stalls all queues of a dead leader. So if the
//! leader is dead, a node campaigns as soon as the voters' Raft leases have expired, but a live leader gets a long
//! timeout. The node backs off after each failed election, so that even a slow disk has time to persist the votes.
//!
//! If the leader's port is closed, all voters campaign immediately. That ends their Raft leases, and does not split the
//! vote: within a term, a node votes for the candidate with the highest ID.
//!
//! An election begins only if a majority [supports](crate::succession) it.
//!
//! The timing does not affect safety: Raft alone decides which node is elected. But a new disk must not campaign before
//! it has caught up with its [admission](crate::raft::admission).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_catalog::health::{Path, Report};
use warren_types::{NodeId, Process};

use crate::config::{TICK, Timing};
use crate::core::Core;
use crate::join::has_own_membership;
use crate::{clock, succession};

/// The delay between the campaigns of consecutive voters, which avoids split votes.
const STAGGER: Duration = Duration::from_millis(60);
/// Another voter's last contact with the leader may be this much later than this node's. That voter rejects vote
/// requests until its own Raft lease expires.
pub(crate) const MARGIN: Duration = Duration::from_millis(10);
/// The election timeout starts at `MIN_TIMEOUT` and doubles after each failed election, up to `MAX_TIMEOUT`.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_TIMEOUT: Duration = Duration::from_secs(3);
/// The writes that follow each other between a candidate's vote and its first entry as the leader: a voter's vote, the
/// record of the result on both nodes, and the entry.
const WRITES_PER_ELECTION: u32 = 4;
/// The additional delay after a voter has rejected this node because of its shorter log.
const SHORT_LOG_DELAY: Duration = Duration::from_secs(6);
/// An impaired node leaves the election to the others for this long.
const IMPAIRED_DELAY: Duration = Duration::from_secs(1);
/// The same for a node whose large packets reach no majority. It could win, since votes are small, but not send its log.
const LARGE_PACKETS_DELAY: Duration = Duration::from_secs(20);
/// The same for a node that reaches no majority while most voters reach one without it. On slow machines they may need
/// several elections, which each victory of this node would restart. The delay is finite because they may be unable to
/// elect a leader for another reason, such as a new disk.
const DISPENSABLE_DELAY: Duration = Duration::from_secs(120);
/// The longest interval between two polls while an election may be needed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time that the writes of an election take on a node with this write time. Once a node has registered, its
/// [allowance](crate::delays) learns of slow disks only from renewals of leases, and there are none without a leader.
pub(crate) fn time_for_writes(write_time: Duration) -> Duration {
    WRITES_PER_ELECTION * write_time.min(MAX_TIMEOUT)
}

/// This node's view of the catalog's leader and voters at one instant.
struct Observation {
    now: Instant,
    me: NodeId,
    voters: BTreeSet<NodeId>,
    /// The nodes that gossip reports as alive, without those that are [cut off](Core::is_cut_off).
    live: BTreeSet<NodeId>,
    /// Whether a majority of the voters is running, registered or not.
    has_quorum: bool,
    leader: Option<NodeId>,
    /// Whether the leader's streams were reset and its port is closed.
    has_crashed: bool,
    /// This node's last vote: its term, and the candidate.
    vote: (u64, NodeId),
    /// The last contact with the leader.
    last_contact: Instant,
    /// See [`crate::delays`].
    allowance: Duration,
    /// This node's own. A slow voter makes the others wait by withholding its [support](crate::succession).
    write_time: Duration,
    /// Whether a voter has rejected this node because of its shorter log since the last poll.
    log_is_behind: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Campaign,
    /// Poll again at this time, or earlier if something changes.
    PollAt(Instant),
}

/// The state that the election timer keeps between polls.
struct ElectionTimer {
    lease: Duration,
    silence: Duration,
    /// When this process started, or last resumed from a suspension longer than `silence` and the allowance.
    awake: Instant,
    last_poll: Instant,
    /// Nodes seen alive since `awake`. A node that has just started or resumed has no recent gossip from the others,
    /// and must not consider them dead.
    seen: BTreeSet<NodeId>,
    /// When the reason for an election was first seen.
    since: Option<Instant>,
    /// This node was the leader when it stopped, and no other node is known to have campaigned since.
    led: bool,
    vote: (u64, NodeId),
    /// When that vote was first seen.
    voted: Instant,
    /// When this node requested an election that Raft has not started yet.
    campaigned: Option<Instant>,
    /// Elections since the last leader.
    elections: u32,
    /// Another voter has a longer log, so this node cannot win while that voter is up. Campaigning anyway would only
    /// delay the others, by advancing their terms and resetting their timers.
    log_is_behind: bool,
}

impl ElectionTimer {
    fn new(now: Instant, timing: &Timing, led: bool) -> Self {
        Self {
            lease: timing.raft_lease,
            silence: timing.silence,
            awake: now,
            last_poll: now,
            seen: BTreeSet::new(),
            since: None,
            led,
            vote: (0, NodeId(0)),
            voted: now,
            campaigned: None,
            elections: 0,
            log_is_behind: false,
        }
    }

    fn poll(&mut self, observed: &Observation) -> Next {
        let now = observed.now;
        // This process was suspended, so the silence is no evidence that the leader failed. The recurring pauses of a
        // starved node do not count, or it would begin its wait again after each, and never campaign.
        if now > self.last_poll + self.silence + observed.allowance {
            self.awake = now;
            self.seen.clear();
            self.since = None;
        }
        self.last_poll = now;
        self.seen.extend(&observed.live);
        self.log_is_behind |= observed.log_is_behind;
        // Raft reports no vote immediately after it starts.
        self.led &= observed.leader.is_none() && (observed.vote.0 == 0 || observed.vote.1 == observed.me);
        if observed.vote != self.vote {
            self.vote = observed.vote;
            self.voted = now;
            self.campaigned = None;
            self.elections += 1;
        }
        // Raft has not started the election yet, probably because its disk is busy.
        if let Some(until) = self.campaigned.map(|campaigned| campaigned + MAX_TIMEOUT).filter(|until| now < *until) {
            return Next::PollAt(until);
        }
        let last_led = self.led && observed.vote.1 == observed.me && observed.has_quorum;
        // A vote takes one round trip, and the allowance covers four.
        let writes = time_for_writes(observed.write_time);
        let votes_due = self.voted + self.election_timeout() + observed.allowance / 4 + writes;
        let earliest = match observed.leader {
            Some(leader) => {
                let gone = self.seen.contains(&leader) && !observed.live.contains(&leader);
                // Raft sends nothing while it writes, and the leader's disk may be as slow as this node's.
                let silent_at = observed.last_contact.max(self.awake) + self.silence + observed.allowance + writes;
                if leader == observed.me || !(gone || now >= silent_at) {
                    self.since = None;
                    self.elections = 0;
                    self.log_is_behind = false;
                    return Next::PollAt(if leader == observed.me { now + TICK } else { silent_at });
                }
                observed.last_contact + self.lease + MARGIN
            }
            // This node was the last leader, so an election disrupts no other leader.
            None if last_led && self.elections < 2 => self.awake,
            None if last_led => votes_due,
            // Another node has campaigned. But a vote from before this node started is no evidence of the current
            // state.
            None => votes_due.max(self.awake + self.silence),
        };
        let Some(rank) = self.rank(observed) else { return Next::PollAt(now + POLL_INTERVAL) };
        let since = *self.since.get_or_insert(now);
        // After a failed election, allow more time for the votes.
        let stagger = if self.elections == 0 { STAGGER } else { self.election_timeout() / 3 };
        let short_log_delay = if self.log_is_behind { SHORT_LOG_DELAY } else { Duration::ZERO };
        let is_urgent = observed.has_crashed && self.elections == 0;
        let due = if is_urgent { now } else { earliest.max(since) + stagger * rank + short_log_delay };
        if now < due {
            return Next::PollAt(due);
        }
        self.campaigned = Some(now);
        self.log_is_behind = false;
        Next::Campaign
    }

    fn election_timeout(&self) -> Duration {
        (MIN_TIMEOUT * 2_u32.pow(self.elections.saturating_sub(1).min(8))).min(MAX_TIMEOUT)
    }

    /// The number of live voters that campaign before this node. `None` if this node is not a voter.
    fn rank(&self, observed: &Observation) -> Option<u32> {
        if !observed.voters.contains(&observed.me) {
            return None;
        }
        let before = observed.voters.range(..observed.me).filter(|voter| observed.live.contains(voter)).count();
        u32::try_from(before).ok()
    }
}

/// How long this node leaves an election to nodes that would be better leaders.
fn head_start_of_others(core: &Core, voters: &BTreeSet<NodeId>) -> Duration {
    let latest = core.health.latest();
    let own = core.own_report();
    let reaches_majority = own.reaches_majority(core.node(), voters);
    let loses_large_packets = own.paths.values().any(|path| *path == Path::DropsLargePackets);
    if !reaches_majority && is_dispensable(core.node(), voters, &latest.reports) {
        DISPENSABLE_DELAY
    } else if !reaches_majority && loses_large_packets {
        LARGE_PACKETS_DELAY
    } else if latest.assessment.impaired.contains_key(&core.process()) {
        IMPAIRED_DELAY
    } else {
        Duration::ZERO
    }
}

/// Whether most voters report that they reach a majority without this node.
fn is_dispensable(me: NodeId, voters: &BTreeSet<NodeId>, reports: &BTreeMap<Process, Report>) -> bool {
    let is_independent = |voter: &&NodeId| {
        let Some((_, report)) = reports.iter().find(|(process, _)| process.node == **voter) else { return false };
        let mut report = report.clone();
        report.paths.remove(&me);
        report.reaches_majority(**voter, voters)
    };
    let independent = voters.iter().filter(|voter| **voter != me).filter(is_independent);
    independent.count() * 2 > voters.len()
}

/// Whether this node may campaign, and a majority supports an election.
async fn may_campaign(core: &Arc<Core>, timer: &ElectionTimer, observed: &Observation) -> bool {
    if timer.since.is_some_and(|since| since.elapsed() < head_start_of_others(core, &observed.voters)) {
        return false;
    }
    succession::has_support(core, &observed.voters, observed.has_crashed).await
}

/// Starts elections when they are due, until membership stops. `led` is whether this node was the leader when it last
/// stopped.
pub(crate) async fn run(core: Arc<Core>, led: bool) {
    let Some(raft) = core.raft() else { return };
    let mut metrics = raft.server_metrics();
    let mut live = core.liveness.live();
    let mut timer = ElectionTimer::new(Instant::now(), &core.config.timing, led);
    loop {
        let has_quorum = core.sees_majority();
        let mut live_nodes: BTreeSet<NodeId> = live.borrow_and_update().iter().map(|process| process.node).collect();
        live_nodes.retain(|node| !core.is_cut_off(*node));
        let write_time = core.own_report().write_time();
        let (vote, observed) = {
            let metrics = metrics.borrow_and_update();
            let observed = Observation {
                now: Instant::now(),
                me: core.node(),
                has_quorum,
                voters: metrics.membership_config.voter_ids().map(NodeId).collect(),
                live: live_nodes,
                leader: metrics.current_leader.map(NodeId),
                has_crashed: metrics.current_leader.is_some_and(|leader| core.liveness.has_crashed(NodeId(leader))),
                vote: (metrics.vote.leader_id.term, NodeId(metrics.vote.leader_id.node_id)),
                last_contact: core.liveness.last_leader_contact(),
                allowance: core.delays.allowance(),
                write_time,
                log_is_behind: core.succession.take_log_is_behind(),
            };
            (metrics.vote, observed)
        };
        core.succession.observe_vote(vote);
        if core.lifecycle.is_stopping() {
            return;
        }
        let until = match timer.poll(&observed) {
            Next::Campaign if !has_own_membership(&core).await => observed.now + POLL_INTERVAL,
            // Both checks may take long, and meanwhile another election may begin or the last one may succeed.
            Next::Campaign if !may_campaign(&core, &timer, &observed).await || metrics.borrow().vote != vote => {
                timer.campaigned = None;
                Instant::now() + POLL_INTERVAL
            }
            Next::Campaign => {
                match observed.leader {
                    Some(leader) => {
                        let node = core.catalog.state().name_of(leader);
                        tracing::info!(node, "the catalog leader is down: starting an election");
                    }
                    None => tracing::info!("the catalog has no leader: starting an election"),
                }
                // This fails only when Raft has stopped, and then no election is needed.
                let _ = raft.trigger().elect().await;
                continue;
            }
            // With a healthy leader, every reason for an election is an event or the deadline. The tick only shows
            // that this process has not been suspended.
            Next::PollAt(until) if observed.leader.is_some() && timer.since.is_none() => {
                until.min(clock::tick(TICK).deadline())
            }
            Next::PollAt(until) => until.min(observed.now + POLL_INTERVAL),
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
