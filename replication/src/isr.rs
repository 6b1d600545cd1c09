//! Membership of the in-sync set, and the leader's proposals to change it (§4.3, §4.4).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_types::{Assignment, Index, Member, Moment, Process, mutate};

use crate::settings::Settings;
use crate::step::Action;

/// A membership change that the leader has proposed to the catalog, and whose outcome is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Proposed {
    from: Arc<Assignment>,
    wanted: Members,
    sent: Moment,
}

/// The sets of replicas that a leader maintains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Members {
    /// The in-sync set.
    pub(crate) isr: BTreeSet<Member>,
    /// Replicas that lag behind by no more than `max-lag`.
    pub(crate) trailing: BTreeSet<Member>,
}

impl Proposed {
    fn action(&self) -> Action {
        let Members { isr, trailing } = self.wanted.clone();
        Action::ProposeIsr { from: Arc::clone(&self.from), isr, trailing }
    }
}

/// The leader's view of the in-sync set, and its proposal to change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct InSync {
    proposal: Option<Proposed>,
    /// A mirror that has nearly caught up, and until when commits wait for it so that it can be proposed. Under steady
    /// load it would otherwise never reach the commit index.
    joining: Option<(Member, Moment)>,
    /// Commits do not wait for another joining mirror before this time.
    cooldown_until: Moment,
    /// The in-sync set in the last applied assignment.
    members: BTreeSet<Member>,
    /// Processes that were removed from the set without a proposal by this leader, and until when the leader does not
    /// propose them again. They may be shutting down, and commits would wait for them until the catalog rejected the
    /// proposal (§4.3).
    dismissed: BTreeMap<Process, Moment>,
}

impl InSync {
    /// The members whose durable index limits the commit index: the *maximal* in-sync set (§4.3)
    /// and the mirror that is joining.
    pub(crate) fn maximal<'a>(&'a self, assignment: &'a Assignment) -> impl Iterator<Item = Member> + 'a {
        let applied = &assignment.isr;
        let proposed = self.proposal.as_ref().map(|proposal| &proposal.wanted.isr);
        mutate!(ShrinkAtOnce: let applied = proposed.unwrap_or(applied));
        mutate!(AddLate: let proposed = None);
        applied.iter().chain(proposed.into_iter().flatten()).copied().chain(self.joining())
    }

    /// The members that commits may run ahead of by up to `max-lag` (§4.2): the applied trailing
    /// set and the proposed one.
    pub(crate) fn maximal_trailing<'a>(&'a self, assignment: &'a Assignment) -> impl Iterator<Item = Member> + 'a {
        let applied = &assignment.trailing;
        let proposed = self.proposal.as_ref().map(|proposal| &proposal.wanted.trailing);
        mutate!(ShrinkAtOnce: let applied = proposed.unwrap_or(applied));
        applied.iter().chain(proposed.into_iter().flatten()).copied()
    }

    /// Adopts a newly applied assignment. A proposal is resolved only by an assignment with a higher (epoch, version)
    /// than the one that it was based on (§4.3 †).
    pub(crate) fn on_assigned(
        &mut self,
        assignment: &Assignment,
        process: impl Fn(Member) -> Option<Process>,
        settings: &Settings,
        now: Moment,
    ) {
        for member in self.members.difference(&assignment.isr) {
            let asked = self.proposal.as_ref().is_some_and(|proposal| !proposal.wanted.isr.contains(member));
            if let Some(process) = process(*member).filter(|_| !asked) {
                self.dismissed.insert(process, now.plus_micros(settings.mirror_timeout / 2));
            }
        }
        self.members.clone_from(&assignment.isr);
        let ended = self.proposal.as_ref().is_some_and(|proposal| {
            (assignment.epoch, assignment.version) > (proposal.from.epoch, proposal.from.version)
        });
        if ended {
            self.proposal = None;
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.proposal.is_none() && self.joining.is_none()
    }

    /// Whether no timer is pending, so that no ticks are needed.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_idle() && self.dismissed.is_empty()
    }

    /// Whether this process must not be proposed yet.
    pub(crate) fn is_dismissed(&self, process: Option<Process>) -> bool {
        process.is_some_and(|process| self.dismissed.contains_key(&process))
    }

    /// The member that commits already wait for although it is not in sync.
    pub(crate) fn joining(&self) -> Option<Member> {
        self.joining.map(|(member, _)| member)
    }

    /// Proposes the `wanted` sets if they differ from the applied ones and no proposal is in
    /// flight.
    pub(crate) fn propose(
        &mut self,
        assignment: &Arc<Assignment>,
        wanted: Members,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        if self.proposal.is_none() && (wanted.isr != assignment.isr || wanted.trailing != assignment.trailing) {
            if self.joining.is_some_and(|(member, _)| wanted.isr.contains(&member)) {
                self.joining = None;
            }
            let proposal = Proposed { from: Arc::clone(assignment), wanted, sent: now };
            out.push(proposal.action());
            self.proposal = Some(proposal);
        }
    }

    /// Resends the proposal in flight. Neither a timeout nor an error resolves it (§4.3).
    pub(crate) fn on_tick(&mut self, settings: &Settings, now: Moment, out: &mut Vec<Action>) {
        let is_overdue = |sent: Moment| now.micros_since(sent) >= settings.proposal_retry;
        mutate!(ForgetProposal: self.proposal.take_if(|proposal| is_overdue(proposal.sent)));
        if let Some(proposal) = &mut self.proposal
            && is_overdue(proposal.sent)
        {
            warren_types::rare::reached("leader-repeats-isr-proposal");
            proposal.sent = now;
            out.push(proposal.action());
        }
        self.dismissed.retain(|_, until| *until > now);
        if self.joining.is_some_and(|(_, until)| now >= until) {
            self.joining = None;
            self.cooldown_until = now.plus_micros(settings.mirror_timeout);
        }
    }

    /// Makes commits wait for a mirror that has nearly caught up, for up to `wait` microseconds.
    pub(crate) fn join(&mut self, member: Member, wait: u64, now: Moment) {
        if self.joining.is_none() && now >= self.cooldown_until {
            self.joining = Some((member, now.plus_micros(wait)));
        }
    }

    /// Stops waiting for a joining mirror whose link has failed.
    pub(crate) fn leave(&mut self, member: Option<Member>) {
        if member.is_some() && self.joining() == member {
            self.joining = None;
        }
    }
}

/// Sampled append times of entries, from which a mirror's lag is estimated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct AppendTimes {
    /// The sampled entries and their append times.
    samples: VecDeque<(Index, Moment)>,
}

impl AppendTimes {
    /// Samples are at least this fraction (1/32) of the timeout apart.
    const SAMPLES_PER_TIMEOUT: u64 = 32;

    pub(crate) fn push(&mut self, index: Index, now: Moment, timeout: u64) {
        let due =
            self.samples.back().is_none_or(|(_, last)| now.micros_since(*last) > timeout / Self::SAMPLES_PER_TIMEOUT);
        if due {
            self.samples.push_back((index, now));
        }
        // One sample older than twice the timeout is enough.
        while self.samples.get(1).is_some_and(|(_, moment)| now.micros_since(*moment) > timeout * 2) {
            self.samples.pop_front();
        }
    }

    /// The age of the entry after `durable`, in microseconds.
    pub(crate) fn behind(&self, durable: Index, now: Moment) -> u64 {
        let after = self.samples.partition_point(|(index, _)| *index <= durable.next());
        self.samples.get(after.saturating_sub(1)).map_or(0, |(_, moment)| now.micros_since(*moment))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirrors_lag_is_the_age_of_its_oldest_missing_entry() {
        let mut samples = AppendTimes::default();
        for index in 1..=100 {
            samples.push(Index(index), Moment(index * 10_000), 320_000);
        }
        assert_eq!(samples.behind(Index(99), Moment(1_000_000)), 10_000);
        let behind = samples.behind(Index(79), Moment(1_000_000));
        assert!((200_000..=220_000).contains(&behind), "{behind}");
        assert!(samples.behind(Index(0), Moment(1_000_000)) >= 320_000);
        assert!(samples.samples.len() < 70);
    }
}
