//! The assignors of consumer groups. Each gives every partition to exactly one subscriber of its topic.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::consumer::{Partitions, Topics};

/// A way to divide partitions among members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Assignor {
    /// Balances the numbers of partitions, and moves few of them.
    #[default]
    Uniform,
    /// Divides each topic into ranges, so that topics of equal size are divided alike.
    Range,
}

/// A member as an assignor sees it.
pub(super) struct Subscriber<'a> {
    pub(super) topics: &'a BTreeSet<u64>,
    /// The previous assignment, which the assignor replaces.
    pub(super) target: &'a mut Partitions,
}

impl Assignor {
    /// The value of `group.remote.assignor`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// The assignor of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(super) fn assign(self, topics: &Topics, members: &mut [Subscriber<'_>]) {
        match self {
            Self::Uniform => uniform(topics, members),
            Self::Range => range(topics, members),
        }
    }
}

fn range(topics: &Topics, members: &mut [Subscriber<'_>]) {
    members.iter_mut().for_each(|member| member.target.clear());
    for (id, topic) in topics {
        let mut subscribers: Vec<_> = members.iter_mut().filter(|member| member.topics.contains(id)).collect();
        let count = subscribers.len();
        let mut partitions = 0..topic.partitions;
        for (rank, member) in subscribers.iter_mut().enumerate() {
            let share = partitions.len().div_ceil(count - rank);
            member.target.extend(partitions.by_ref().take(share).map(|index| (*id, index)));
        }
    }
}

fn uniform(topics: &Topics, members: &mut [Subscriber<'_>]) {
    let all = topics.iter().flat_map(|(id, topic)| (0..topic.partitions).map(|index| (*id, index)));
    let mut unassigned: Partitions = all.collect();
    for Subscriber { topics, target } in members.iter_mut() {
        target.retain(|partition| topics.contains(&partition.0) && unassigned.remove(partition));
    }
    for partition in unassigned {
        let subscribers = members.iter_mut().filter(|member| member.topics.contains(&partition.0));
        if let Some(member) = subscribers.min_by_key(|member| member.target.len()) {
            member.target.insert(partition);
        }
    }
    // Each move lowers the sum of the squared loads, so the loop ends.
    while let Some((from, to, partition)) = next_move(members) {
        members[from].target.remove(&partition);
        members[to].target.insert(partition);
    }
}

/// Finds a partition whose owner has at least two more than another subscriber of its topic.
fn next_move(members: &[Subscriber<'_>]) -> Option<(usize, usize, (u64, i32))> {
    let load = |member: usize| members[member].target.len();
    let mut by_load: Vec<usize> = (0..members.len()).collect();
    by_load.sort_by_key(|member| load(*member));
    by_load.iter().rev().find_map(|&from| {
        by_load.iter().take_while(|to| load(**to) + 1 < load(from)).find_map(|&to| {
            let owned_of = |topic: &u64| members[from].target.range((*topic, 0)..=(*topic, i32::MAX)).next_back();
            members[to].topics.iter().find_map(owned_of).map(|partition| (from, to, *partition))
        })
    })
}
