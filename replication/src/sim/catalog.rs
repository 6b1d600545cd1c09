//! The catalog as the replicas of a queue see it (§1, §4.3, §6.2): a linear history of assignments,
//! with compare-and-set changes and elections.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_types::mutation::{self, Mutation};
use warren_types::{
    Assignment, Boot, Damage, Durability, Epoch, Incarnation, Lag, LogEnd, Member, NodeId, Process, Version,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Catalog {
    pub(crate) history: Vec<Arc<Assignment>>,
    /// The last registered process of each node.
    pub(crate) registered: Vec<Process>,
    /// With manual synchronization: the members whose rebuild an operator has allowed (§5.3).
    pub(crate) allowed: Option<BTreeSet<Member>>,
    /// Whether any replica may lead as a last resort.
    last_resort: bool,
}

impl Catalog {
    /// A queue whose plan may lose messages: up to `max_lag`, or any number as a last resort.
    pub(crate) fn losing(self, max_lag: Option<Lag>, last_resort: bool) -> Self {
        let first = Assignment { max_lag, last_resort, ..Assignment::clone(self.now()) };
        Self { history: vec![Arc::new(first)], last_resort, ..self }
    }

    /// Changes what counts as durable in the queue's plan (§5.7).
    pub(crate) fn put_durability(&mut self, durability: Durability) {
        self.change(|next| next.durability = durability);
    }

    /// A queue with a memory plan.
    pub(crate) fn received(self) -> Self {
        let first = Assignment { durability: Durability::Memory, ..Assignment::clone(self.now()) };
        Self { history: vec![Arc::new(first)], ..self }
    }

    pub(crate) fn new(nodes: u64, min_in_sync: u32) -> Self {
        let registered: Vec<_> = (0..nodes)
            .map(|node| Process { node: NodeId(node), incarnation: Incarnation(node + 100), boot: Boot(1) })
            .collect();
        let first = Assignment {
            epoch: Epoch(1),
            version: Version(1),
            leader: registered.first().copied(),
            replicas: registered.iter().map(|process| process.node).collect(),
            isr: registered.iter().map(|process| process.member()).collect(),
            min_in_sync,
            ..Assignment::default()
        };
        Self { history: vec![Arc::new(first)], registered, allowed: None, last_resort: false }
    }

    pub(crate) fn now(&self) -> &Arc<Assignment> {
        &self.history[self.history.len() - 1]
    }

    fn change(&mut self, change: impl FnOnce(&mut Assignment)) {
        let mut next = Assignment::clone(self.now());
        next.version = next.version.next();
        change(&mut next);
        next.damaged.retain(|process, _| self.registered.contains(process));
        next.last_resort = self.last_resort || (next.leader.is_none() && self.unsynced(&next).is_some());
        if let Some(allowed) = &mut self.allowed {
            allowed.retain(|member| !next.isr.contains(member) && !next.trailing.contains(member));
            let enough = next.isr.len() >= next.min_in_sync as usize;
            next.manual = enough.then(|| allowed.clone());
        }
        self.history.push(Arc::new(next));
    }

    fn unsynced(&self, assignment: &Assignment) -> Option<Vec<Process>> {
        assignment.unsynced(|member| !self.is_known(member))
    }

    fn is_known(&self, member: &Member) -> bool {
        self.registered.iter().any(|process| process.member() == *member)
    }

    /// §4.3: a successful comparison always resolves the proposal, whether it is accepted or rejected.
    pub(crate) fn propose(
        &mut self,
        by: Process,
        from: &Assignment,
        isr: BTreeSet<Member>,
        trailing: BTreeSet<Member>,
    ) {
        let now = self.now();
        let compared = (now.epoch, now.version) == (from.epoch, from.version) && now.leader == Some(by);
        if !compared && !mutation::on(Mutation::ChangeWithoutCompare) {
            return;
        }
        let welcome = |member: &Member| {
            now.isr.contains(member)
                || now.trailing.contains(member)
                || (now.replicas.contains(&member.node) && self.is_known(member))
        };
        let taken = isr.contains(&by.member()) && isr.iter().chain(&trailing).all(welcome);
        self.change(|next| {
            if taken {
                set_isr(next, isr);
                next.trailing = trailing;
            }
        });
    }

    /// Enables manual synchronization from the start.
    pub(crate) fn manual(mut self) -> Self {
        self.allowed = Some(BTreeSet::new());
        let first = Assignment { manual: self.allowed.clone(), ..Assignment::clone(self.now()) };
        Self { history: vec![Arc::new(first)], ..self }
    }

    /// Allows rebuilds of all members, or revokes that permission (§5.3).
    pub(crate) fn synchronize(&mut self, on: bool) {
        let all = self.registered.iter().map(|process| process.member());
        let Some(allowed) = &mut self.allowed else { return };
        *allowed = all.filter(|_| on).collect();
        self.change(|_| {});
    }

    /// Records the damage that a process reports (§5.4). A damaged replica is not elected. A lost replica leaves the
    /// sets, unless it is the last one that could lead.
    pub(crate) fn damaged(&mut self, process: Process, damage: Option<Damage>) {
        if !self.registered.contains(&process) || self.now().damaged.get(&process) == damage.as_ref() {
            return;
        }
        self.change(|next| {
            let Some(damage) = damage else {
                next.damaged.remove(&process);
                return;
            };
            next.damaged.insert(process, damage);
            let rest = |set: &BTreeSet<Member>| -> BTreeSet<_> {
                set.iter().copied().filter(|member| *member != process.member()).collect()
            };
            let isr = rest(&next.isr);
            let eligible = rest(&next.eligible);
            if damage.lost && !(isr.is_empty() && eligible.is_empty()) {
                set_isr(next, if isr.is_empty() { eligible } else { isr });
                next.eligible.remove(&process.member());
            }
            if damage.lost {
                next.trailing.remove(&process.member());
            }
        });
    }

    /// Registers a new boot (§1). If the disk is new, the old disk leaves all sets. The process reports its damage in
    /// the same command, so that it cannot be elected before the damage is known (§5.4 †).
    pub(crate) fn register(&mut self, process: Process, damage: Option<Damage>) {
        self.registered[process.node.0 as usize] = process;
        self.damaged(process, damage);
        let gone = |member: &Member| member.node == process.node && *member != process.member();
        let now = self.now();
        if now.isr.iter().chain(&now.eligible).chain(&now.trailing).any(gone) {
            self.change(|next| {
                let rest: BTreeSet<_> = next.isr.iter().copied().filter(|member| !gone(member)).collect();
                if !rest.is_empty() {
                    set_isr(next, rest);
                }
                next.eligible.retain(|member| !gone(member));
                next.trailing.retain(|member| !gone(member));
            });
        }
    }

    /// §6.3: records the end of the log of a candidate that may lack committed entries.
    pub(crate) fn offer(&mut self, by: Process, to: &Assignment, end: LogEnd) {
        let now = self.now();
        if now.leader.is_none() && now.epoch == to.epoch && self.registered[by.node.0 as usize] == by {
            self.change(|next| {
                next.offers.insert(by, end);
            });
        }
    }

    /// §6.3: elects the longest offered log as the only in-sync member, provided that no live process has all committed
    /// entries. Returns the end of that log.
    pub(crate) fn elect_unclean(&mut self, live: &BTreeSet<Process>) -> Option<LogEnd> {
        let now = self.now();
        let counts = |process: &Process| {
            let member = process.member();
            now.is_sound(process) && (now.isr.contains(&member) || now.eligible.contains(&member))
        };
        if now.leader.is_some() || live.iter().any(counts) {
            return None;
        }
        let last_resort = self.last_resort
            || self.unsynced(now).is_some_and(|back| {
                // These processes have all entries that were synced when they were committed.
                back.iter().all(|process| live.contains(process) && now.offers.contains_key(process))
            });
        let may = |process: &Process| {
            live.contains(process)
                && self.registered[process.node.0 as usize] == *process
                && (last_resort || now.trailing.contains(&process.member()))
        };
        let offers = now.offers.iter().filter(|(process, _)| may(process));
        let (leader, end) = offers.max_by_key(|(_, end)| **end)?;
        let leader = *leader;
        let end = *end;
        self.change(|next| {
            next.predecessor = None;
            next.leader = Some(leader);
            next.epoch = next.epoch.next();
            next.isr = [leader.member()].into();
            next.eligible.clear();
            next.trailing.clear();
            next.offers.clear();
            next.unclean = next.epoch;
            next.damaged.remove(&leader);
        });
        Some(end)
    }

    /// §6.2: elects the first live member of the in-sync set that has not resigned, or else of the eligible set. Dead
    /// members leave the in-sync set in the same command.
    pub(crate) fn elect(&mut self, live: &BTreeSet<Process>, dead: &BTreeSet<NodeId>, unwilling: Option<NodeId>) {
        let now = self.now();
        let process = |set: &BTreeSet<Member>, node: NodeId| {
            let process = self.registered[node.0 as usize];
            let able = set.contains(&process.member()) && live.contains(&process) && now.is_sound(&process);
            (able && Some(node) != unwilling).then_some(process)
        };
        let choose = |set| now.replicas.iter().find_map(|node| process(set, *node));
        let (leader, isr) = match (choose(&now.isr), choose(&now.eligible)) {
            (Some(leader), _) => {
                let rest = now.isr.iter().copied().filter(|m| *m == leader.member() || !dead.contains(&m.node));
                (Some(leader), rest.collect())
            }
            (None, Some(leader)) => (Some(leader), [leader.member()].into()),
            (None, None) => (None, now.isr.clone()),
        };
        if leader.is_none() && now.leader.is_none() {
            return;
        }
        self.change(|next| {
            next.predecessor = next.leader;
            next.leader = leader;
            next.epoch = next.epoch.next();
            next.offers.clear();
            if leader.is_some() {
                let gone = |member: &Member| dead.contains(&member.node) || isr.contains(member);
                next.trailing.retain(|member| !gone(member));
            }
            set_isr(next, isr);
        });
    }
}

/// §1: every command that changes the in-sync set computes the eligible set too.
fn set_isr(next: &mut Assignment, isr: BTreeSet<Member>) {
    if isr.len() < next.min_in_sync as usize || mutation::on(Mutation::KeepEligible) {
        let left: Vec<_> = next.isr.difference(&isr).copied().collect();
        next.eligible.extend(left);
        next.eligible.retain(|member| !isr.contains(member));
    } else {
        next.eligible.clear();
    }
    next.isr = isr;
}
