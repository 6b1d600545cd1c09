//! Programs whose runs have differed. They are written out, so that a change of the generator cannot invalidate them.

use warren_queue::{FORMAT_3, Priorities, Rules};

use super::difference;
use super::program::{Content, Declaration, Disturbance, Operation, Program, Setting, Step, Verdict};

/// Hands the queue over to `node` in each of the `handovers` steps, and compares the result with an undisturbed run.
fn check(max_priority: u8, node: usize, handovers: &[usize], operations: Vec<Operation>) {
    let step = |(number, operation)| Step {
        operation,
        disturbances: handovers
            .contains(&number)
            .then_some((8_000_000, Disturbance::Handover(node)))
            .into_iter()
            .collect(),
    };
    let rules = Rules {
        priorities: Priorities::UpTo(max_priority),
        counted: true,
        cluster_version: FORMAT_3,
        ..Rules::default()
    };
    let queue = Declaration { auto_delete: false, rotates: true, rules };
    let steps = operations.into_iter().enumerate().map(step).collect();
    assert_eq!(difference(&Program { seed: 1, queue, steps }), None);
}

fn consume(client: usize, prefetch: u32, divisor: Option<u64>) -> Operation {
    Operation::Consume { client, prefetch, no_ack: prefetch == 0, priority: 0, divisor }
}

fn publish(priorities: &[u8]) -> Operation {
    let content = |priority: &u8| Content { size: 6, priority: Some(*priority), ttl: None, key: None, group: None };
    Operation::Publish { client: 2, messages: priorities.iter().map(content).collect() }
}

#[test]
fn a_full_consumer_is_drained_if_no_message_matches_its_selector() {
    // The second consumer has the same selector, and moves the first leader's cursor past the other messages.
    let start = [consume(0, 1, Some(4)), publish(&[4, 0, 5]), consume(1, 3, Some(4)), Operation::Cancel { client: 1 }];
    check(2, 1, &[3], [&start[..], &[Operation::Flow { client: 0, credit: 2, drain: true }]].concat());
}

#[test]
fn a_consumer_keeps_its_turn_while_its_rejected_message_waits_for_the_dead_letter_queue() {
    let operations = vec![
        Operation::Policy(Setting::DeadLetter(true)),
        consume(0, 0, None),
        consume(1, 1, None),
        publish(&[0, 0]),
        Operation::TargetFull(true),
        Operation::Answer { client: 1, messages: 1, verdict: Verdict::Reject },
        consume(3, 0, None),
        publish(&[0, 0]),
    ];
    check(0, 2, &[6], operations);
}
