//! The subscribers of a stream: consumers that read with fetches, and attach only to be counted and to elect the single
//! active consumer of their group.
//!
//! Nothing of this is in the log. The leader sends each member its [`Standing`], and the entry node repeats the
//! standing in its claim to the next leader (§6.8). A standing precedes the answers to fetches on the same link, so a
//! member that was replaced while its node was cut off learns this before it receives another message.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_queue_messages::{ConsumerKey, Standing, Subscriber};
use warren_types::{Epoch, Moment, Process};

#[derive(Debug, Default)]
struct Group {
    /// In the order of joining, by [`Standing::attached`].
    members: BTreeSet<(u64, ConsumerKey)>,
    /// The stream's position in its super stream, or 0.
    partition: u32,
    active: Option<(u64, ConsumerKey)>,
    /// The active member was asked to step down, and has not confirmed that.
    is_stepping_down: bool,
    /// The highest known [`Standing::activated`]. Lower claims are outdated.
    activated: u64,
}

#[derive(Debug)]
pub(super) struct Subscribers {
    /// Each subscriber's group, which is empty for none, and its [`Standing::attached`].
    all: BTreeMap<ConsumerKey, (Bytes, u64)>,
    groups: BTreeMap<Bytes, Group>,
    /// The groups that may need another active member.
    changed: BTreeSet<Bytes>,
    /// The last number that was used in a standing.
    counter: u64,
    /// Set while the active members of the previous epoch may still claim.
    takeover: Option<Takeover>,
    standings: Vec<(ConsumerKey, Standing)>,
}

#[derive(Debug, Default)]
struct Takeover {
    since: Option<Moment>,
    claimed: BTreeSet<Process>,
}

fn standing((attached, key): (u64, ConsumerKey), activated: u64) -> (ConsumerKey, Standing) {
    (key, Standing { attached, activated, turn: 0 })
}

impl Subscribers {
    pub(super) fn new(epoch: Epoch) -> Self {
        Self {
            all: BTreeMap::new(),
            groups: BTreeMap::new(),
            changed: BTreeSet::new(),
            counter: epoch.0 << 32,
            takeover: (epoch > Epoch(1)).then(Takeover::default),
            standings: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether an election waits for the end of the takeover.
    pub(super) fn is_waiting(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(super) fn claimed(&mut self, process: Process) {
        self.takeover.iter_mut().for_each(|takeover| _ = takeover.claimed.insert(process));
    }

    /// Adds a new subscriber, or one that claims its earlier standing.
    pub(super) fn join(&mut self, key: ConsumerKey, subscriber: &Subscriber, claim: Standing) {
        self.leave(&key);
        self.counter = (self.counter + 1).max(claim.attached).max(claim.activated);
        let member = (if claim.attached == 0 { self.counter } else { claim.attached }, key);
        self.all.insert(key, (subscriber.group.clone(), member.0));
        if subscriber.group.is_empty() {
            return;
        }
        let group = self.groups.entry(subscriber.group.clone()).or_default();
        group.members.insert(member);
        group.partition = subscriber.partition;
        if claim.activated > 0 && claim.activated >= group.activated {
            self.standings.extend(group.active.replace(member).map(|outdated| standing(outdated, 0)));
            group.activated = claim.activated;
            group.is_stepping_down = false;
        } else {
            self.standings.push(standing(member, 0));
        }
        self.changed.insert(subscriber.group.clone());
    }

    pub(super) fn leave(&mut self, key: &ConsumerKey) {
        let Some((name, attached)) = self.all.remove(key) else { return };
        let Some(group) = self.groups.get_mut(&name) else { return };
        group.members.remove(&(attached, *key));
        group.active.take_if(|(_, active)| active == key);
        if group.members.is_empty() {
            self.groups.remove(&name);
            self.changed.remove(&name);
        } else {
            self.changed.insert(name);
        }
    }

    /// Removes the subscribers of these processes.
    pub(super) fn detach(&mut self, is_affected: impl Fn(Process) -> bool) {
        let gone: Vec<_> = self.all.keys().filter(|key| is_affected(key.process)).copied().collect();
        gone.iter().for_each(|key| self.leave(key));
    }

    /// A member confirms that it has stopped consuming.
    pub(super) fn stepped_down(&mut self, key: &ConsumerKey) {
        let Some((name, _)) = self.all.get(key) else { return };
        if let Some(group) = self.groups.get_mut(name).filter(|group| group.is_stepping_down)
            && group.active.take_if(|(_, active)| active == key).is_some()
        {
            self.changed.insert(name.clone());
        }
    }

    /// Elects active members, and returns the standings to send. A new leader elects no member until the `live`
    /// processes have claimed, or `grace` microseconds have passed.
    pub(super) fn elect(&mut self, now: Moment, live: &BTreeSet<Process>, grace: u64) -> Vec<(ConsumerKey, Standing)> {
        self.takeover.take_if(|takeover| {
            now.micros_since(*takeover.since.get_or_insert(now)) >= grace
                || (!live.is_empty() && live.is_subset(&takeover.claimed))
        });
        while self.takeover.is_none()
            && let Some(name) = self.changed.pop_first()
        {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            // Members join the partitions of a super stream in the same order, so this spreads the partitions over
            // them.
            let Some(&wanted) = group.members.iter().nth(group.partition as usize % group.members.len()) else {
                continue;
            };
            match group.active {
                None => {
                    self.counter += 1;
                    group.active = Some(wanted);
                    group.activated = self.counter;
                    group.is_stepping_down = false;
                    self.standings.push(standing(wanted, self.counter));
                }
                Some(active) if active != wanted && !group.is_stepping_down => {
                    group.is_stepping_down = true;
                    self.standings.push(standing(active, 0));
                }
                Some(_) => {}
            }
        }
        std::mem::take(&mut self.standings)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use warren_types::{Boot, Incarnation, NodeId};

    use super::*;

    const GRACE: u64 = 1000;

    /// A leader, and one member on each of three nodes.
    struct World {
        leader: Subscribers,
        epoch: Epoch,
        partition: u32,
        now: Moment,
        /// The standing that each member's node knows, and whether the node is linked to the leader.
        members: [(Standing, bool); 3],
    }

    fn key(node: usize) -> ConsumerKey {
        let process = Process { node: NodeId(node as u64), incarnation: Incarnation(1), boot: Boot(1) };
        ConsumerKey { process, connection: 1, channel: 1, number: 1 }
    }

    impl World {
        fn new(partition: u32) -> Self {
            let epoch = Epoch(1);
            let members = Default::default();
            Self { leader: Subscribers::new(epoch), epoch, partition, now: Moment(0), members }
        }

        fn link(&mut self, node: usize) {
            let subscriber = Subscriber { group: "g".into(), partition: self.partition };
            self.members[node].1 = true;
            self.leader.claimed(key(node).process);
            self.leader.join(key(node), &subscriber, self.members[node].0);
        }

        fn cut(&mut self, node: usize) {
            self.members[node].1 = false;
            self.leader.detach(|process| process == key(node).process);
        }

        fn fail_over(&mut self) {
            self.epoch.0 += 1;
            self.leader = Subscribers::new(self.epoch);
            self.members.iter_mut().for_each(|member| member.1 = false);
        }

        /// Runs an election, and returns the linked members that are active.
        fn active(&mut self) -> Vec<usize> {
            let live = (0..3).map(|node| key(node).process).collect();
            for (key, standing) in self.leader.elect(self.now, &live, GRACE) {
                self.members[key.process.node.0 as usize].0 = standing;
            }
            (0..3).filter(|node| self.members[*node].1 && self.members[*node].0.activated > 0).collect()
        }
    }

    #[test]
    fn a_partition_moves_only_after_the_active_member_has_stepped_down() {
        let mut world = World::new(1);
        world.link(0);
        assert_eq!(world.active(), [0]);
        world.link(1);
        assert_eq!([world.active(), world.active()], [[], []]);
        world.leader.stepped_down(&key(0));
        assert_eq!(world.active(), [1]);
    }

    #[test]
    fn the_active_member_survives_a_failover_but_not_its_replacement() {
        let mut world = World::new(0);
        (0..3).for_each(|node| world.link(node));
        assert_eq!(world.active(), [0]);
        let before = world.members[0].0;
        world.fail_over();
        world.link(2);
        world.link(1);
        assert_eq!(world.active(), []);
        world.link(0);
        assert_eq!((world.active(), world.members[0].0), (vec![0], before));
        world.cut(0);
        assert_eq!(world.active(), [1]);
        world.link(0);
        assert_eq!(world.active(), [], "member 0 learns that it was replaced, and member 1 steps down for it");
    }

    #[test]
    fn at_most_one_linked_member_is_active_and_one_is_in_the_end() {
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut world = World::new(random.random_range(0..3));
            for _ in 0..60 {
                let node = random.random_range(0..3);
                match random.random_range(0..8) {
                    0 => world.fail_over(),
                    1 => world.now.0 += GRACE,
                    2 | 3 => world.cut(node),
                    4 if world.members[node].0.activated == 0 => world.leader.stepped_down(&key(node)),
                    _ if !world.members[node].1 => world.link(node),
                    _ => {}
                }
                assert!(world.active().len() <= 1, "seed {seed}");
            }
            (0..3).for_each(|node| world.link(node));
            world.active();
            (0..3)
                .filter(|node| world.members[*node].0.activated == 0)
                .for_each(|node| world.leader.stepped_down(&key(node)));
            assert_eq!(world.active().len(), 1, "seed {seed}");
        }
    }
}
