//! Measures the cost of matching against the number of unrelated subscriptions.

use std::hint::black_box;
use std::time::Instant;

use super::TopicTree;

const MATCHES: usize = 1_000_000;

/// The filter of one device. A third each are exact, contain `+`, and end with `#`.
fn filter(device: usize) -> String {
    format!("site/{}/device/{device}/{}", device % 100, ["command/set", "+/set", "#"][device % 3])
}

/// The nanoseconds per match, for topics of the first `devices` devices in a scattered order.
fn match_time(tree: &TopicTree<usize>, devices: usize) -> f64 {
    let topic = |device| format!("site/{}/device/{device}/command/set", device % 100);
    let topics: Vec<String> = (0..MATCHES).map(|nth| topic(nth * 7_919 % devices)).collect();
    let start = Instant::now();
    let mut found = 0;
    for topic in &topics {
        tree.for_matching_filters(black_box(topic), |_| found += 1);
    }
    let elapsed = start.elapsed();
    assert_eq!(found, 2 * MATCHES, "each topic matches its device and the monitor");
    elapsed.as_nanos() as f64 / MATCHES as f64
}

#[test]
#[ignore = "a benchmark: run `make bench-mqtt-matching`"]
fn matching_among_a_million_subscriptions() {
    println!("\n| Subscriptions | Subscribe | Match, 1,000 active topics | Match, all topics active |");
    println!("| ---: | ---: | ---: | ---: |");
    for devices in [1_000, 100_000, 1_000_000] {
        let filters: Vec<String> = (0..devices).map(filter).collect();
        let start = Instant::now();
        let mut tree = TopicTree::default();
        filters.iter().zip(0..).for_each(|(filter, device)| _ = tree.insert(filter, device));
        let subscribe = start.elapsed().as_nanos() as f64 / devices as f64;
        tree.insert("site/+/device/+/command/#", devices);
        let few = match_time(&tree, 1_000);
        let all = match_time(&tree, devices);
        println!("| {devices} | {subscribe:.0} ns | {few:.0} ns | {all:.0} ns |");
    }
}
