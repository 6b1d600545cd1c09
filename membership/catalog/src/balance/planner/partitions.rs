//! Spreads the partitions of one queue over the nodes. The later phases keep that spread.

use std::cmp::Reverse;

use super::{Planner, Role};

impl Planner {
    pub(super) fn spread_partitions(&mut self, group: usize) {
        // Every step lowers the sum of the squared numbers of leaders, or keeps it and lowers that of replicas.
        while self.spread_leader(group) || self.spread_replica(group) {}
    }

    /// The pairs of nodes in which the first has at least two more partitions than the second, the most unequal first.
    fn uneven_pairs(&self, role: Role, group: usize) -> impl Iterator<Item = (usize, usize)> + use<> {
        let count = |host: &usize| self.groups[group].counts[*host][role as usize];
        let mut targets: Vec<(u32, usize)> = self.available().map(|host| (count(&host), host)).collect();
        targets.sort_by_key(|(count, host)| (*count, self.hosts[*host].counts[role as usize]));
        let mut sources = targets.clone();
        sources.sort_by_key(|(count, _)| Reverse(*count));
        sources.into_iter().take_while(|(count, _)| *count > 1).flat_map(move |(more, from)| {
            let emptier = targets.iter().take_while(|(fewer, _)| fewer + 1 < more);
            emptier.map(|(_, to)| (from, *to)).collect::<Vec<_>>()
        })
    }

    /// Moves one leader: by a handover if possible, or else to a new replica.
    fn spread_leader(&mut self, group: usize) -> bool {
        let Some(partitions) = self.groups.get(group) else { return false };
        let find = |possible: &dyn Fn(usize, usize, usize) -> Option<Option<usize>>| {
            self.uneven_pairs(Role::Leader, group).find_map(|(from, to)| {
                let mut led = partitions.items.iter().copied().filter(|item| self.items[*item].leader == from);
                led.find_map(|item| Some((item, from, to, possible(item, from, to)?)))
            })
        };
        let handover = |item, from, to| self.is_possible(Role::Leader, item, from, to).then_some(None);
        let copy = |item: usize, from, to| {
            let replicas = self.items[item].replicas.iter().copied();
            let movable = replicas.filter(|host| self.items[item].moves_leader || *host == from);
            let possible = movable.filter(|host| self.is_possible(Role::Replica, item, *host, to));
            possible.max_by_key(|host| partitions.counts[*host][Role::Replica as usize]).map(Some)
        };
        let Some((item, from, to, replaced)) = find(&handover).or_else(|| find(&copy)) else { return false };
        if let Some(replaced) = replaced {
            self.shift(Role::Replica, item, replaced, to);
        }
        self.shift(Role::Leader, item, from, to);
        true
    }

    /// Moves one replica, and preferably not a leader's.
    fn spread_replica(&mut self, group: usize) -> bool {
        let found = self.uneven_pairs(Role::Replica, group).find_map(|(from, to)| {
            let allowed =
                self.groups[group].items.iter().filter(|item| self.is_allowed(Role::Replica, **item, from, to));
            Some((*allowed.min_by_key(|item| self.items[**item].leader == from)?, from, to))
        });
        found.inspect(|(item, from, to)| self.shift(Role::Replica, *item, *from, *to)).is_some()
    }
}
