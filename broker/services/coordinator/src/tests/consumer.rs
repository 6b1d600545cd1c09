use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use warren_kafka::ErrorCode;

use super::{caller, reload, seeds};
use crate::group::{Assignor, Group, Heartbeat, Partitions, Topic, Topics};

fn topics(sizes: &[i32]) -> Topics {
    (0..).zip(sizes).map(|(id, partitions)| (id, Topic { name: format!("t{id}"), partitions: *partitions })).collect()
}

/// A client that follows the protocol.
#[derive(Default)]
struct Member {
    heartbeat: Heartbeat,
    /// The partitions that it consumes, and those that it was last assigned.
    owned: Partitions,
    assigned: Partitions,
}

impl Member {
    fn new(id: &str, sizes: &[i32], assignor: Assignor) -> Self {
        let heartbeat = Heartbeat { member_id: id.into(), topics: topics(sizes), ..Heartbeat::default() };
        Self { heartbeat: Heartbeat { assignor: Some(assignor), ..heartbeat }, ..Self::default() }
    }

    fn send(&self, group: &mut Group, now: u64) -> Result<crate::group::HeartbeatReply, ErrorCode> {
        let rebalance_timeout = (self.heartbeat.epoch == 0).then_some(60_000);
        let owned = Some(self.owned.clone());
        group.consumer_heartbeat(Heartbeat { owned, rebalance_timeout, ..self.heartbeat.clone() }, now)
    }

    fn beat(&mut self, group: &mut Group, now: u64) {
        match self.send(group, now) {
            Ok(reply) => {
                self.heartbeat.epoch = reply.epoch;
                self.assigned = reply.assignment.unwrap_or_else(|| self.assigned.clone());
                self.owned.extend(&self.assigned);
            }
            Err(_) => (self.heartbeat.epoch, self.owned, self.assigned) = Default::default(),
        }
    }

    fn revoke(&mut self) {
        self.owned.clone_from(&self.assigned);
    }
}

fn converge(group: &mut Group, members: &mut [Member], now: u64) {
    for _ in 0..5 {
        for member in members.iter_mut() {
            member.beat(group, now);
            member.revoke();
        }
    }
    assert_eq!(group.summary("g").state, "Stable");
}

#[test]
fn a_partition_moves_only_after_its_owner_gave_it_up_or_timed_out() {
    let mut group = Group::default();
    let [mut a, mut b] = ["a", "b"].map(|id| Member::new(id, &[4], Assignor::Uniform));
    a.beat(&mut group, 0);
    for now in [0, 30_000, 59_999] {
        b.beat(&mut group, now);
        a.beat(&mut group, now);
        group.tick(now);
        assert_eq!((a.owned.len(), a.assigned.len(), b.owned.len()), (4, 2, 0));
    }
    assert_eq!(group.check_commit(&caller("a", 1), false), Ok(()));
    assert_eq!(group.check_commit(&caller("b", 1), false), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(group.check_commit(&caller("b", 1), true), Err(ErrorCode::ILLEGAL_GENERATION));
    group.tick(60_000);
    b.beat(&mut group, 60_000);
    assert_eq!(b.owned.len(), 4);
    assert_eq!(group.check_commit(&caller("a", 1), false), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

#[test]
fn a_static_member_gets_its_partitions_back_without_a_new_epoch() {
    let mut group = Group::default();
    let named = |id, instance: &str| {
        let mut member = Member::new(id, &[5], Assignor::Range);
        member.heartbeat.instance_id = Some(instance.into());
        member
    };
    let mut members = [named("a", "1"), named("b", "2")];
    converge(&mut group, &mut members, 0);
    let mut successor = named("c", "1");
    assert_eq!(successor.send(&mut group, 0), Err(ErrorCode::UNRELEASED_INSTANCE_ID));
    let epoch = std::mem::replace(&mut members[0].heartbeat.epoch, -2);
    members[0].send(&mut group, 0).unwrap();
    successor.beat(&mut group, 0);
    assert_eq!((successor.heartbeat.epoch, &successor.owned), (epoch, &members[0].owned));
    members[0].heartbeat.epoch = epoch;
    assert_eq!(members[0].send(&mut group, 0), Err(ErrorCode::FENCED_INSTANCE_ID));
}

#[test]
fn uniform_moves_few_partitions_and_range_divides_equal_topics_alike() {
    let mut group = Group::default();
    let mut members: Vec<_> = ["b", "c", "d"].map(|id| Member::new(id, &[7, 5], Assignor::Uniform)).into();
    converge(&mut group, &mut members, 0);
    let before: Vec<_> = members.iter().map(|member| member.owned.clone()).collect();
    members.push(Member::new("a", &[7, 5], Assignor::Uniform));
    converge(&mut group, &mut members, 0);
    assert!(members.iter().all(|member| member.owned.len() == 3));
    assert!(members.iter().zip(&before).all(|(member, before)| member.owned.is_subset(before)));

    let mut members = ["a", "b"].map(|id| Member::new(id, &[3, 3], Assignor::Range));
    converge(&mut Group::default(), &mut members, 0);
    assert_eq!(members[0].owned, Partitions::from([(0, 0), (0, 1), (1, 0), (1, 1)]));
}

#[test]
fn a_group_that_would_not_fit_its_record_refuses_the_member() {
    let mut group = Group::default();
    let huge = Member::new("a", &[1000; 40], Assignor::Uniform);
    assert_eq!(huge.send(&mut group, 0), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));
    assert!(group.is_empty());
}

#[test]
fn no_partition_has_two_owners_and_all_have_one_in_the_end() {
    for seed in seeds() {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut group = Group::default();
        let mut now = 0;
        let assignor = if seed % 2 == 0 { Assignor::Uniform } else { Assignor::Range };
        let mut sizes = [3, 1, 6];
        let mut stored = postcard::to_stdvec(&group).unwrap();
        let mut members: Vec<_> = (0..4).map(|nth| Member::new(&format!("m{nth}"), &sizes, assignor)).collect();
        for step in 0..500 {
            let member = &mut members[random.random_range(0..4)];
            match random.random_range(0..40) {
                0 => *member = Member::new(&format!("n{step}"), &sizes, assignor),
                1 => {
                    member.heartbeat.epoch = -1;
                    _ = member.send(&mut group, now);
                    *member = Member::new(&format!("n{step}"), &sizes, assignor);
                }
                2 => member.heartbeat.topics = topics(&sizes[..random.random_range(0..=3)]),
                3 => {
                    sizes[random.random_range(0..3)] += 1;
                    members.iter_mut().for_each(|it| it.heartbeat.topics = topics(&sizes[..it.heartbeat.topics.len()]));
                }
                4..6 => group = reload(&stored, now),
                6..10 => _ = member.send(&mut group, now),
                10..20 => member.revoke(),
                _ => member.beat(&mut group, now),
            }
            now += random.random_range(0..2000);
            group.tick(now);
            if group.take_dirty() {
                stored = postcard::to_stdvec(&group).unwrap();
            }
            // A member that the group has removed is fenced, whatever it believes to own.
            let known = group.summary("g").members;
            let current = members.iter().filter(|member| known.iter().any(|it| it.id == member.heartbeat.member_id));
            let owned: Vec<_> = current.flat_map(|member| &member.owned).copied().collect();
            assert_eq!(owned.len(), Partitions::from_iter(owned.clone()).len(), "seed {seed}, step {step}");
        }
        group.tick(now + 60_000);
        converge(&mut group, &mut members, now);
        let wanted = members.iter().map(|member| member.heartbeat.topics.len()).max().unwrap();
        let owned: usize = members.iter().map(|member| member.owned.len()).sum();
        assert_eq!(i32::try_from(owned).unwrap(), sizes[..wanted].iter().sum::<i32>(), "seed {seed}");
        for (rich, poor) in members.iter().flat_map(|rich| members.iter().map(move |poor| (rich, poor))) {
            let could_move = rich.owned.iter().any(|(topic, _)| poor.heartbeat.topics.contains_key(topic));
            assert!(
                assignor == Assignor::Range || !could_move || rich.owned.len() <= poor.owned.len() + 1,
                "seed {seed}"
            );
        }
    }
}
