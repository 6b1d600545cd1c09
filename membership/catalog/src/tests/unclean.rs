//! Plans under which messages may be lost (§4.2, §6.3).

use warren_policy::{Clients, FailBack, Group, PrimaryBackup, Synchronization};
use warren_types::{Damage, Durability, Epoch, Index, Lag, LogEnd, Offset, Position};

use super::*;
use crate::{next_handovers, next_reconfiguration, unclean_elections};

const MAX_LAG: Lag = Lag { messages: 10, bytes: 1_000, micros: 1_000_000 };

fn group() -> Group {
    Group { vhost: "/".into(), policy: "pair".into() }
}

/// Queue `p1` with its primary on `a` and trailing backups on `b` and `c`.
fn trailing(fail_back: FailBack) -> (World, QueueId) {
    let settings = PrimaryBackup {
        nodes: ["a", "b", "c"].map(str::to_owned).to_vec(),
        min_in_sync: MinInSync::Count(1),
        fail_back,
        clients: Clients::Any,
        max_lag: Some(MAX_LAG),
        durability: Durability::Fsync,
        synchronization: Synchronization::Automatic,
        unclean_after: None,
        unclean_after_stop: None,
    };
    let mode = Some(Mode::PrimaryBackup(settings));
    let pair = Policy { mode, ..policy("pair", "^p", 0, Replicas::All, MinInSync::Majority) };
    let mut world = World::of(3);
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![pair] });
    let id = world.declare(durable("p1"));
    assert_eq!(world.of_queue(id).max_lag, Some(MAX_LAG));
    world.trail(id, &[1], &[2, 3]);
    (world, id)
}

impl World {
    fn trail(&mut self, id: QueueId, isr: &[u64], trailing: &[u64]) {
        let epoch = self.of_queue(id).epoch;
        let version = self.of_queue(id).version;
        let isr = members(isr);
        let trailing = members(trailing);
        self.ok(Command::ChangeIsr { queue: id, epoch, version, isr, trailing });
    }

    fn offer(&mut self, id: QueueId, node: u64, end: (u64, u64)) {
        let epoch = self.of_queue(id).epoch;
        let process = process(node, 1);
        let last = Position { epoch: Epoch(end.0), index: Index(end.1) };
        let end = LogEnd { last, kept: Offset(end.1), next: Offset(1 << 32) };
        self.ok(Command::Offer { queue: id, epoch, process, end });
    }

    fn unclean(&self, of: &[u64], waited: u64) -> Option<Command> {
        let live = live(of).into_iter().collect();
        unclean_elections(&self.state, &live, |_| waited, 77)
    }
}

#[test]
fn the_longest_trailing_log_takes_over_immediately_and_alone() {
    let (mut world, id) = trailing(FailBack::Manual);
    world.elect(&live(&[1]), &live(&[2, 3]));
    assert_eq!(world.of_queue(id).leader, None);
    assert_eq!(world.unclean(&[2, 3], 0), None, "no replica has offered its log");
    world.offer(id, 2, (1, 40));
    assert_eq!(world.unclean(&[2, 3], 0), None, "the other replica has not offered its log");
    assert!(world.unclean(&[2, 3], 1_000).is_some());
    world.offer(id, 3, (1, 41));
    let command = world.unclean(&[2, 3], 0).unwrap();
    world.ok(command);
    let assignment = world.of_queue(id).clone();
    assert_eq!(assignment.leader, Some(process(3, 1)));
    assert_eq!((assignment.isr, assignment.trailing, assignment.eligible), (members(&[3]), members(&[]), members(&[])));
    assert_eq!((assignment.unclean, assignment.offers.len()), (assignment.epoch, 0));
    assert_eq!(world.state.unclean_takeovers(), 1);
    let takeover = world.queue(id).takeover.clone().unwrap();
    assert_eq!((takeover.node, takeover.former, takeover.kept), (NodeId(3), Some(NodeId(1)), Offset(41)));
    assert_eq!((takeover.at_most, takeover.time), (Some(MAX_LAG), 77));
}

/// §4.2: the limit in force bounds what a takeover can lose. So a member that was allowed to trail by more does not
/// count as trailing within a tighter limit.
#[test]
fn a_tighter_limit_clears_the_trailing_set() {
    let (mut world, id) = trailing(FailBack::Manual);
    let mut limit = |max_lag: Lag| {
        let mut policies: Vec<Policy> = world.state.policies().iter().cloned().collect();
        let Some(Mode::PrimaryBackup(settings)) = &mut policies[0].mode else { panic!() };
        settings.max_lag = Some(max_lag);
        world.ok(Command::ApplyPolicies { revision: world.state.policies().revision() + 1, policies });
        assert_eq!(world.of_queue(id).max_lag, Some(max_lag));
        world.of_queue(id).trailing.clone()
    };
    assert_eq!(limit(Lag { messages: 20, ..MAX_LAG }), members(&[2, 3]));
    assert_eq!(limit(Lag { messages: 30, bytes: 999, ..MAX_LAG }), members(&[]));
    world.trail(id, &[1], &[2]);
    assert_eq!(world.of_queue(id).trailing, members(&[2]));
}

#[test]
fn a_complete_replica_is_elected_instead() {
    let (mut world, id) = trailing(FailBack::Manual);
    world.elect(&live(&[1]), &live(&[2, 3]));
    world.offer(id, 2, (1, 40));
    let command = world.unclean(&[2], 0).unwrap();
    let Command::ElectUnclean { queues, time, .. } = command else { panic!() };
    assert_eq!(world.unclean(&[1, 2], 5_000), None);
    world.ok(Command::ElectUnclean { queues, live: live(&[1, 2]), time });
    let assignment = world.of_queue(id);
    assert_eq!((assignment.leader, assignment.unclean), (Some(process(1, 1)), Epoch(0)));
    assert_eq!(assignment.trailing, members(&[2, 3]));
}

/// A replica that is not in the trailing set may lack more than the limit allows.
#[test]
fn a_replica_that_does_not_trail_is_not_asked() {
    let (mut world, id) = trailing(FailBack::Manual);
    world.trail(id, &[1], &[3]);
    world.elect(&live(&[1]), &live(&[2]));
    let epoch = world.of_queue(id).epoch;
    let end = LogEnd::default();
    world.refused(Command::Offer { queue: id, epoch, process: process(2, 1), end });
    assert_eq!(world.unclean(&[2], u64::MAX), None);
}

#[test]
fn a_last_resort_election_waits_for_its_timeout() {
    let mut world = World::of(3);
    let mut last = policy("p", "^p", 0, Replicas::Count(2), MinInSync::Count(1));
    last.mode = Some(Mode::Mirror(Mirror {
        replicas: Replicas::Count(2),
        min_in_sync: MinInSync::Count(1),
        unclean_after: Some(10_000),
        ..Mirror::default()
    }));
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![last] });
    let id = world.declare(durable("p1"));
    let leader = world.of_queue(id).replicas[0].0;
    let other = world.of_queue(id).replicas[1].0;
    world.change_isr(id, &[leader]).unwrap();
    world.elect(&live(&[leader]), &live(&[other]));
    world.offer(id, other, (1, 4));
    assert_eq!(world.unclean(&[other], 9_999), None);
    let command = world.unclean(&[other], 10_000).unwrap();
    world.ok(command);
    assert_eq!(world.of_queue(id).leader, Some(process(other, 1)));
    assert_eq!(world.queue(id).takeover.as_ref().unwrap().at_most, None);
}

/// A queue with a memory plan on `a`, `b` and `c`.
fn received() -> (World, QueueId) {
    let mut world = World::of(3);
    let mirror = Mirror { durability: Durability::Memory, min_in_sync: MinInSync::Count(1), ..Mirror::default() };
    let memory =
        Policy { mode: Some(Mode::Mirror(mirror)), ..policy("m", "^m", 0, Replicas::All, MinInSync::Majority) };
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![memory] });
    let id = world.declare(durable("m1"));
    assert_eq!((world.of_queue(id).durability, world.of_queue(id).isr.len()), (Durability::Memory, 3));
    (world, id)
}

/// Registers a process that has found that an earlier one may have lost received messages.
fn unsynced(id: QueueId, node: u64, boot: u64) -> Command {
    let Command::Register { name, process, nonce, addresses, voter, .. } = register(process(node, boot), 90 + boot)
    else {
        unreachable!()
    };
    let damage = Damage { entry: Index(9), lost: true, unsynced: true };
    Command::Register { name, process, nonce, addresses, voter, damaged: vec![(id, damage)] }
}

/// §5.7 †: the copy leaves the in-sync set in the same command that registers the process.
#[test]
fn a_process_that_may_have_lost_unsynced_entries_leaves_the_in_sync_set() {
    let (mut world, id) = received();
    world.ok(unsynced(id, 1, 2));
    let assignment = world.of_queue(id);
    assert_eq!((assignment.leader, &assignment.isr), (None, &members(&[2, 3])));
    world.elect(&[], &[process(1, 2), process(2, 1), process(3, 1)]);
    assert_eq!(world.of_queue(id).leader, Some(process(2, 1)));
    assert!(!world.of_queue(id).last_resort && world.state.unclean_takeovers() == 0);
}

/// §5.7: if every member may have lost messages, the longest log leads without further delay. But all members must
/// return first, because the last one may have more than the others, or be complete.
#[test]
fn the_longest_log_takes_over_if_all_members_may_have_lost_entries() {
    let (mut world, id) = received();
    world.ok(unsynced(id, 1, 2));
    world.ok(unsynced(id, 2, 2));
    let live = [process(1, 2), process(2, 2)];
    world.elect(&[process(3, 1)], &live);
    assert_eq!((world.of_queue(id).leader, world.of_queue(id).last_resort), (None, false));
    world.ok(unsynced(id, 3, 2));
    let live = [process(1, 2), process(2, 2), process(3, 2)];
    world.elect(&[], &live);
    assert_eq!((world.of_queue(id).leader, world.of_queue(id).last_resort), (None, true));

    let epoch = world.of_queue(id).epoch;
    let offer = |node: u64, last: u64| {
        let last = Position { epoch: Epoch(1), index: Index(last) };
        let end = LogEnd { last, kept: Offset(4), next: Offset(1 << 32) };
        Command::Offer { queue: id, epoch, process: process(node, 2), end }
    };
    world.ok(offer(1, 40));
    world.ok(offer(2, 41));
    let due = |world: &World, live: &[Process]| {
        unclean_elections(&world.state, &live.iter().copied().collect(), |_| 5_000, 77)
    };
    assert_eq!(due(&world, &live), None, "the last member has not offered its log");
    world.ok(offer(3, 39));
    assert_eq!(due(&world, &live[..2]), None, "the last member must also be alive");
    let command = due(&world, &live).unwrap();
    world.ok(command);
    let assignment = world.of_queue(id);
    assert_eq!((assignment.leader, &assignment.isr), (Some(process(2, 2)), &members(&[2])));
    assert!(!assignment.damaged.contains_key(&process(2, 2)) && assignment.unclean == assignment.epoch);
    assert_eq!(world.queue(id).takeover.as_ref().unwrap().kept, Offset(4));
    assert!(world.queue(id).witnesses.is_empty(), "the last member has lost entries, so it is not a witness");
}

/// §6.5: a planned move loses nothing, so a trailing backup catches up first.
#[test]
fn a_move_of_the_primary_waits_until_its_successor_is_in_sync() {
    let (mut world, id) = trailing(FailBack::Manual);
    let to = |to: u64| Command::MovePrimary { group: group(), to: NodeId(to), live: live(&[1, 2, 3]) };
    world.ok(to(2));
    assert_eq!(world.of_queue(id).max_lag, None, "confirms wait for all replicas");
    assert_eq!(world.state.primary(&group()).unwrap().id(), NodeId(1));
    let all: BTreeSet<Process> = live(&[1, 2, 3]).into_iter().collect();
    assert_eq!(next_reconfiguration(&world.state, &all, 9), []);
    world.trail(id, &[1, 2], &[3]);
    let steps = next_reconfiguration(&world.state, &all, 9);
    assert_eq!(steps, [to(2)]);
    world.ok(to(2));
    assert_eq!(world.state.primary(&group()).unwrap().id(), NodeId(2));
}

/// §6.5: maintenance of the primary's node loses no confirmed messages.
#[test]
fn a_drained_primary_hands_over_once_a_trailing_backup_is_in_sync() {
    let (mut world, id) = trailing(FailBack::Manual);
    let all: BTreeSet<Process> = live(&[1, 2, 3]).into_iter().collect();
    world.ok(Command::Drain { node: NodeId(1), drained: true });
    for command in next_handovers(&world.state, &all, 9) {
        world.ok(command);
    }
    assert_eq!((world.of_queue(id).max_lag, world.state.next_primary(&group())), (None, Some(NodeId(2))));
    assert_eq!(next_handovers(&world.state, &all, 9), [], "it is asked for once");
    world.trail(id, &[1, 2], &[3]);
    for command in next_reconfiguration(&world.state, &all, 9) {
        world.ok(command);
    }
    assert_eq!(world.queue(id).handover, Some(NodeId(2)));
    world.hand_over(&[1, 2, 3]);
    let assignment = world.of_queue(id);
    assert_eq!((assignment.leader, assignment.max_lag), (Some(process(2, 1)), Some(MAX_LAG)));
    assert_eq!(world.state.unclean_takeovers(), 0);
}

#[test]
fn a_move_is_given_up_when_the_next_primary_dies() {
    let (mut world, id) = trailing(FailBack::Manual);
    world.ok(Command::MovePrimary { group: group(), to: NodeId(2), live: live(&[1, 2, 3]) });
    let rest: BTreeSet<Process> = live(&[1, 3]).into_iter().collect();
    for command in next_reconfiguration(&world.state, &rest, 9) {
        world.ok(command);
    }
    assert_eq!((world.of_queue(id).max_lag, world.state.next_primary(&group())), (Some(MAX_LAG), None));
}

/// §4.2: while the queues of a group are led by several nodes, confirms wait for all backups. Once
/// the primary leads all queues, backups may trail again.
#[test]
fn backups_trail_again_once_the_primary_leads_their_queue() {
    let (mut world, id) = trailing(FailBack::Manual);
    let other = world.declare(durable("p2"));
    world.trail(other, &[1], &[2, 3]);
    world.elect(&live(&[1]), &live(&[2, 3]));
    for (id, node) in [(id, 2), (other, 3)] {
        let end = |of: u64| (1, 40 + u64::from(of == node));
        world.offer(id, 2, end(2));
        world.offer(id, 3, end(3));
    }
    let command = world.unclean(&[2, 3], 0).unwrap();
    world.ok(command);
    let led_by = |world: &World, id| world.of_queue(id).leader.map(|leader| leader.node.0);
    assert_eq!((led_by(&world, id), led_by(&world, other)), (Some(2), Some(3)));
    world.trail(id, &[2, 3], &[]);
    world.trail(other, &[2, 3], &[]);
    for to in [2, 3] {
        world.ok(Command::MovePrimary { group: group(), to: NodeId(to), live: live(&[2, 3]) });
        let there = if to == 2 { id } else { other };
        assert_eq!(world.of_queue(there).max_lag, Some(MAX_LAG), "{to}");
    }
}

/// Takeovers that may have lost messages are reported until an operator acknowledges them.
#[test]
fn takeovers_are_remembered_until_they_are_acknowledged() {
    let (mut world, id) = trailing(FailBack::Manual);
    world.ok(Command::RaiseVersion { to: 1 });
    for turn in 0..12_u64 {
        let (led, other) = if turn % 2 == 0 { (1, 2) } else { (2, 1) };
        world.trail(id, &[led], &[other]);
        world.elect(&live(&[led]), &live(&[other]));
        world.offer(id, other, (1, 40 - turn));
        let command = world.unclean(&[other], 0).unwrap();
        world.ok(command);
    }
    let reports: Vec<_> = world.queue(id).takeovers().map(|takeover| (takeover.kept.0, takeover.at_most)).collect();
    assert_eq!(reports.len(), 9);
    let together = Lag { messages: 40, bytes: 4_000, ..MAX_LAG };
    assert_eq!((reports[0], reports[8]), ((37, Some(together)), (29, Some(MAX_LAG))), "the oldest are merged");

    let epochs: Vec<Epoch> = world.queue(id).takeovers().map(|takeover| takeover.epoch).collect();
    world.ok(Command::Acknowledge { queue: id, up_to: epochs[7] });
    assert_eq!(world.queue(id).takeovers().count(), 1, "a later takeover is still unacknowledged");
    world.ok(Command::Acknowledge { queue: id, up_to: epochs[8] });
    assert_eq!(world.queue(id).takeovers().count(), 0);
}

#[test]
fn an_operator_may_let_any_replica_lead() {
    let mut world = World::of(3);
    world.ok(Command::RaiseVersion { to: 1 });
    let alone = policy("p", "", 0, Replicas::Count(3), MinInSync::Count(1));
    world.ok(Command::ApplyPolicies { revision: 1, policies: vec![alone] });
    let id = world.declare(durable("q"));
    let leader = world.of_queue(id).leader.unwrap();
    let force = |world: &World| {
        let epoch = world.of_queue(id).epoch;
        let version = world.of_queue(id).version;
        Command::ForceElection { queue: id, epoch, version }
    };
    let early = force(&world);
    assert!(world.refused(early).contains("has a leader"));
    world.change_isr(id, &[leader.node.0]).unwrap();
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader.node.0).collect();
    world.elect(&[leader], &live(&others));
    assert_eq!((world.of_queue(id).leader, world.state.asks_for_offers(id)), (None, false));
    let force = force(&world);
    world.ok(force);
    assert!(world.state.asks_for_offers(id));
    for other in &others {
        world.offer(id, *other, (1, 4 + other));
    }
    let command = world.unclean(&others, 0).unwrap();
    world.ok(command);
    assert_eq!(world.of_queue(id).leader, Some(process(*others.last().unwrap(), 1)));
    assert_eq!((world.queue(id).takeovers().count(), world.queue(id).forced), (1, false));
    assert!(!world.of_queue(id).last_resort, "it applied to one election only");
}

/// A loss report is removed when a member that was complete returns and shows that nothing is missing, for example
/// because the queue was never used.
#[test]
fn a_witness_narrows_the_loss_report_of_a_takeover() {
    let (mut world, id) = trailing(FailBack::Manual);
    world.ok(Command::RaiseVersion { to: 1 });
    let mut take_over = |kept: u64| {
        let leader = world.of_queue(id).leader.unwrap().node.0;
        let other = if leader == 2 { 3 } else { 2 };
        world.trail(id, &[leader], &[other]);
        world.elect(&live(&[leader]), &live(&[other]));
        world.offer(id, other, (1, kept));
        let command = world.unclean(&[other], 0).unwrap();
        world.ok(command);
        (world.of_queue(id).epoch, leader)
    };
    let takeovers = [take_over(0), take_over(40), take_over(40), take_over(40)];
    let witness = |nth: usize, next: u64| {
        let (epoch, node) = takeovers[nth];
        Command::Witness { queue: id, process: process(node, 1), epoch, next: Offset(next) }
    };
    let reports = |world: &World| -> Vec<(u64, u64)> {
        world.queue(id).takeovers().map(|takeover| (takeover.kept.0, takeover.next.0)).collect()
    };
    let all = 1 << 32;
    assert_eq!(reports(&world), [(0, all), (40, all), (40, all), (40, all)]);
    world.ok(witness(0, 0));
    world.ok(witness(1, 40));
    world.ok(witness(2, 43));
    assert_eq!(reports(&world), [(40, 43), (40, all)]);
    world.refused(witness(2, 40));
    let (epoch, node) = takeovers[3];
    world.refused(Command::Witness { queue: id, process: process(5 - node, 1), epoch, next: Offset(0) });
    assert_eq!(reports(&world), [(40, 43), (40, all)], "an incomplete member is not a witness");
    world.ok(Command::Acknowledge { queue: id, up_to: epoch });
    assert!(world.queue(id).witnesses.is_empty());
}
