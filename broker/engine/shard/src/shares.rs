//! Divides a channel-wide prefetch limit among the channel's consumers. A partitioned queue divides one consumer's
//! prefetch in the same way, with a partition in place of each consumer.
//!
//! The consumers' queues may be led by different nodes. Each leader enforces its consumer's *share*
//! like a prefetch, so messages that the channel has no room for stay ready in their queues. Shares
//! move to the consumers whose queues report a backlog. A lowered share is reassigned only after its
//! leader has confirmed the change, because deliveries may still be on their way.

use std::collections::BTreeMap;

use warren_queue_messages::Share;

/// A consumer that acknowledges its messages.
#[derive(Debug, Default)]
struct Member {
    /// Its own prefetch; `u32::MAX` for none.
    cap: u32,
    /// The share that it should get.
    target: u32,
    /// The share that its queue was sent last.
    sent: Option<Share>,
    /// The highest share that its queue may still be using.
    granted: u32,
    /// Its queue has not yet reported the last share. Until it does, the share stays as it is: reports
    /// name only a limit, so an old one could otherwise be taken for the answer to an equal, later share.
    awaits_report: bool,
    held: u32,
    has_backlog: bool,
    /// Its queue ignores shares, because it is a stream or its leader runs an older release. The channel parks the
    /// excess deliveries.
    is_unmetered: bool,
    /// The number of its last delivery, among those of the channel.
    served: u64,
}

impl Member {
    fn limit(&self) -> u32 {
        self.sent.map_or(0, |share| share.limit)
    }

    /// How much of the channel's prefetch it uses or may use.
    fn occupied(&self) -> u32 {
        self.granted.max(self.held)
    }
}

/// The messages that the channel currently holds.
pub struct Usage<F> {
    /// All messages that count against the limit, including those of cancelled consumers.
    pub total: usize,
    /// The messages of one consumer.
    pub of: F,
}

/// The shares of one limit.
#[derive(Debug, Default)]
pub struct Shares {
    members: BTreeMap<u64, Member>,
    /// Consumers without acknowledgements, and whether each is paused because the channel is full.
    no_ack: BTreeMap<u64, bool>,
    deliveries: u64,
    /// The last [`Shares::rebalance`] reached a state that deliveries and acknowledgements do not change.
    is_stable: bool,
    has_new_member: bool,
}

/// Divides `pool` evenly, within each member's cap. Earlier members get the remainder. Returns what is left.
fn split(mut pool: u32, members: &mut [&mut Member]) -> u32 {
    members.sort_by_key(|member| member.cap);
    let count = members.len();
    for (nth, member) in members.iter_mut().enumerate() {
        member.target = pool.div_ceil((count - nth) as u32).min(member.cap);
        pool -= member.target;
    }
    pool
}

/// Gives the unused part of `pool` to the members that were served least recently, and no share to the others. An even
/// split would starve a member if the pool is too small, or if another keeps messages unacknowledged for long.
fn take_turns(pool: u32, members: &mut [&mut Member]) {
    let mut spare = members.iter().fold(pool, |spare, member| spare.saturating_sub(member.held));
    members.sort_by_key(|member| member.served);
    let count = members.len();
    for (nth, member) in members.iter_mut().enumerate() {
        let more = spare.div_ceil((count - nth) as u32).min(member.cap.saturating_sub(member.held));
        member.target = if more == 0 { 0 } else { member.held + more };
        spare -= more;
    }
}

impl Shares {
    /// Adds a consumer. `is_running` means that it was attached without a share.
    pub fn add(&mut self, consumer: u64, prefetch: u32, no_ack: bool, is_running: bool) {
        if no_ack {
            self.no_ack.insert(consumer, false);
        } else {
            let cap = if prefetch == 0 { u32::MAX } else { prefetch };
            let granted = if is_running { cap } else { 0 };
            self.members.insert(consumer, Member { cap, granted, ..Member::default() });
            self.has_new_member = true;
        }
    }

    /// Removes a consumer.
    pub fn remove(&mut self, consumer: u64) {
        self.members.remove(&consumer);
        self.no_ack.remove(&consumer);
    }

    /// The sum of the shares that queues may still be using.
    pub(crate) fn granted(&self) -> u64 {
        self.members.values().map(|member| u64::from(member.granted)).sum()
    }

    /// Whether any queue has reported a backlog.
    pub(crate) fn has_backlog(&self) -> bool {
        self.members.values().any(|member| member.has_backlog)
    }

    /// All consumers.
    pub fn consumers(&self) -> impl Iterator<Item = u64> {
        self.members.keys().chain(self.no_ack.keys()).copied()
    }

    /// Whether deliveries and acknowledgements need no [`Shares::rebalance`].
    #[inline]
    pub fn is_stable(&self) -> bool {
        self.is_stable
    }

    /// The consumer's queue has applied the share `limit`, and reports whether messages are waiting.
    pub fn report(&mut self, consumer: u64, limit: u32, has_backlog: bool) {
        if let Some(member) = self.members.get_mut(&consumer) {
            member.has_backlog = has_backlog;
            // Only a leader that enforces shares reports a backlog.
            member.is_unmetered &= !has_backlog;
            if limit == member.limit() {
                member.granted = limit;
                member.awaits_report = false;
            }
        }
    }

    /// The consumer got a message, and now holds this many.
    pub fn delivered(&mut self, consumer: u64, held: u32) {
        if let Some(member) = self.members.get_mut(&consumer) {
            self.deliveries += 1;
            member.served = self.deliveries;
            let is_unmetered = held > member.granted;
            self.is_stable &= is_unmetered == member.is_unmetered;
            member.is_unmetered = is_unmetered;
        }
    }

    /// Moves shares towards their targets. Returns those that have changed; `None` means unlimited.
    pub fn rebalance(&mut self, limit: u32, usage: &Usage<impl Fn(u64) -> u32>) -> Vec<(u64, Option<Share>)> {
        let mut orphans = usage.total;
        let is_contended = self.members.len() > 1;
        for (consumer, member) in &mut self.members {
            member.held = (usage.of)(*consumer);
            member.is_unmetered &= is_contended && member.held > 0;
            orphans = orphans.saturating_sub(member.held as usize);
        }
        let budget = (limit as usize).saturating_sub(orphans) as u32;
        let is_settled = self.plan(budget);
        let mut changes = self.apply(budget, is_contended);
        let is_reached = self.members.values().all(|member| member.limit() == member.target && !member.is_unmetered);
        self.is_stable = is_settled && is_reached && orphans == 0 && self.no_ack.is_empty();
        let is_full = usage.total >= limit as usize;
        for (consumer, is_paused) in &mut self.no_ack {
            if std::mem::replace(is_paused, is_full) != is_full {
                changes.push((*consumer, is_full.then_some(Share { limit: 0, is_contended: false })));
            }
        }
        changes
    }

    /// Sets the targets. Returns false if they depend on further deliveries and acknowledgements.
    fn plan(&mut self, budget: u32) -> bool {
        let has_new_member = std::mem::take(&mut self.has_new_member);
        let metered = self.members.values_mut().filter(|member| !member.is_unmetered);
        let (mut busy, mut idle): (Vec<_>, Vec<_>) = metered.partition(|member| member.has_backlog);
        if busy.iter().any(|member| member.limit() < member.cap) {
            // Idle consumers give up half of their unused share at a time, so that moderately used
            // queues do not keep taking it from each other.
            let mut pool = budget;
            for member in &mut idle {
                let share = member.limit();
                member.target = (share - share.saturating_sub(member.held).div_ceil(2)).min(pool);
                pool = pool.saturating_sub(member.target.max(member.held));
            }
            split(pool, &mut busy);
            let takes_turns = busy.iter().any(|member| member.target == 0 || member.held > member.target);
            if takes_turns {
                take_turns(pool, &mut busy);
            }
            return !takes_turns && pool == budget;
        }
        let sum = |of: fn(&Member) -> u32| busy.iter().chain(&idle).map(|member| u64::from(of(member))).sum::<u64>();
        if has_new_member || sum(|member| member.target) != sum(|member| member.cap).min(budget.into()) {
            split(split(budget, &mut busy), &mut idle);
        }
        // A consumer without a share has to wait for a report before each delivery.
        idle.sort_by_key(|member| member.target);
        let unshared = idle.partition_point(|member| member.target == 0);
        let (takers, donors) = idle.split_at_mut(unshared);
        let mut takers = takers.iter_mut();
        for donor in donors.iter_mut().rev() {
            while donor.target > 1
                && let Some(taker) = takers.next()
            {
                donor.target -= 1;
                taker.target = 1;
            }
        }
        true
    }

    /// Lowers shares to their targets, and raises them as far as the budget is free.
    fn apply(&mut self, budget: u32, is_contended: bool) -> Vec<(u64, Option<Share>)> {
        if !is_contended {
            // Its queue sends no reports, and no other consumer waits for one.
            for member in self.members.values_mut() {
                member.granted = member.limit();
                member.has_backlog = false;
            }
        }
        let metered = self.members.values().filter(|member| !member.is_unmetered);
        let mut free = u64::from(budget).checked_sub(metered.map(|member| u64::from(member.occupied())).sum());
        let mut changes = Vec::new();
        for (consumer, member) in &mut self.members {
            let mut limit = member.limit().min(member.target);
            if member.is_unmetered {
                limit = 0;
                member.target = 0;
            } else if !is_contended {
                limit = member.target;
            } else if member.awaits_report {
                limit = member.limit();
            } else if let Some(free) = free.as_mut().filter(|_| limit < member.target) {
                limit = u64::from(member.target).min(u64::from(member.occupied()) + *free) as u32;
                *free -= u64::from(limit.saturating_sub(member.occupied()));
            }
            member.granted = member.granted.max(limit);
            let share = Some(Share { limit, is_contended });
            if std::mem::replace(&mut member.sent, share) != share {
                member.awaits_report = is_contended;
                changes.push((*consumer, share));
            }
        }
        changes
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    enum ToChannel {
        Delivery,
        Report(u32, bool),
    }

    /// A queue with one consumer, and the messages on their way in both directions.
    #[derive(Default)]
    struct Queue {
        ready: u32,
        /// Unacknowledged messages, as the leader and as the channel count them.
        unacked: u32,
        held: u32,
        share: Option<Share>,
        reported: Option<bool>,
        /// A new share, or `None` for an acknowledgement.
        to_leader: VecDeque<Option<Share>>,
        to_channel: VecDeque<ToChannel>,
    }

    struct World {
        limit: u32,
        shares: Shares,
        queues: Vec<Queue>,
        /// The queue of each delivery.
        delivered: Vec<usize>,
    }

    impl World {
        fn new(limit: u32, prefetches: &[u32]) -> Self {
            let mut world = Self { limit, shares: Shares::default(), queues: Vec::new(), delivered: Vec::new() };
            for (consumer, prefetch) in (0..).zip(prefetches) {
                world.queues.push(Queue::default());
                world.shares.add(consumer, *prefetch, false, false);
                world.rebalance();
            }
            world
        }

        fn held(&self) -> u32 {
            self.queues.iter().map(|queue| queue.held).sum()
        }

        fn rebalance(&mut self) {
            let usage = Usage { total: self.held() as usize, of: |consumer: u64| self.queues[consumer as usize].held };
            for (consumer, share) in self.shares.rebalance(self.limit, &usage) {
                self.queues[consumer as usize].to_leader.push_back(share);
            }
        }

        fn lead(&mut self, nth: usize) {
            let queue = &mut self.queues[nth];
            match queue.to_leader.pop_front() {
                Some(Some(share)) => {
                    queue.share = Some(share);
                    queue.reported = None;
                }
                Some(None) => queue.unacked -= 1,
                None => {}
            }
            let Some(share) = queue.share else { return };
            while queue.ready > 0 && queue.unacked < share.limit {
                queue.ready -= 1;
                queue.unacked += 1;
                queue.to_channel.push_back(ToChannel::Delivery);
            }
            if share.is_contended && queue.reported.replace(queue.ready > 0) != Some(queue.ready > 0) {
                queue.to_channel.push_back(ToChannel::Report(share.limit, queue.ready > 0));
            }
        }

        fn receive(&mut self, nth: usize) {
            match self.queues[nth].to_channel.pop_front() {
                Some(ToChannel::Delivery) => {
                    self.queues[nth].held += 1;
                    self.delivered.push(nth);
                    self.shares.delivered(nth as u64, self.queues[nth].held);
                    if !self.shares.is_stable() {
                        self.rebalance();
                    }
                }
                Some(ToChannel::Report(limit, has_backlog)) => {
                    self.shares.report(nth as u64, limit, has_backlog);
                    self.rebalance();
                }
                None => {}
            }
        }

        fn ack(&mut self, nth: usize) {
            if self.queues[nth].held > 0 {
                self.queues[nth].held -= 1;
                self.queues[nth].to_leader.push_back(None);
                if !self.shares.is_stable() {
                    self.rebalance();
                }
            }
        }

        fn settle(&mut self) {
            for _ in 0..10_000 {
                for nth in 0..self.queues.len() {
                    self.lead(nth);
                    self.receive(nth);
                }
                if self.queues.iter().all(|queue| queue.to_leader.is_empty() && queue.to_channel.is_empty()) {
                    return;
                }
            }
            panic!("the shares keep moving: {:?}", self.shares);
        }
    }

    #[test]
    fn busy_queues_take_turns_when_there_are_more_than_the_limit() {
        let mut world = World::new(1, &[0; 3]);
        world.queues.iter_mut().for_each(|queue| queue.ready = 10);
        for _ in 0..9 {
            world.settle();
            world.ack(*world.delivered.last().unwrap());
        }
        assert_eq!(world.delivered, [0, 1, 2].repeat(3));
    }

    #[test]
    fn messages_that_stay_unacknowledged_starve_no_queue() {
        let mut world = World::new(10, &[0; 3]);
        world.queues[0].ready = 9;
        world.settle();
        world.queues.iter_mut().for_each(|queue| queue.ready = 10);
        for _ in 0..9 {
            world.settle();
            world.ack(*world.delivered.last().unwrap());
        }
        let served = |nth| world.delivered[9..].iter().filter(|queue| **queue == nth).count();
        assert!((0..3).all(|nth| served(nth) >= 2), "{:?}", world.delivered);
    }

    #[test]
    fn steady_load_moves_no_shares() {
        for ready in [&[500][..], &[500, 0, 0], &[500, 500, 500]] {
            let mut world = World::new(10, &vec![0; ready.len()]);
            world.queues.iter_mut().zip(ready).for_each(|(queue, ready)| queue.ready = *ready);
            world.settle();
            for oldest in 0..50 {
                world.ack(world.delivered[oldest]);
                world.settle();
            }
            assert!(world.shares.is_stable() && world.held() == 10, "{:?}", world.shares);
        }
    }

    proptest! {
        #[test]
        fn the_limit_is_never_exceeded_and_is_used_up_while_messages_wait(
            limit in 1..9_u32,
            prefetches in prop::collection::vec(0..4_u32, 1..5),
            steps in prop::collection::vec((0..6_u8, 0..4_usize), 0..300),
        ) {
            let mut world = World::new(limit, &prefetches);
            for (step, nth) in steps {
                let nth = nth % prefetches.len();
                match step {
                    0 => world.queues[nth].ready += 1,
                    1 => world.ack(nth),
                    2 | 3 => world.lead(nth),
                    _ => world.receive(nth),
                }
                prop_assert!(world.held() <= limit, "{:?}", world.shares);
            }
            world.settle();
            let cap = |prefetch: &u32| if *prefetch == 0 { u32::MAX } else { *prefetch };
            let wanted = world.queues.iter().zip(&prefetches).map(|(queue, prefetch)| (queue.held + queue.ready).min(cap(prefetch)));
            prop_assert_eq!(world.held(), wanted.sum::<u32>().min(limit), "{:?}", world.shares);
        }
    }
}
