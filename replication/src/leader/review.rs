//! Decides which mirrors belong in the in-sync set, and which may trail (§4.4).

use super::Leader;
use crate::isr::Members;
use crate::mutation::{self, Mutation};
use crate::progress::{Phase, Progress};
use crate::replica_state::ReplicaState;
use crate::step::Action;
use crate::types::{Assignment, Index, Member, Moment};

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
                && self.behind(mirror, state, now) < state.settings.mirror_timeout
        };
        assignment.max_lag.is_none() && assignment.trailing.is_empty() && self.mirrors.values().all(|it| stays(it))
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
            let timeout = if mirror.linked { settings.mirror_timeout } else { settings.link_timeout };
            let timeout = timeout.min(settings.mirror_timeout);
            let behind = self.behind(mirror, state, now);
            let member = mirror.member();
            // A replaced disk is not the member that was in sync.
            let gone = |m: &Member| m.node == mirror.node && member.is_some_and(|now_there| now_there != *m);
            let overdue = behind >= timeout;
            wanted.isr.retain(|m| !gone(m) && (m.node != mirror.node || !overdue));
            // A trailing mirror may stay behind as long as it makes progress.
            let stuck = behind.min(now.micros_since(mirror.advanced)) >= timeout;
            wanted.trailing.retain(|m| !gone(m) && (m.node != mirror.node || !stuck));
            let Some(member) = member else { continue };
            let dismissed = self.in_sync.is_dismissed(mirror.process);
            let is_avoided = mirror.process.is_some_and(|process| state.avoided.contains(&process));
            if dismissed || is_avoided || !mirror.linked || assignment.isr.contains(&member) {
                continue;
            }
            if !assignment.replicas.contains(&mirror.node) || mirror.is_suspended(state) {
                continue;
            }
            let takeover = if mutation::on(Mutation::JoinBelowTakeover) { Index(0) } else { self.takeover };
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
            if overdue {
                continue;
            }
            let needed = commit.max(takeover);
            if mutation::on(Mutation::AddToIsrEarly) || mirror.durable.is_some_and(|durable| durable >= needed) {
                wanted.isr.insert(member);
            } else if mirror.durable.is_some_and(|durable| durable >= self.takeover)
                && mirror.phase == Phase::Streaming
                && behind < settings.mirror_timeout / 4
                && self.in_sync.is_idle()
            {
                self.in_sync.join(member, settings, now);
            }
        }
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
