//! Evens out the numbers of replicas and leaders. Each move goes from the fullest node to the emptiest one that may
//! take the queue, so no later move has to reverse it.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::{Measures, Planner, Role};

/// The queues that may move off a node. Each is offered once per pass.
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
        // Nodes exceed their share only if policies or zones keep other nodes below theirs.
        self.leveling_pass(role, self.fair_share(role));
        while self.leveling_pass(role, usize::MAX) {}
        if role == Role::Leader {
            self.pass_leaders_along();
        }
    }

    /// One pass over the queues, in which no node is filled above `limit`. Returns whether anything moved.
    fn leveling_pass(&mut self, role: Role, limit: usize) -> bool {
        let mut sources: Vec<usize> = self.available().collect();
        let mut offers: Option<Vec<Offers>> = None;
        let mean = self.mean_weight(role);
        let mut has_moved = false;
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
            // A leader that has already moved with its replica can move again at no further cost.
            items.sort_by_key(|item| self.items[*item].old_leader == host);
            Offers { light: items.into(), heavy }
        });
        offers.collect()
    }

    /// The next queue to move off a node, and its destination.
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
            // The move may overshoot the mean by half of the queue's weight: both nodes still end up closer to it.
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
            for (item, source, target) in chain {
                // An earlier link may have moved another partition of the same queue.
                is_complete = is_complete && self.is_allowed(Role::Leader, item, source, target);
                if is_complete {
                    self.shift(Role::Leader, item, source, target);
                    led[target].push(item);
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
        while let Some(source) = frontier.pop_front() {
            for (item, target) in
                led[source].iter().flat_map(|item| self.items[*item].replicas.iter().map(|to| (*item, *to)))
            {
                if target == from
                    || reached_by[target].is_some()
                    || !self.is_allowed(Role::Leader, item, source, target)
                {
                    continue;
                }
                reached_by[target] = Some((item, source));
                if is_emptier(target) {
                    let link = |target: usize| reached_by[target].map(|(item, source)| (item, source, target));
                    return std::iter::successors(link(target), |(_, source, _)| link(*source)).collect();
                }
                frontier.push_back(target);
            }
        }
        Vec::new()
    }
}

fn scatter(item: usize, host: usize) -> u64 {
    crate::placement::scatter(item as u64, host as u64)
}
