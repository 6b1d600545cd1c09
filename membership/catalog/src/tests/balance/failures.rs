//! Moves under random failures. [`Cluster::apply`] checks the in-sync replicas after every command.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Event {
    Control,
    /// The leaders of the queues whose bits are set take one step.
    Lead(u16),
    Kill(u64, u64),
    Restart(u64),
    Join(&'static str),
    Rebalance,
    Cancel,
    Decommission(u64),
    Undrain(u64),
    Alarm(u64),
    Replan,
    Delete(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let node = || 1..8_u64;
    prop_oneof![
        12 => Just(Event::Control),
        12 => any::<u16>().prop_map(Event::Lead),
        3 => (node(), prop::sample::select(vec![0, 60_000, 200_000])).prop_map(|(node, millis)| Event::Kill(node, millis)),
        4 => node().prop_map(Event::Restart),
        1 => prop::sample::select(vec!["", "x", "y"]).prop_map(Event::Join),
        3 => Just(Event::Rebalance),
        1 => Just(Event::Cancel),
        2 => node().prop_map(Event::Decommission),
        1 => node().prop_map(Event::Undrain),
        1 => node().prop_map(Event::Alarm),
        1 => Just(Event::Replan),
        1 => (1..12_u64).prop_map(Event::Delete),
    ]
}

fn policies() -> Vec<Policy> {
    let counted = [("one", 1), ("two", 2)].map(|(prefix, count)| with_replicas(prefix, Replicas::Count(count)));
    counted.into_iter().chain([with_replicas("all", Replicas::All)]).collect()
}

fn apply_event(cluster: &mut Cluster, event: Event) {
    match event {
        Event::Control => _ = cluster.control(),
        Event::Lead(bits) => {
            cluster.ids().into_iter().filter(|id| bits >> (id.0 % 16) & 1 == 1).for_each(|id| _ = cluster.lead(id));
        }
        Event::Kill(node, millis) => cluster.kill(node, millis),
        Event::Restart(node) => cluster.restart(node),
        Event::Join(zone) => cluster.join(zone),
        Event::Rebalance => drop(cluster.start_rebalance()),
        Event::Cancel => _ = cluster.ok(Command::Balance(Balance::Cancel)),
        Event::Decommission(node) => drop(cluster.decommission(&[node])),
        Event::Undrain(node) => drop(cluster.apply(Command::Drain { node: NodeId(node), drained: false })),
        Event::Alarm(node) => cluster.conditions.alarmed = [NodeId(node)].into(),
        Event::Replan => cluster.set_policies(policies()),
        Event::Delete(queue) => _ = cluster.ok(Command::DeleteQueue { queue: QueueId(queue), compared: None }),
    }
}

/// `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select a longer run.
fn config() -> ProptestConfig {
    match std::env::var_os("PROPTEST_CASES") {
        Some(_) => ProptestConfig::default(),
        None => ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() },
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn no_move_costs_an_in_sync_replica_and_all_operations_end(events in prop::collection::vec(event(), 1..80)) {
        let mut cluster = Cluster::zoned(&["x", "y", ""]);
        cluster.conditions.rebuild_after = Some(100_000);
        cluster.set_policies(policies());
        for (prefix, queues) in [("one", 2), ("two", 2), ("all", 1), ("q", 6)] {
            cluster.declare(prefix, queues);
        }
        ["x", "", "y"].into_iter().for_each(|zone| cluster.join(zone));
        events.into_iter().for_each(|event| apply_event(&mut cluster, event));

        let queues = cluster.ids();
        cluster.conditions.alarmed.clear();
        (1..=cluster.joined).for_each(|node| cluster.restart(node));
        cluster.settle();
        let balancing = cluster.state.balancing();
        prop_assert!(balancing.running().is_none() && balancing.active().len() == 0, "{balancing:?}");
        prop_assert!(balancing.decommissions().is_empty() && balancing.lost().is_empty(), "{balancing:?}");
        prop_assert_eq!(cluster.ids(), queues);
        for (_, queue) in cluster.state.queues() {
            let wanted = match queue.plan.placement {
                warren_policy::Placement::Mirrored(Replicas::Count(count)) => count as usize,
                _ => cluster.state.nodes().len(),
            };
            let assignment = &queue.assignment;
            prop_assert_eq!((assignment.replicas.len(), assignment.isr.len()), (wanted, wanted), "{:?}", queue);
        }
    }
}
