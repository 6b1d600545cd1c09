//! Messages that a restore or a former active site copies into the stream.

use warren_message::{Envelope, History, Origin, Part, RemoteQueue, Transactional};
use warren_queue::{FORMAT_4, StreamRules};
use warren_queue_messages::Isolation;
use warren_ranges::RangeSet;
use warren_replication::stream_state::StreamState;
use warren_shard::standby::Update;

use super::*;

impl Node {
    /// Restores messages, given with their original offsets and times, in a new session.
    fn restore(&mut self, messages: impl IntoIterator<Item = (u64, u64, Message)>, is_late: bool) {
        let queue = RemoteQueue { cluster: 8, name: 9, queue: 3 };
        let mut next = 1;
        let messages = messages.into_iter().map(|(offset, time, message)| {
            let mut envelope = message.envelope.decode().unwrap_or_default();
            envelope.annotations.is_late = is_late;
            envelope.annotations.sender.origin = Some(Origin { queue, sequence: offset + 1, floor: 1 });
            envelope.annotations.sender.history = Some(Box::new(History { time, ..History::default() }));
            next += message.span();
            (next - message.span(), Message { envelope: envelope.encode(), ..message })
        });
        let session = Session { kind: SessionKind::Restore, ..Session::new(ME, self.now.0, 1, 0) };
        self.turns(vec![Input::Local(QUEUE, Local::Publish { session, messages: messages.collect() })]);
    }

    /// Applies an update from the active site, whose messages are far older than the copy's clock.
    fn follow(&mut self, messages: Vec<(u64, Message)>, state: Option<StreamState>) {
        let source = RemoteQueue { cluster: 8, name: 9, queue: 3 };
        let messages = messages.into_iter().map(|(offset, message)| (Offset(offset), Some(1), message)).collect();
        let update = Update { source, messages, settled: RangeSet::new(), state, saved: None };
        self.turns(vec![Input::Follow(QUEUE, Box::new(update))]);
    }

    /// The offset and time of each message.
    fn times(&mut self) -> Vec<(u64, u64)> {
        let fetched = self.fetch(Fetch { max_bytes: u32::MAX, ..Fetch::new(Start::First) }).unwrap();
        fetched.messages.iter().map(|stored| (stored.offset.0, stored.time)).collect()
    }

    fn find(&mut self, start: Start) -> u64 {
        self.fetch(Fetch { max_bytes: 0, ..Fetch::new(start) }).unwrap().next.0
    }
}

fn rules() -> Rules {
    Rules { cluster_version: FORMAT_4, ..Rules::default() }
}

fn saved(offset: u64, time: u64) -> (u64, u64, Message) {
    (offset, time, Message { body: body(offset), ..Message::default() })
}

fn compacted_away(offsets: std::ops::Range<u64>, time: u64) -> impl Iterator<Item = (u64, u64, Message)> {
    Message::placeholders(offsets).map(move |(offset, message)| (offset, time, message))
}

#[test]
fn restored_messages_keep_their_times_for_searches_and_retention() {
    let mut node = Node::new(Rules { kind: Kind::stream(Some(500_000)), ..rules() }, crate::settings());
    node.restore((0..50).map(|offset| saved(offset, 600_000 + offset * 1_000)), false);
    let elected = node.elected(2);
    node.turns(vec![elected]);
    node.restore((50..100).map(|offset| saved(offset, 600_000 + offset * 1_000)), false);
    assert_eq!(node.times(), (0..100).map(|offset| (offset, 600_000 + offset * 1_000)).collect::<Vec<_>>());
    for offset in [0, 30, 50, 99] {
        let time = 600_000 + offset * 1_000;
        assert_eq!([node.find(Start::Appended(time)), node.find(Start::Timestamp(time))], [offset; 2]);
    }
    node.wait(150 * SECOND);
    assert!((48..=51).contains(&node.find(Start::First)));
}

#[test]
fn compacted_offsets_stay_part_of_a_restored_stream() {
    let mut node = Node::new(rules(), crate::settings());
    let far = 3 << 20;
    let messages = compacted_away(2..far, 5).chain([saved(far, 5)]).chain(compacted_away(far + 1..far + 3, 6));
    node.restore(messages.chain([saved(far + 3, 6)]), false);
    assert_eq!((node.find(Start::First), node.status().ready), (2, far + 2));
    assert_eq!(node.times(), [(far, 5), (far + 3, 6)]);
}

#[test]
fn a_stream_in_use_keeps_its_times_ascending_and_skips_no_further_than_needed() {
    let mut node = Node::new(rules(), crate::settings());
    node.publish(1);
    node.restore(compacted_away(0..7, 5).chain([saved(7, 5)]), false);
    let own = node.times()[0].1;
    assert_eq!(node.times(), [(0, own), (7, own)]);
}

#[test]
fn a_clock_error_does_not_postdate_later_copies() {
    let mut node = Node::new(rules(), crate::settings());
    node.clock_error = 86_400_000;
    node.publish(1);
    node.clock_error = 0;
    let corrected = node.wall();
    node.restore([saved(1, 5)], false);
    assert!((corrected..=node.wall()).contains(&node.times()[1].1));
}

#[test]
fn the_size_limit_removes_no_restored_message_until_the_stream_grows() {
    let mut node = Node::new(Rules { max_bytes: Some(1_000), ..rules() }, crate::settings());
    node.restore((0..50).map(|offset| saved(offset, offset)), false);
    node.wait(3 * SECOND);
    assert_eq!(node.status().ready, 50);
    node.published = 50;
    node.publish(1);
    node.wait(3 * SECOND);
    assert!((45..=50).contains(&node.status().ready));
}

/// The key of a message is the last digit of its body.
#[test]
fn a_late_record_supersedes_only_other_late_records() {
    for cleaner_keys in [1, 100] {
        let settings = Settings { cleaner_keys, ..small() };
        let compaction = Some(KeyCompaction { min_lag: u64::MAX, ..KeyCompaction::default() });
        let mut node = Node::new(
            Rules { kind: Kind::Stream(StreamRules { compaction, ..StreamRules::default() }), ..rules() },
            settings,
        );
        (0..3).for_each(|_| node.publish(1));
        node.restore([saved(1, 1), saved(2, 1), saved(3, 1), saved(4, 1)], true);
        node.publish(1);
        node.restore([saved(10, 1), saved(13, 1), saved(14, 1)], true);
        // The keys are read from the log again.
        node.wait(20 * SECOND);
        node.restore([saved(22, 1), saved(24, 1)], true);
        let mut bodies = Vec::new();
        for offset in node.fetch_all(100) {
            bodies
                .push(node.fetch(Fetch::new(Start::Offset(Offset(offset)))).unwrap().messages[0].message.body.clone());
        }
        assert_eq!(bodies, [0, 1, 2, 3, 4, 3, 14, 24].map(body), "{cleaner_keys} keys");
    }
}

#[test]
fn a_standby_hides_a_transaction_whose_marker_and_producer_the_active_site_has_removed() {
    let plain = |offset| (offset, Message { body: body(offset), ..Message::default() });
    let transactional = |offset, part| {
        let transaction = Some(Transactional { producer: 7, epoch: 0, part });
        (offset, Message { envelope: Envelope { transaction, ..Envelope::default() }.encode(), ..plain(offset).1 })
    };
    let compaction = Some(KeyCompaction { tombstone_retention: 1_000, ..KeyCompaction::default() });
    let kind = Kind::Stream(StreamRules { compaction, ..StreamRules::default() });
    let mut node = Node::new(Rules { kind, standby: true, cluster_version: FORMAT_6, ..rules() }, crate::settings());
    node.follow(vec![plain(0), transactional(1, Part::Data)], None);

    // The abort marker had offset 2.
    let mut without_producers = StreamState::default();
    without_producers.next = Offset(4);
    node.follow(vec![plain(3)], Some(without_producers));
    node.follow(vec![transactional(4, Part::Data), transactional(5, Part::Commit)], None);

    node.rules = Arc::new(Rules { standby: false, ..(*node.rules).clone() });
    let takeover = node.elected(2);
    node.turns(vec![takeover]);
    let fetch = Fetch { isolation: Isolation::Visible, max_bytes: u32::MAX, ..Fetch::new(Start::First) };
    let visible: Vec<u64> = node.fetch(fetch).unwrap().messages.iter().map(|stored| stored.offset.0).collect();
    assert_eq!(visible, [0, 3, 4]);
}
