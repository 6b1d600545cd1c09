//! §4.8: when a session resends publishes that the leader has not answered.

use warren_message::Message;
use warren_queue_messages::{QueueMessage, ToEntry, ToLeader};
use warren_shard::step::{Effects, Input, Local};
use warren_types::{Clock, Moment, Session};

use super::{SESSION, confirmed, from_leader, node, publish};
use crate::QUEUE;

/// Runs a turn with these inputs and a tick in each second. Returns the seconds in which `session` has resent publishes.
fn resends(session: Session, seconds: u64, inputs: impl Fn(u64) -> Vec<Input>) -> Vec<u64> {
    let mut shard = node(&[1]);
    let mut highest = 0;
    let mut resends = Vec::new();
    for second in 1..=seconds {
        let mut effects = Effects::default();
        let clock = Clock { now: Moment(second * 1_000_000), wall: second * 1_000 };
        shard.turn(clock, inputs(second).into_iter().chain([Input::Tick]), &mut effects);
        for (_, _, message) in effects.messages {
            let QueueMessage::ToLeader(_, message) = message else { continue };
            if let ToLeader::Publish { session: sender, messages, .. } = message.unpacked()
                && sender == session
            {
                resends.extend((messages[0].0 <= highest).then_some(second));
                highest = highest.max(messages[0].0);
            }
        }
    }
    resends
}

/// The leader may have dropped the repetition of a publish that its log has, so no gap reveals the drop.
#[test]
fn confirms_of_later_publishes_do_not_postpone_a_resend() {
    let inputs = |second| match second {
        1 | 2 => vec![publish(second)],
        _ => vec![confirmed(second - 1), publish(second)],
    };
    assert_eq!(resends(SESSION, 25, inputs), [4, 10, 22]);
}

#[test]
fn deliveries_and_timeouts_do_not_postpone_a_resend() {
    let inputs = |second| {
        let traffic = from_leader(ToEntry::Settled { offsets: Vec::new() });
        (second <= 20).then(|| publish(second)).into_iter().chain([traffic]).collect()
    };
    assert_eq!(resends(SESSION, 48, inputs), [4, 10, 22, 46]);
}

#[test]
fn a_session_waits_while_the_leader_answers_earlier_publishes() {
    let later = Session { connection: SESSION.connection + 1, ..SESSION };
    let inputs = |second| match second {
        1 => (1..=10).map(publish).collect(),
        2 => vec![Input::Local(QUEUE, Local::Publish { session: later, messages: vec![(1, Message::default())] })],
        3..=12 => vec![confirmed(second - 2)],
        _ => Vec::new(),
    };
    assert_eq!(resends(later, 16, inputs), [15]);
}
