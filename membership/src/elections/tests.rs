//! Tests with one node in a simulated cluster, and whole elections by Raft's rules.

use super::*;

const ME: NodeId = NodeId(2);
const LEADER: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(3);

struct World {
    began: Instant,
    standing: Standing,
    timing: Timing,
    leader: Option<NodeId>,
    has_crashed: bool,
    live: Vec<NodeId>,
    term: u64,
    heard: u64,
}

impl World {
    /// A node that has seen three nodes and a leader for ten seconds.
    fn new() -> Self {
        let began = Instant::now();
        let timing = Timing::default();
        let standing = Standing::new(began, &timing, false);
        let live = vec![ME, LEADER, OTHER];
        let mut world =
            Self { began, standing, timing, leader: Some(LEADER), live, term: 1, heard: 0, has_crashed: false };
        for time in (0..=10_000).step_by(75) {
            world.heard = time;
            assert_ne!(world.look(time), Next::Stand);
        }
        world
    }

    fn look(&mut self, time: u64) -> Next {
        let at = |time| self.began + Duration::from_millis(time);
        let sight = Sight {
            now: at(time),
            me: ME,
            voters: [LEADER, ME, OTHER].into(),
            live: self.live.iter().copied().collect(),
            quorate: self.live.len() > 1,
            leader: self.leader,
            has_crashed: self.has_crashed,
            vote: (self.term, self.leader.unwrap_or(ME)),
            heard: at(self.heard),
            outrun: false,
        };
        self.standing.look(&sight)
    }

    /// Looks every millisecond. Returns when the node stands for election.
    fn stands(&mut self, from: u64, to: u64) -> Option<u64> {
        (from..to).find(|time| self.look(*time) == Next::Stand)
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap()
}

#[test]
fn a_dead_leader_is_followed_when_its_raft_lease_is_over() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    let free = world.heard + millis(world.timing.raft_lease + MARGIN);
    assert_eq!(world.stands(world.heard + 5, 60_000), Some(free));
}

#[test]
fn a_crashed_leader_is_followed_at_once() {
    let mut world = World::new();
    (world.live, world.has_crashed) = (vec![ME, OTHER], true);
    assert_eq!(world.stands(world.heard + 5, 60_000), Some(world.heard + 5));
}

#[test]
fn a_live_leader_is_left_alone_until_it_is_silent_for_long() {
    let mut world = World::new();
    let silent = world.heard + millis(world.timing.silence);
    // One live voter stands before this node.
    assert_eq!(world.stands(world.heard, 60_000), Some(silent + millis(STAGGER)));
}

#[test]
fn a_node_that_slept_listens_before_it_stands() {
    let mut world = World::new();
    // The node was suspended for five seconds, so gossip has heard nobody else in that time.
    let woken = world.heard + 5_000;
    world.live = vec![ME];
    let silence = millis(world.timing.silence);
    assert_eq!(world.stands(woken, woken + silence), None);
    world.live = vec![ME, LEADER, OTHER];
    world.heard = woken + silence;
    assert_eq!(world.stands(woken + silence, woken + 2 * silence), None);
    // If it still hears nothing, the leader's silence counts from the moment when the node woke up.
    let mut world = World::new();
    world.live = vec![ME];
    assert_eq!(world.stands(woken, 60_000), Some(woken + silence));
}

#[test]
fn a_leader_that_is_heard_is_not_gone_whatever_gossip_says() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    for time in world.heard..world.heard + 5_000 {
        world.heard = time - time % 75;
        assert_ne!(world.look(time), Next::Stand);
    }
}

#[test]
fn elections_go_on_until_there_is_a_leader_and_become_rarer() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    let mut stood = Vec::new();
    let mut time = world.heard;
    for _ in 0..8 {
        time = world.stands(time, time + 60_000).unwrap();
        stood.push(time);
        // Raft has held the election, and nobody was elected.
        world.leader = None;
        world.term += 1;
        time += 1;
    }
    let waits: Vec<u64> = stood.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(waits.is_sorted() && waits[0] < 400, "{waits:?}");
    assert!(waits.iter().all(|wait| *wait < 4_000) && waits[6] > 1_000, "{waits:?}");
    // It also waits for the election of another node.
    world.term += 1;
    let seen = time + 100;
    assert!(world.stands(seen, seen + 60_000).unwrap() >= seen + 1_000);
    // When the next leader dies, the node stands quickly again.
    (world.leader, world.term, world.heard) = (Some(OTHER), world.term + 1, 100_000);
    world.live = vec![ME, OTHER];
    world.look(100_000);
    world.live = vec![ME];
    assert!(world.stands(100_010, 160_000).unwrap() < 100_200);
}

#[test]
fn raft_that_has_not_got_to_it_is_not_asked_again() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    let stood = world.stands(world.heard, 60_000).unwrap();
    assert_eq!(world.stands(stood + 1, stood + millis(LAST)), None);
}

#[test]
fn a_node_that_has_just_started_takes_nobody_for_gone() {
    let began = Instant::now();
    let timing = Timing::default();
    for leader in [Some(LEADER), None] {
        let standing = Standing::new(began, &timing, false);
        let mut world =
            World { began, standing, timing, leader, live: vec![ME], term: 7, heard: 0, has_crashed: false };
        let stands = world.stands(0, 60_000).unwrap();
        assert!(stands >= millis(timing.silence), "{leader:?}: {stands}");
    }
}

/// No other node has led since, so a restart of all nodes need not wait for `silence`.
#[test]
fn who_led_last_stands_as_soon_as_a_majority_is_there() {
    let began = Instant::now();
    let timing = Timing::default();
    let standing = Standing::new(began, &timing, true);
    let mut world =
        World { began, standing, timing, leader: None, live: vec![ME], term: 7, heard: 0, has_crashed: false };
    assert_eq!(world.stands(0, 500), None);
    world.live = vec![ME, OTHER];
    assert_eq!(world.stands(500, 60_000), Some(500));
}

/// A node in an election: its Raft state, and its decision when to stand.
struct Voter {
    standing: Standing,
    vote: (u64, NodeId),
    log: u64,
    /// The nodes that have voted for it in its own election.
    granted: BTreeSet<NodeId>,
    outrun: bool,
}

/// After how many milliseconds one of three nodes is elected. All have just started, with these
/// votes and logs; those that are `alone` have not heard of the others yet.
fn elected(votes: [(u64, NodeId); 3], logs: [u64; 3], alone: [bool; 3], limit: u64) -> Option<u64> {
    let (began, timing) = (Instant::now(), Timing::default());
    let all = [LEADER, ME, OTHER];
    let mut voters: Vec<Voter> = (0..3)
        .map(|i| Voter {
            standing: Standing::new(began, &timing, votes[i].1 == all[i]),
            vote: votes[i],
            log: logs[i],
            granted: BTreeSet::new(),
            outrun: false,
        })
        .collect();
    // The time, the candidate, the voter that it asks, and the candidate's vote.
    let mut asked: Vec<(u64, usize, usize, (u64, NodeId))> = Vec::new();
    for time in (0..limit).step_by(10) {
        for me in 0..3 {
            let voter = &mut voters[me];
            let sight = Sight {
                now: began + Duration::from_millis(time),
                me: all[me],
                voters: all.into(),
                live: if alone[me] { [all[me]].into() } else { all.into() },
                quorate: !alone[me],
                leader: None,
                has_crashed: false,
                vote: voter.vote,
                heard: began,
                outrun: std::mem::take(&mut voter.outrun),
            };
            if voter.standing.look(&sight) == Next::Stand {
                voter.vote = (voter.vote.0 + 1, all[me]);
                voter.granted = [all[me]].into();
                asked.extend((0..3).filter(|other| *other != me).map(|other| (time + 10, me, other, voter.vote)));
            }
        }
        let (due, later) = asked.iter().copied().partition(|(at, ..)| *at <= time);
        asked = later;
        let due: Vec<_> = due;
        for (_, me, other, vote) in due {
            let log = voters[me].log;
            let asked = &mut voters[other];
            let granted = log >= asked.log && vote >= asked.vote;
            if granted {
                asked.vote = vote;
            }
            let (theirs, longer) = (asked.vote, asked.log > log);
            let asker = &mut voters[me];
            asker.outrun |= longer;
            if granted && asker.vote == vote {
                asker.granted.insert(all[other]);
                if asker.granted.len() > 1 {
                    return Some(time);
                }
            } else {
                asker.vote = asker.vote.max(theirs);
            }
        }
    }
    None
}

/// Only the node with the longest log can be elected. The others do not keep it from standing,
/// whatever votes a crash has left.
#[test]
fn who_can_be_elected_comes_to_stand() {
    let choices = [(1, LEADER), (1, OTHER), (2, ME), (2, OTHER)];
    let mut slowest = (0, String::new());
    for number in 0..27 * 64 * 8 {
        let digit = |base: usize, place: u32, of: usize| of / base.pow(place) % base;
        let logs = [0, 1, 2].map(|place| digit(3, place, number % 27) as u64);
        let votes = [0, 1, 2].map(|place| choices[digit(4, place, number / 27 % 64)]);
        let alone = [0, 1, 2].map(|place| digit(2, place, number / 27 / 64) == 1);
        let took = elected(votes, logs, alone, 60_000).unwrap_or(u64::MAX);
        slowest = slowest.max((took, format!("{votes:?}, {logs:?}, {alone:?}")));
    }
    assert!(slowest.0 < 7_000, "{slowest:?}");
}
