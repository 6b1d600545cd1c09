use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use warren_kafka::ErrorCode;
use warren_kafka::messages::{consumer_protocol, join_group, sync_group};

use super::{caller, reload, seeds};
use crate::group::{Answer, Caller, Client, Group, Join, Ticket};

pub(super) fn join_request(member_id: &str, instance: Option<&str>, topic: &str) -> join_group::Request {
    let subscription = consumer_protocol::Subscription { version: 0, topics: vec![topic.into()] };
    let metadata = warren_kafka::encode(&subscription, 0, false);
    join_group::Request {
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 30_000,
        member_id: member_id.into(),
        group_instance_id: instance.map(Into::into),
        protocol_type: "consumer".into(),
        protocols: vec![join_group::Protocol { name: "range".into(), metadata }],
        ..Default::default()
    }
}

/// A leader assigns each member a text that names the member and the generation.
pub(super) fn sync_request(joined: &join_group::Response) -> sync_group::Request {
    let assign = |member: &join_group::Member| sync_group::Assignment {
        member_id: member.member_id.clone(),
        assignment: format!("{} {}", member.member_id, joined.generation_id).into(),
    };
    sync_group::Request {
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: joined.members.iter().map(assign).collect(),
        ..Default::default()
    }
}

#[derive(Default)]
struct World {
    group: Group,
    now: u64,
    tickets: Ticket,
    unanswered: BTreeSet<Ticket>,
    answers: BTreeMap<Ticket, Result<Answer, ErrorCode>>,
    stored: Vec<u8>,
}

impl World {
    fn request(&mut self, enter: impl FnOnce(&mut Group, Ticket, u64) -> Result<(), ErrorCode>) -> Ticket {
        self.tickets += 1;
        match enter(&mut self.group, self.tickets, self.now) {
            Ok(()) => _ = self.unanswered.insert(self.tickets),
            Err(error) => _ = self.answers.insert(self.tickets, Err(error)),
        }
        self.pass(0);
        self.tickets
    }

    fn join(&mut self, request: join_group::Request, version: i16) -> Ticket {
        self.request(|group, ticket, now| {
            let join = Join { request, version, client: Client::default(), new_id: format!("m{ticket}") };
            group.join_classic()?.join(join, ticket, now)
        })
    }

    fn sync(&mut self, joined: &join_group::Response) -> Ticket {
        self.request(|group, ticket, now| group.classic()?.sync(sync_request(joined), ticket, now))
    }

    fn heartbeat(&mut self, caller: &Caller) -> Result<(), ErrorCode> {
        self.group.classic()?.heartbeat(caller, self.now)
    }

    fn pass(&mut self, time: u64) {
        self.now += time;
        self.group.tick(self.now);
        if self.group.take_dirty() || self.stored.is_empty() {
            self.stored = postcard::to_stdvec(&self.group).unwrap();
        }
        for (ticket, answer) in self.group.take_answers() {
            assert!(self.unanswered.remove(&ticket), "ticket {ticket} was answered twice");
            self.answers.insert(ticket, answer);
        }
    }

    fn fail_over(&mut self) {
        self.group = reload(&self.stored, self.now);
        let dropped = std::mem::take(&mut self.unanswered).into_iter();
        self.answers.extend(dropped.map(|ticket| (ticket, Err(ErrorCode::NOT_COORDINATOR))));
    }

    fn joined(&mut self, ticket: Ticket) -> join_group::Response {
        match self.answers.remove(&ticket) {
            Some(Ok(Answer::Joined(response))) => response,
            other => panic!("{other:?}"),
        }
    }

    /// A stable group of the members `m1`, which leads, and `m2`.
    fn stable(instances: [Option<&str>; 2]) -> Self {
        let mut world = Self::default();
        let tickets = instances.map(|instance| world.join(join_request("", instance, "t"), 3));
        assert!(world.answers.is_empty(), "the first rebalance waits for further members");
        world.pass(1000);
        let [leader, follower] = tickets.map(|ticket| world.joined(ticket));
        assert_eq!((leader.members.len(), follower.members.len()), (2, 0));
        let waiting = world.sync(&follower);
        assert!(world.unanswered.contains(&waiting));
        assert_eq!(world.group.check_commit(&caller("m2", 1), false), Err(ErrorCode::REBALANCE_IN_PROGRESS));
        world.sync(&leader);
        assert!(world.unanswered.is_empty());
        world
    }
}

#[test]
fn a_silent_member_expires_and_cannot_commit() {
    let mut world = World::stable([None, None]);
    assert_eq!(world.group.check_commit(&caller("", -1), false), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(world.group.check_commit(&caller("", -1), true), Ok(()));
    world.pass(9000);
    assert_eq!(world.heartbeat(&caller("m2", 1)), Ok(()));
    world.pass(1000);
    assert_eq!(world.heartbeat(&caller("m2", 1)), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    assert_eq!(world.group.check_commit(&caller("m1", 1), false), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(world.group.check_commit(&caller("m2", 1), false), Ok(()));
    let ticket = world.join(join_request("m2", None, "t"), 9);
    let joined = world.joined(ticket);
    assert_eq!((joined.generation_id, &*joined.leader), (2, "m2"));
    assert_eq!(world.group.check_commit(&caller("m2", 1), true), Err(ErrorCode::ILLEGAL_GENERATION));
}

#[test]
fn members_that_send_heartbeats_but_miss_a_barrier_are_removed() {
    let mut world = World::stable([None, None]);
    let ticket = world.join(join_request("m1", None, "t"), 9);
    for _ in 0..6 {
        assert_eq!(world.heartbeat(&caller("m2", 1)), Err(ErrorCode::REBALANCE_IN_PROGRESS));
        world.pass(5000);
    }
    assert_eq!(world.joined(ticket).members.len(), 1);
    for _ in 0..6 {
        assert_eq!(world.heartbeat(&caller("m1", 2)), Ok(()));
        world.pass(5000);
    }
    assert_eq!(world.group.summary("g").state, "Empty");
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    for version in [5, 9] {
        let mut world = World::stable([Some("a"), Some("b")]);
        let ticket = world.join(join_request("", Some("a"), "t"), version);
        let joined = world.joined(ticket);
        assert_eq!((joined.generation_id, joined.skip_assignment), (1, version == 9));
        assert_eq!(joined.leader == joined.member_id, version == 9);
        world.fail_over();
        let ticket = world.sync(&joined);
        assert!(matches!(&world.answers[&ticket], Ok(Answer::Synced(synced)) if synced.assignment == "m1 1"));
        let predecessor = Caller { instance_id: Some("a".into()), ..caller("m1", 1) };
        assert_eq!(world.heartbeat(&predecessor), Err(ErrorCode::FENCED_INSTANCE_ID));
        assert_eq!(world.heartbeat(&caller("m2", 1)), Ok(()));

        world.join(join_request("", Some("a"), "another topic"), version);
        assert_eq!(world.heartbeat(&caller("m2", 1)), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    }
}

#[test]
fn unsuitable_members_are_refused_without_a_rebalance() {
    let mut world = World::stable([None, None]);
    let valid = || join_request("", None, "t");
    let offering = |name: &str, size| join_group::Request {
        protocols: vec![join_group::Protocol { name: name.into(), metadata: Bytes::from(vec![0; size]) }],
        ..valid()
    };
    for (request, error) in [
        (join_group::Request { session_timeout_ms: 10, ..valid() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (join_group::Request { protocol_type: "connect".into(), ..valid() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (offering("sticky", 1), ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (offering("range", 1 << 20), ErrorCode::GROUP_MAX_SIZE_REACHED),
        (join_request("invented", None, "t"), ErrorCode::UNKNOWN_MEMBER_ID),
    ] {
        let ticket = world.join(request, 3);
        assert_eq!(world.answers[&ticket], Err(error));
        assert_eq!(world.heartbeat(&caller("m1", 1)), Ok(()));
    }
}

/// A client that follows the protocol.
#[derive(Default)]
struct Member {
    instance: Option<String>,
    joined: join_group::Response,
    is_assigned: bool,
    waits_for: Option<Ticket>,
}

impl Member {
    /// `leaders` has the leader of each generation that any member has seen.
    fn step(&mut self, world: &mut World, leaders: &mut BTreeMap<i32, String>) {
        let id = self.joined.member_id.clone();
        let result = match self.waits_for.map(|ticket| world.answers.remove(&ticket)) {
            Some(None) => return,
            None if self.is_assigned => world.heartbeat(&caller(&id, self.joined.generation_id)),
            None => return self.waits_for = Some(world.join(join_request(&id, self.instance.as_deref(), "t"), 9)),
            Some(Some(Ok(Answer::Joined(joined)))) => {
                if joined.error_code == ErrorCode::NONE && !joined.skip_assignment && !joined.members.is_empty() {
                    let leader = leaders.entry(joined.generation_id).or_insert(joined.member_id.clone());
                    assert_eq!(*leader, joined.member_id, "two members compute the assignment of one generation");
                }
                self.waits_for = (joined.error_code == ErrorCode::NONE).then(|| world.sync(&joined));
                return self.joined = joined;
            }
            Some(Some(Ok(Answer::Synced(synced)))) => {
                let (owner, generation) = std::str::from_utf8(&synced.assignment).unwrap().split_once(' ').unwrap();
                assert_eq!(generation, self.joined.generation_id.to_string());
                assert!(owner == id || self.instance.is_some());
                Ok(())
            }
            Some(Some(Err(error))) => Err(error),
        };
        self.is_assigned = result.is_ok();
        self.waits_for = None;
        if result == Err(ErrorCode::UNKNOWN_MEMBER_ID) {
            self.joined.member_id.clear();
        }
    }
}

#[test]
fn groups_agree_on_each_generation_and_become_stable_after_crashes_and_failovers() {
    for seed in seeds() {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut world = World::default();
        let mut leaders = BTreeMap::new();
        let fresh = |nth: usize| Member { instance: (nth < 2).then(|| format!("i{nth}")), ..Member::default() };
        let mut members: Vec<Member> = (0..5).map(fresh).collect();
        world.pass(0);
        for _ in 0..600 {
            let nth = random.random_range(0..members.len());
            match random.random_range(0..60) {
                0 => members[nth] = fresh(nth),
                1 => _ = world.group.leave(&members[nth].joined.member_id, None, world.now),
                2 => {
                    members[nth].waits_for = None;
                    members[nth].is_assigned = false;
                }
                3 => world.fail_over(),
                4 => world.pass(random.random_range(0..12_000)),
                _ => members[nth].step(&mut world, &mut leaders),
            }
            world.pass(random.random_range(0..200));
        }
        for _ in 0..200 {
            members.iter_mut().for_each(|member| member.step(&mut world, &mut leaders));
            world.pass(500);
        }
        let summary = world.group.summary("g");
        assert_eq!((summary.state, summary.members.len()), ("Stable", 5), "seed {seed}");
        assert!(
            members.iter().all(|it| it.is_assigned && it.joined.generation_id == summary.generation),
            "seed {seed}"
        );
        assert!(world.unanswered.is_empty(), "seed {seed}");
    }
}
