//! Tests of one node's election timer in a simulated cluster, and of whole elections under Raft's voting rules.

use warren_types::{Boot, Incarnation};

use super::*;

const ME: NodeId = NodeId(2);
const LEADER: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(3);

struct World {
    began: Instant,
    timer: ElectionTimer,
    timing: Timing,
    leader: Option<NodeId>,
    has_crashed: bool,
    live: Vec<NodeId>,
    term: u64,
    last_contact: u64,
}

impl World {
    /// A node that has seen three nodes and a leader for ten seconds.
    fn new() -> Self {
        let began = Instant::now();
        let timing = Timing::default();
        let timer = ElectionTimer::new(began, &timing, false);
        let live = vec![ME, LEADER, OTHER];
        let mut world =
            Self { began, timer, timing, leader: Some(LEADER), live, term: 1, last_contact: 0, has_crashed: false };
        for time in (0..=10_000).step_by(75) {
            world.last_contact = time;
            assert_ne!(world.poll(time), Next::Campaign);
        }
        world
    }

    fn poll(&mut self, time: u64) -> Next {
        let at = |time| self.began + Duration::from_millis(time);
        let observed = Observation {
            now: at(time),
            me: ME,
            voters: [LEADER, ME, OTHER].into(),
            live: self.live.iter().copied().collect(),
            has_quorum: self.live.len() > 1,
            leader: self.leader,
            has_crashed: self.has_crashed,
            vote: (self.term, self.leader.unwrap_or(ME)),
            last_contact: at(self.last_contact),
            allowance: Duration::ZERO,
            write_time: Duration::ZERO,
            log_is_behind: false,
        };
        self.timer.poll(&observed)
    }

    /// Polls every millisecond. Returns the time at which the node campaigns.
    fn campaigns_at(&mut self, from: u64, to: u64) -> Option<u64> {
        (from..to).find(|time| self.poll(*time) == Next::Campaign)
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap()
}

#[test]
fn a_dead_leader_is_replaced_when_its_raft_lease_expires() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    let earliest = world.last_contact + millis(world.timing.raft_lease + MARGIN);
    assert_eq!(world.campaigns_at(world.last_contact + 5, 60_000), Some(earliest));
}

#[test]
fn a_crashed_leader_is_replaced_immediately() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    world.has_crashed = true;
    assert_eq!(world.campaigns_at(world.last_contact + 5, 60_000), Some(world.last_contact + 5));
}

#[test]
fn a_live_leader_is_replaced_only_after_a_long_silence() {
    let mut world = World::new();
    let silent = world.last_contact + millis(world.timing.silence);
    // One live voter campaigns before this node.
    assert_eq!(world.campaigns_at(world.last_contact, 60_000), Some(silent + millis(STAGGER)));
}

#[test]
fn a_resumed_node_waits_for_heartbeats_before_it_campaigns() {
    let mut world = World::new();
    // The node was suspended for five seconds, so it has received no gossip in that time.
    let woken = world.last_contact + 5_000;
    world.live = vec![ME];
    let silence = millis(world.timing.silence);
    assert_eq!(world.campaigns_at(woken, woken + silence), None);
    world.live = vec![ME, LEADER, OTHER];
    world.last_contact = woken + silence;
    assert_eq!(world.campaigns_at(woken + silence, woken + 2 * silence), None);
    // If the leader remains silent, the timeout counts from the time when the node resumed.
    let mut world = World::new();
    world.live = vec![ME];
    assert_eq!(world.campaigns_at(woken, 60_000), Some(woken + silence));
}

#[test]
fn heartbeats_from_the_leader_override_gossip() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    for time in world.last_contact..world.last_contact + 5_000 {
        world.last_contact = time - time % 75;
        assert_ne!(world.poll(time), Next::Campaign);
    }
}

#[test]
fn elections_repeat_with_backoff_until_there_is_a_leader() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    let mut campaigned = Vec::new();
    let mut time = world.last_contact;
    for _ in 0..8 {
        time = world.campaigns_at(time, time + 60_000).unwrap();
        campaigned.push(time);
        // Raft has held the election without a winner.
        world.leader = None;
        world.term += 1;
        time += 1;
    }
    let waits: Vec<u64> = campaigned.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(waits.is_sorted() && waits[0] < 400, "{waits:?}");
    assert!(waits.iter().all(|wait| *wait < 4_000) && waits[6] > 1_000, "{waits:?}");
    // The node also waits for another node's election to finish.
    world.term += 1;
    let seen = time + 100;
    assert!(world.campaigns_at(seen, seen + 60_000).unwrap() >= seen + 1_000);
    // When the next leader dies, the backoff has been reset.
    world.leader = Some(OTHER);
    world.term += 1;
    world.last_contact = 100_000;
    world.live = vec![ME, OTHER];
    world.poll(100_000);
    world.live = vec![ME];
    assert!(world.campaigns_at(100_010, 160_000).unwrap() < 100_200);
}

#[test]
fn a_pending_election_is_not_requested_again() {
    let mut world = World::new();
    world.live = vec![ME, OTHER];
    let campaigned = world.campaigns_at(world.last_contact, 60_000).unwrap();
    assert_eq!(world.campaigns_at(campaigned + 1, campaigned + millis(MAX_TIMEOUT)), None);
}

#[test]
fn a_starting_node_considers_no_node_dead() {
    let began = Instant::now();
    let timing = Timing::default();
    for leader in [Some(LEADER), None] {
        let timer = ElectionTimer::new(began, &timing, false);
        let mut world =
            World { began, timer, timing, leader, live: vec![ME], term: 7, last_contact: 0, has_crashed: false };
        let campaigns_at = world.campaigns_at(0, 60_000).unwrap();
        assert!(campaigns_at >= millis(timing.silence), "{leader:?}: {campaigns_at}");
    }
}

/// No other node has led since, so a restart of all nodes need not wait for `silence`.
#[test]
fn the_last_leader_campaigns_as_soon_as_a_majority_is_up() {
    let began = Instant::now();
    let timing = Timing::default();
    let timer = ElectionTimer::new(began, &timing, true);
    let mut world =
        World { began, timer, timing, leader: None, live: vec![ME], term: 7, last_contact: 0, has_crashed: false };
    assert_eq!(world.campaigns_at(0, 500), None);
    world.live = vec![ME, OTHER];
    assert_eq!(world.campaigns_at(500, 60_000), Some(500));
}

/// A node in an election: its Raft state and its election timer.
struct Voter {
    timer: ElectionTimer,
    vote: (u64, NodeId),
    log: u64,
    /// The nodes that have voted for it in its own election.
    granted: BTreeSet<NodeId>,
    log_is_behind: bool,
}

/// The milliseconds until one of three nodes is elected. All have just started, with the given votes and log lengths.
/// Nodes that are `alone` have no gossip from the others yet.
fn elected(votes: [(u64, NodeId); 3], logs: [u64; 3], alone: [bool; 3], limit: u64) -> Option<u64> {
    let began = Instant::now();
    let timing = Timing::default();
    let all = [LEADER, ME, OTHER];
    let mut voters: Vec<Voter> = (0..3)
        .map(|i| Voter {
            timer: ElectionTimer::new(began, &timing, votes[i].1 == all[i]),
            vote: votes[i],
            log: logs[i],
            granted: BTreeSet::new(),
            log_is_behind: false,
        })
        .collect();
    // The time, the candidate, the voter that it asks, and the candidate's vote.
    let mut asked: Vec<(u64, usize, usize, (u64, NodeId))> = Vec::new();
    for time in (0..limit).step_by(10) {
        for me in 0..3 {
            let voter = &mut voters[me];
            let observed = Observation {
                now: began + Duration::from_millis(time),
                me: all[me],
                voters: all.into(),
                live: if alone[me] { [all[me]].into() } else { all.into() },
                has_quorum: !alone[me],
                leader: None,
                has_crashed: false,
                vote: voter.vote,
                last_contact: began,
                allowance: Duration::ZERO,
                write_time: Duration::ZERO,
                log_is_behind: std::mem::take(&mut voter.log_is_behind),
            };
            if voter.timer.poll(&observed) == Next::Campaign {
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
            let theirs = asked.vote;
            let longer = asked.log > log;
            let asker = &mut voters[me];
            asker.log_is_behind |= longer;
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

/// Only the node with the longest log can win. The others must not prevent its campaign, whichever votes were stored at
/// the crash.
#[test]
fn the_node_with_the_longest_log_is_eventually_elected() {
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

/// Whether `ME` is dispensable among three voters, if these nodes report working paths to these peers.
fn is_dispensable_with(reached: &[(NodeId, &[NodeId])]) -> bool {
    let report = |(node, peers): &(NodeId, &[NodeId])| {
        let process = Process { node: *node, incarnation: Incarnation(1), boot: Boot(1) };
        let paths = peers.iter().map(|peer| (*peer, Path::RoundTrip(Duration::ZERO))).collect();
        (process, Report { paths, ..Report::default() })
    };
    is_dispensable(ME, &[LEADER, ME, OTHER].into(), &reached.iter().map(report).collect())
}

#[test]
fn a_node_is_dispensable_only_if_the_others_have_a_majority_without_it() {
    assert!(is_dispensable_with(&[(LEADER, &[OTHER]), (OTHER, &[LEADER])]));
    // The others reach only this node, which may have the longest log.
    assert!(!is_dispensable_with(&[(LEADER, &[ME]), (OTHER, &[ME])]));
    // One voter is down, and the other's report is outdated.
    assert!(!is_dispensable_with(&[(ME, &[LEADER, OTHER]), (OTHER, &[LEADER, ME])]));
    // A learner has no vote.
    let learner = NodeId(4);
    assert!(!is_dispensable_with(&[(LEADER, &[OTHER, learner]), (learner, &[LEADER, OTHER])]));
}
