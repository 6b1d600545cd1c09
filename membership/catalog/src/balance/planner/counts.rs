//! Evens out the numbers of replicas and leaders. The fullest node always gives to the emptiest one that
//! the queue may move to, so no node gives up what it would need back.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::{Measures, Planner, Role};

/// The queues that a node may give up. Each is offered once in a pass.
struct Offers {
    /// Lightest first, so that little data is copied. Queues that the node leads come last.
    light: VecDeque<usize>,
    /// Heaviest last. These go first while the node is above the mean weight.
    heavy: Vec<usize>,
}

/// Bytes and traffic as one number, in which a node's mean of each counts as 1.
fn combined(weight: Measures, mean: Measures) -> f64 {
    weight.iter().zip(mean).filter(|(_, mean)| *mean > 0.0).map(|(weight, mean)| weight / mean).sum()
}

impl Planner {
    fn count_of(&self, role: Role, host: usize) -> usize {
        self.hosts[host].counts[role as usize]
    }

    /// The mean number of replicas or leaders, rounded up.
    fn fair_share(&self, role: Role) -> usize {
        let total: usize = self.available().map(|host| self.count_of(role, host)).sum();
        total.div_ceil(self.available().count().max(1))
    }

    pub(super) fn level_counts(&mut self, role: Role) {
        // Only if policies or zones keep some nodes low do others have to take more than their share.
        self.pour(role, self.fair_share(role));
        while self.pour(role, usize::MAX) {}
        if role == Role::Leader {
            self.pass_leaders_along();
        }
    }

    /// One pass over the queues, in which no node is filled above `limit`. Returns whether anything moved.
    fn pour(&mut self, role: Role, limit: usize) -> bool {
        let mut sources: Vec<usize> = self.available().collect();
        let mut offers: Option<Vec<Offers>> = None;
        let (mean, mut has_moved) = (self.mean_weight(role), false);
        loop {
            let fullest =
                sources.iter().enumerate().max_by_key(|(_, host)| (self.count_of(role, **host), Reverse(**host)));
            let Some((nth, &from)) = fullest else { return has_moved };
            let ceiling = limit.min(self.count_of(role, from).saturating_sub(1));
            let emptier: Vec<usize> = self.available().filter(|host| self.count_of(role, *host) < ceiling).collect();
            if emptier.is_empty() {
                return has_moved;
            }
            let offers = offers.get_or_insert_with(|| self.offers(role, mean));
            match self.choose(role, from, &emptier, &mut offers[from], mean) {
                Some((item, to)) => {
                    self.shift(role, item, from, to);
                    has_moved = true;
                }
                None => drop(sources.swap_remove(nth)),
            }
        }
    }

    fn offers(&self, role: Role, mean: Measures) -> Vec<Offers> {
        let weight = |item: &usize| combined(self.items[*item].weight, mean);
        let offers = self.movable(role).into_iter().enumerate().map(|(host, mut items)| {
            items.sort_by(|a, b| weight(a).total_cmp(&weight(b)));
            let lightest = items.first().map_or(0.0, weight);
            let heavy = items.iter().copied().filter(|item| weight(item) > lightest).collect();
            // A leader that has moved with its replica can move on at no further cost.
            items.sort_by_key(|item| self.items[*item].old_leader == host);
            Offers { light: items.into(), heavy }
        });
        offers.collect()
    }

    /// The next queue that a node gives up, and the node that gets it.
    fn choose(
        &self,
        role: Role,
        from: usize,
        emptier: &[usize],
        offers: &mut Offers,
        mean: Measures,
    ) -> Option<(usize, usize)> {
        let level = combined(mean, mean);
        let load = |host: usize| combined(self.hosts[host].weights[role as usize], mean);
        let emptiest = |item: usize, fits: &dyn Fn(usize) -> bool| {
            let allowed = emptier.iter().copied().filter(|to| fits(*to) && self.is_allowed(role, item, from, *to));
            // Ties go to a different node for each queue, so that no two nodes have all their queues in common.
            allowed.min_by_key(|to| (self.count_of(role, *to), scatter(item, *to)))
        };
        let leaders = self.fair_share(Role::Leader);
        while let Some(item) = offers.heavy.pop() {
            // The leadership follows its replica, and should not have to move back.
            let is_wanted = |to: usize| {
                let has_spare =
                    self.count_of(Role::Leader, from) > leaders && self.count_of(Role::Leader, to) < leaders;
                role == Role::Leader || self.items[item].leader != from || has_spare
            };
            let weight = combined(self.items[item].weight, mean);
            // Half of the queue may lie beyond the mean: both nodes still come closer to it.
            if load(from) - weight / 2.0 > level
                && let Some(to) = emptiest(item, &|to| load(to) + weight / 2.0 < level && is_wanted(to))
            {
                return Some((item, to));
            }
        }
        std::iter::from_fn(|| offers.light.pop_front()).find_map(|item| Some((item, emptiest(item, &|_| true)?)))
    }

    /// Moves leaders along chains of nodes, where a full node and an empty one have no queue in common.
    fn pass_leaders_along(&mut self) {
        let mut led = self.movable(Role::Leader);
        let mut sources: Vec<usize> = self.available().collect();
        while let Some(from) = sources.iter().copied().max_by_key(|host| self.count_of(Role::Leader, *host)) {
            let chain = self.find_chain(from, &led);
            let mut is_complete = !chain.is_empty();
            for (item, giver, taker) in chain {
                // An earlier link may have moved another partition of the same queue.
                is_complete = is_complete && self.is_allowed(Role::Leader, item, giver, taker);
                if is_complete {
                    self.shift(Role::Leader, item, giver, taker);
                    led[taker].push(item);
                }
            }
            if !is_complete {
                sources.retain(|host| *host != from);
            }
        }
    }

    /// The shortest chain of handovers from this node to one that leads at least two queues fewer, last
    /// link first. Empty if there is none.
    fn find_chain(&self, from: usize, led: &[Vec<usize>]) -> Vec<(usize, usize, usize)> {
        let is_emptier = |host: usize| self.count_of(Role::Leader, host) + 1 < self.count_of(Role::Leader, from);
        if !self.available().any(is_emptier) {
            return Vec::new();
        }
        let mut reached_by: Vec<Option<(usize, usize)>> = vec![None; self.hosts.len()];
        let mut frontier = VecDeque::from([from]);
        while let Some(giver) = frontier.pop_front() {
            for (item, taker) in
                led[giver].iter().flat_map(|item| self.items[*item].replicas.iter().map(|to| (*item, *to)))
            {
                if taker == from || reached_by[taker].is_some() || !self.is_allowed(Role::Leader, item, giver, taker) {
                    continue;
                }
                reached_by[taker] = Some((item, giver));
                if is_emptier(taker) {
                    let link = |taker: usize| reached_by[taker].map(|(item, giver)| (item, giver, taker));
                    return std::iter::successors(link(taker), |(_, giver, _)| link(*giver)).collect();
                }
                frontier.push_back(taker);
            }
        }
        Vec::new()
    }
}

fn scatter(item: usize, host: usize) -> u64 {
    crate::placement::scatter(item as u64, host as u64)
}
