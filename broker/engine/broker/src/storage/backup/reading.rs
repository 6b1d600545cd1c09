//! Reads queues directly from the store. A log also holds its leader's state, so the shard is not involved.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_convert::CODEC;
use warren_message::Message;
use warren_replication::queue_state::QueueState;
use warren_replication::ranges::RangeSet;
use warren_replication::record;
use warren_replication::recovery::RecoveryError;
use warren_replication::saved_state::SavedState;
use warren_replication::stream_state::StreamState;
use warren_replication::types::{Offset, Position, QueueId};
use warren_shard::schedule::DueTimes;
use warren_store::{Database, StoreError, StoreSnapshot};

use super::record::{Note, Record, Saved};
use crate::storage::integrity::{Checked, LogReader, Repairs};

/// The target size of a chunk, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// How long to wait for the repair of a damaged entry.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// The suffix of every [`Note::Failed`] reason that a retry may resolve.
pub const TRY_AGAIN: &str = ": try again";

/// A queue to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The queue's ID.
    pub queue: QueueId,
    /// Whether it is the delay queue of a delayed-message exchange.
    pub is_delay_queue: bool,
    /// Whether it is a stream whose [`StreamState`] is wanted.
    pub has_state: bool,
    /// Whether its [`SavedState`] is wanted.
    pub has_saved_state: bool,
}

/// Why a queue could not be read.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Log(#[from] RecoveryError),
    #[error("its replica on {0} is damaged")]
    Damaged(String),
    #[error("its replica on {0} is damaged and is being repaired{TRY_AGAIN}")]
    Repairing(String),
}

/// Reads the messages of queues that this node leads from one snapshot; see [`Database::snapshot`] for `hold`. Passes
/// chunks of whole records to `send` until it returns `false`. Each chunk begins with its queue's ID, so chunks from
/// several nodes can be interleaved. Blocks until it has finished.
///
/// A damaged entry is read again after its repair. Its position identifies it, so the snapshot stays consistent.
pub fn read(
    database: &Database,
    repairs: &dyn Repairs,
    queues: &[Wanted],
    hold: Duration,
    send: impl FnMut(Bytes) -> bool,
) {
    let mut out = Outgoing { chunk: BytesMut::new(), queue: None, send, is_open: true };
    let moment = database.snapshot(hold, || {
        out.add(&Record::Note(Note::Begun));
        out.flush();
    });
    for wanted in queues {
        out.queue = Some(wanted.queue);
        let log = repairs.stored_log(wanted.queue).unwrap_or_default();
        let reader = LogReader::new(database, repairs, wanted.queue, log).with_repair_timeout(REPAIR_TIMEOUT);
        let note = match messages(&moment, reader, database.name(), *wanted, &mut out) {
            Ok(note) => note,
            Err(error) => Note::Failed(error.to_string()),
        };
        out.add(&Record::Note(note));
        if !out.is_open {
            return;
        }
    }
    out.add(&Record::Note(Note::Over));
    out.flush();
}

/// The chunk under construction.
struct Outgoing<F> {
    chunk: BytesMut,
    /// The queue that the records belong to.
    queue: Option<QueueId>,
    send: F,
    /// Whether the receiver still accepts chunks.
    is_open: bool,
}

impl<F: FnMut(Bytes) -> bool> Outgoing<F> {
    fn add(&mut self, record: &Record) {
        if self.chunk.is_empty()
            && let Some(queue) = self.queue
        {
            Record::Queue(queue).encode(&mut self.chunk);
        }
        record.encode(&mut self.chunk);
        // The next queue's records need a chunk of their own.
        if self.chunk.len() >= CHUNK_BYTES || matches!(record, Record::Note(_)) {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if !self.chunk.is_empty() {
            self.is_open = self.is_open && (self.send)(self.chunk.split().freeze());
        }
    }
}

/// Sends the messages of one queue, and returns the note that concludes them.
fn messages<F: FnMut(Bytes) -> bool>(
    moment: &StoreSnapshot<'_>,
    mut reader: LogReader<'_>,
    node: &str,
    Wanted { is_delay_queue, has_state, has_saved_state, .. }: Wanted,
    out: &mut Outgoing<F>,
) -> Result<Note, Unreadable> {
    let (mut recovery, first) = reader.checkpoint(moment).map_err(|error| match error {
        StoreError::Damaged { .. } => Unreadable::Repairing(node.to_owned()),
        other => other.into(),
    })?;
    let mut log_error = None;
    reader.scan(moment, recovery.first(), |index, checked| {
        log_error = recovery.push(index, checked.entry().unwrap_or_default()).err();
        log_error.is_none()
    })?;
    if let Some(error) = log_error {
        return Err(error.into());
    }
    let state = recovery.state_at_end().ok_or_else(|| match reader.is_recovering() {
        true => Unreadable::Repairing(node.to_owned()),
        false => Unreadable::Damaged(node.to_owned()),
    })?;
    let mut missing = state.live().clone();
    let (mut due, mut compacted) = (DueTimes::default(), RangeSet::new());
    let (mut stream, start) = (has_state.then(|| StreamState::of(&state)), state.live().first().unwrap_or(0));
    if is_delay_queue {
        reader.scan(moment, first, |_, checked| {
            let Some(entry) = checked.entry() else { return true };
            for_each_live(&entry, state.live(), |_, time, message| due.learn(time, message));
            true
        })?;
    }
    reader.scan(moment, first, |_, checked| {
        // A replacement may lack the bodies of messages that were settled after the snapshot. They count as missing,
        // except in a stream, where only key compaction removes bodies.
        let may_lack_bodies = has_state || matches!(checked, Checked::Intact(_));
        // The messages of an entry that cannot be read stay in `missing`.
        let Some(mut entry) = checked.entry() else { return true };
        record::add_envelopes(&mut entry, CODEC);
        // Key compaction has removed these messages. In a queue, they were settled by a leader that an unclean election
        // superseded (§6.3).
        for gone in record::gone(&entry).into_iter().flatten().filter(|_| may_lack_bodies) {
            missing.take(gone, |live| compacted.insert(live));
        }
        for_each_live(&entry, state.live(), |offset, time, message| {
            missing.remove(offset..offset + message.span());
            if let Some(stream) = stream.as_mut().filter(|_| offset < start) {
                stream.set_deleted(Offset(offset), state.live());
            }
            let time = if is_delay_queue { due.of(offset, time, message) } else { Some(time) };
            if let Some(time) = time {
                out.add(&Record::Message(Saved { offset: Offset(offset), time, message: message.clone() }));
            }
        });
        out.is_open
    })?;
    if !missing.is_empty() && reader.is_recovering() {
        return Err(Unreadable::Repairing(node.to_owned()));
    }
    let missing = missing.iter().map(|range| (range.start, range.end - 1)).collect();
    let (next, mut records) = (state.next_offset().0, BytesMut::new());
    // Earlier releases can restore a stream whose messages imply its state.
    let lacks_last = next > 0 && (!state.live().contains(next - 1) || compacted.contains(next - 1));
    let stream = stream.filter(|stream| !stream.is_empty() || lacks_last);
    stream.into_iter().flat_map(StreamState::split).for_each(|part| Record::State(part).encode(&mut records));
    let compacted = if has_state { compacted } else { RangeSet::new() };
    let saved_state = if has_saved_state { saved_state(&state, compacted) } else { Vec::new() };
    Ok(Note::Read { next, missing, state: records.into(), saved_state })
}

/// The record of a queue's [`SavedState`]; empty if its messages imply it.
fn saved_state(state: &QueueState, compacted: RangeSet) -> Vec<u8> {
    // Without a version, an unchanged state stays in an unchanged file.
    let mut saved = SavedState { version: Position::default(), compacted, ..SavedState::of(state) };
    saved.close_gaps(state.live());
    let mut record = BytesMut::new();
    if !saved.is_empty() {
        Record::SavedState(saved).encode(&mut record);
    }
    record.into()
}

/// Whether a message, or any part of a batch, is live.
pub(crate) fn is_live(live: &RangeSet, offset: Offset, message: &Message) -> bool {
    live.first_from(offset.0).is_some_and(|first| first < offset.0 + message.span())
}

/// Calls `take` for each live message of a verified entry, with its offset and the entry's time.
fn for_each_live(entry: &Bytes, live: &RangeSet, mut take: impl FnMut(u64, u64, &Message)) {
    let offsets = record::offsets(entry).unwrap_or_default();
    if live.first_from(offsets.start).is_none_or(|next| next >= offsets.end) {
        return;
    }
    let (Ok(time), Ok(messages)) = (record::time(entry), record::messages(entry)) else { return };
    for (offset, message) in messages.iter().filter(|(offset, message)| is_live(live, *offset, message)) {
        take(offset.0, time, message);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use warren_replication::exit::Exit;
    use warren_replication::recovery::Recovery;
    use warren_replication::replica::Replica;
    use warren_replication::settings::Settings;
    use warren_replication::step::{Action, Event, Proposal};
    use warren_replication::types::{
        Assignment, Boot, Clock, Epoch, Incarnation, Index, Moment as Instant, NodeId, Process, Session, Version,
    };
    use warren_store::{LogStore, Options, open};

    use super::super::record::{decode, take};
    use super::*;
    use crate::storage::integrity::testing::FakeRepairs;

    const QUEUE: QueueId = QueueId(3);
    const ME: Process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };

    /// The only replica of a queue, on a database.
    struct Leader {
        replica: Replica,
        database: Arc<Database>,
        now: u64,
        writes: u64,
        published: u64,
        _directory: tempfile::TempDir,
    }

    impl Leader {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let settings = Settings { gather_bytes: 0, gather_delay: 0, checkpoint_entries: 4, ..Settings::default() };
            let replica = Replica::new(ME, Recovery::empty(QUEUE), settings);
            let database = open(directory.path(), &Options::new("a")).unwrap();
            let mut leader = Self { replica, database, now: 1, writes: 0, published: 0, _directory: directory };
            let assignment = Assignment {
                epoch: Epoch(1),
                version: Version(1),
                leader: Some(ME),
                replicas: vec![ME.node],
                isr: [ME.member()].into(),
                min_in_sync: 1,
                ..Assignment::default()
            };
            leader.act(|replica, clock, out| replica.step(clock, Event::Assigned(Arc::new(assignment)), out));
            leader
        }

        /// Runs `act`, and performs the replica's writes until there are none left.
        fn act(&mut self, act: impl FnOnce(&mut Replica, Clock, &mut Vec<Action>)) {
            self.now += 1;
            let clock = Clock { now: Instant(self.now * 1_000), wall: self.now };
            let mut out = Vec::new();
            act(&mut self.replica, clock, &mut out);
            loop {
                let writes = out.drain(..).filter_map(|action| match action {
                    Action::Write(write) => Some((QUEUE, Some(write))),
                    _ => None,
                });
                let writes: Vec<_> = writes.collect();
                if writes.is_empty() {
                    return;
                }
                self.writes += writes.len() as u64;
                self.database.commit(&writes).unwrap();
                self.replica.step(clock, Event::Persisted(self.writes), &mut out);
                self.replica.step(clock, Event::Tick, &mut out);
            }
        }

        fn propose(&mut self, proposal: Proposal) {
            self.act(|replica, clock, out| {
                replica.propose(clock, proposal, out);
                replica.seal(clock, out);
            });
        }

        fn publish(&mut self, bodies: &[&'static str]) {
            let session = Session::new(ME, 1, 1, 0);
            let prev = self.published;
            self.published += bodies.len() as u64;
            let messages =
                bodies.iter().map(|body| Message { body: Bytes::from_static(body.as_bytes()), ..Message::default() });
            let messages = (prev + 1..).zip(messages).collect();
            self.propose(Proposal::Publish { session, floor: 1, prev, messages, terms: None });
        }

        fn settle(&mut self, offset: u64) {
            self.propose(Proposal::Settle { offsets: vec![Offset(offset)], exit: Exit::Acknowledged });
        }
    }

    /// Reads these queues, and returns the bodies with their offsets, and the notes. `meanwhile` runs after the
    /// snapshot was taken.
    fn read_queues(
        database: &Arc<Database>,
        queues: &[QueueId],
        meanwhile: impl FnOnce(),
    ) -> (Vec<(u64, String)>, Vec<Note>) {
        read_with(database, &FakeRepairs::of(database.clone(), QUEUE), queues, meanwhile)
    }

    fn read_with(
        database: &Database,
        repairs: &FakeRepairs,
        queues: &[QueueId],
        meanwhile: impl FnOnce(),
    ) -> (Vec<(u64, String)>, Vec<Note>) {
        let wanted: Vec<Wanted> = queues
            .iter()
            .map(|queue| Wanted { queue: *queue, is_delay_queue: false, has_state: false, has_saved_state: true })
            .collect();
        let (mut meanwhile, mut buffer) = (Some(meanwhile), BytesMut::new());
        let (mut messages, mut notes) = (Vec::new(), Vec::new());
        read(database, repairs, &wanted, Duration::ZERO, |chunk| {
            // The first chunk is sent while writes are suspended.
            if !buffer.is_empty()
                && let Some(meanwhile) = meanwhile.take()
            {
                meanwhile();
            }
            buffer.extend_from_slice(&chunk);
            true
        });
        while let Some(record) = take(&mut buffer).unwrap() {
            match decode(record).unwrap() {
                Record::Message(saved) => {
                    messages.push((saved.offset.0, String::from_utf8(saved.message.body.to_vec()).unwrap()));
                }
                Record::Note(note) => notes.push(note),
                Record::Queue(_) | Record::State(_) | Record::SavedState(_) => {}
            }
        }
        (messages, notes)
    }

    fn expected_notes(next: u64, missing: &[(u64, u64)]) -> Vec<Note> {
        vec![
            Note::Begun,
            Note::Read { next, missing: missing.to_vec(), state: Vec::new(), saved_state: Vec::new() },
            Note::Over,
        ]
    }

    fn owned(messages: &[(u64, &str)]) -> Vec<(u64, String)> {
        messages.iter().map(|(offset, body)| (*offset, (*body).to_owned())).collect()
    }

    #[test]
    fn a_queue_is_read_from_a_snapshot() {
        let mut leader = Leader::new();
        leader.publish(&["a", "b", "c"]);
        leader.settle(1);
        leader.publish(&["d"]);
        let database = Arc::clone(&leader.database);
        // The empty queue is read first, and the log changes before the second queue is read.
        let found = read_queues(&database, &[QueueId(4), QUEUE], || {
            leader.settle(0);
            leader.publish(&["e"]);
        });
        let nothing = Note::Read { next: 0, missing: Vec::new(), state: Vec::new(), saved_state: Vec::new() };
        let mut notes = expected_notes(4, &[]);
        notes.insert(1, nothing);
        assert_eq!(found, (owned(&[(0, "a"), (2, "c"), (3, "d")]), notes));
        let now = read_queues(&database, &[QUEUE], || {});
        assert_eq!(now, (owned(&[(2, "c"), (3, "d"), (4, "e")]), expected_notes(5, &[])));
    }

    #[test]
    fn unreadable_messages_are_reported_by_offset() {
        let mut leader = Leader::new();
        for body in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            leader.publish(&[body]);
        }
        let repairs = FakeRepairs::of(leader.database.clone(), QUEUE);
        // The first entry of the epoch has no message. A checkpoint covers the next entries.
        repairs.flip(Index(3));
        let (messages, notes) = read_with(&leader.database, &repairs, &[QUEUE], || {});
        assert_eq!((messages.len(), notes), (7, expected_notes(8, &[(1, 1)])));
        // No checkpoint covers the last entries, so their effects are lost with them.
        repairs.flip(Index(9));
        let (messages, notes) = read_with(&leader.database, &repairs, &[QUEUE], || {});
        assert_eq!((messages.len(), &notes[1]), (0, &Note::Failed("its replica on a is damaged".to_owned())));

        repairs.allow_repairs();
        let (messages, notes) = read_with(&leader.database, &repairs, &[QUEUE], || {});
        assert_eq!((messages.len(), notes), (8, expected_notes(8, &[])));
    }
}
