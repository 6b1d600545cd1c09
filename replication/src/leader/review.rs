//! Decides which mirrors belong in the in-sync set, and which may trail (§4.4).

use std::collections::BTreeSet;

use warren_types::{Assignment, Index, Member, Moment, mutate};

use super::Leader;
use crate::isr::Members;
use crate::progress::{Phase, Progress};
use crate::replica_state::ReplicaState;
use crate::step::Action;

/// The lag at which a mirror is overdue, in microseconds.
fn timeout(mirror: &Progress, state: &ReplicaState) -> u64 {
    if mirror.linked { state.mirror_timeout() } else { state.settings.link_timeout.min(state.mirror_timeout()) }
}

/// Whether the member is an earlier disk of this mirror's node.
fn is_replaced(member: &Member, mirror: &Progress) -> bool {
    member.node == mirror.node && mirror.member().is_some_and(|current| current != *member)
}

impl Leader {
    /// The age of the oldest entry that this mirror lacks, in microseconds.
    pub(super) fn behind(&self, mirror: &Progress, state: &ReplicaState, now: Moment) -> u64 {
        match mirror.durable {
            Some(durable) if durable >= state.log.last().index => 0,
            durable => self.append_times.behind(durable.unwrap_or_default(), now),
        }
    }

    /// Whether all mirrors are in sync and on time, so that a review would change nothing.
    fn is_membership_stable(&self, state: &ReplicaState, assignment: &Assignment, now: Moment) -> bool {
        let stays = |mirror: &Progress| {
            let disks = assignment.isr.iter().filter(|member| member.node == mirror.node);
            mirror.linked
                && mirror.member().is_some_and(|member| disks.eq([&member]))
                && self.behind(mirror, state, now) < state.mirror_timeout()
        };
        assignment.max_lag.is_none() && assignment.trailing.is_empty() && self.mirrors.values().all(|it| stays(it))
    }

    /// Whether a mirror is up to date, and out of the in-sync set only because its node is impaired (§6.13).
    pub(super) fn is_bypassed(&self, mirror: &Progress, state: &ReplicaState, now: Moment) -> bool {
        mirror.is_avoided(state)
            && mirror.durable.is_some_and(|durable| durable >= self.takeover.max(mirror.complete_at))
            && self.behind(mirror, state, now) < state.mirror_timeout()
    }

    /// Removes the members that are overdue or have another disk. Those that are only slow stay while the set would
    /// fall below its floor (§6.13).
    fn remove_overdue(&self, isr: &mut BTreeSet<Member>, state: &ReplicaState, assignment: &Assignment, now: Moment) {
        let mut slow = Vec::new();
        for mirror in self.mirrors.values() {
            isr.retain(|member| !is_replaced(member, mirror));
            let behind = self.behind(mirror, state, now);
            if behind < timeout(mirror, state) {
                continue;
            }
            let without_progress = behind.min(now.micros_since(mirror.advanced));
            let is_stalled = without_progress.saturating_sub(state.allowance) >= state.settings.disk_stall_timeout;
            let is_sound = mirror.process.is_none_or(|process| assignment.is_sound(&process));
            if mirror.linked && is_sound && !is_stalled {
                slow.push(mirror.node);
            } else {
                isr.retain(|member| member.node != mirror.node);
            }
        }
        // If one of them must stay, commits wait anyway, and removing the others would only cost copies.
        let is_timely = |member: &Member| !slow.contains(&member.node);
        if isr.iter().filter(|member| is_timely(member)).count() >= state.bypass_floor as usize {
            isr.retain(is_timely);
        }
    }

    /// Proposes membership changes based on the mirrors' progress.
    pub(super) fn review(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let Some(assignment) = &state.assignment else { return };
        if self.is_membership_stable(state, assignment, now) {
            return;
        }
        let mut wanted = Members { isr: assignment.isr.clone(), trailing: assignment.trailing.clone() };
        for mirror in self.mirrors.values() {
            let settings = &state.settings;
            let timeout = timeout(mirror, state);
            let behind = self.behind(mirror, state, now);
            // A trailing mirror may stay behind as long as it makes progress.
            let stuck = behind.min(now.micros_since(mirror.advanced)) >= timeout;
            wanted.trailing.retain(|m| !is_replaced(m, mirror) && (m.node != mirror.node || !stuck));
            let Some(member) = mirror.member() else { continue };
            let dismissed = self.in_sync.is_dismissed(mirror.process);
            if dismissed || mirror.is_avoided(state) || !mirror.linked || assignment.isr.contains(&member) {
                continue;
            }
            if !assignment.replicas.contains(&mirror.node) || mirror.is_suspended(state) {
                continue;
            }
            let takeover = self.takeover;
            mutate!(JoinBelowTakeover: let takeover = Index(0));
            let commit = state.queue_state.applied().index;
            if let Some(max_lag) = &assignment.max_lag {
                // A rebuild that an earlier leader started is complete once the mirror has the inherited log. One that
                // this leader started is complete at `complete_at`.
                let needed = takeover.max(mirror.complete_at);
                let near = mirror
                    .durable
                    .is_some_and(|durable| durable >= needed && self.trail.reach(durable, max_lag) >= commit);
                if near && !stuck {
                    wanted.trailing.insert(member);
                }
                continue;
            }
            if behind >= timeout {
                continue;
            }
            let needed = commit.max(takeover);
            // A slow mirror never gets closer than its own latency, so a set that lacks members waits longer for it.
            let is_awaited =
                assignment.isr.len() < state.bypass_floor as usize && mirror.was_sent_all(state.log.last().index);
            let wait = if is_awaited { timeout } else { settings.mirror_timeout / 4 };
            let has_caught_up = mirror.durable.is_some_and(|durable| durable >= needed);
            mutate!(AddToIsrEarly: let has_caught_up = true);
            if has_caught_up {
                wanted.isr.insert(member);
            } else if mirror.durable.is_some_and(|durable| durable >= self.takeover)
                && mirror.phase == Phase::Streaming
                && behind < wait
                && self.in_sync.is_idle()
            {
                self.in_sync.join(member, wait, now);
            }
        }
        self.remove_overdue(&mut wanted.isr, state, assignment, now);
        if assignment.max_lag.is_some() {
            // With a `max-lag` only the leader is in the in-sync set; the others trail.
            let me = state.me.member();
            let others = wanted.isr.iter().copied().filter(|member| *member != me);
            wanted.trailing.extend(others);
            wanted.isr.retain(|member| *member == me);
        }
        wanted.trailing.retain(|member| !wanted.isr.contains(member));
        self.in_sync.propose(assignment, wanted, now, out);
    }
}
