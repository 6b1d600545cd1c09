//! Reads queues from the store and the bucket. A log also holds its leader's state, so the shard is not involved.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_replication::recovery::RecoveryError;
use warren_store::{Database, StoreError, StoreSnapshot};
use warren_types::{Offset, QueueId};

use super::Extraction;
use super::record::{Note, Record};
use crate::storage::integrity::{Checked, LogReader, Repairs};
use crate::storage::offloaded::OffloadedError;

/// The target size of a chunk, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// How long to wait for the repair of a damaged entry.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a read of the bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(15);

/// The suffix of every [`Note::Failed`] reason that a retry may resolve.
pub const TRY_AGAIN: &str = ": try again";

/// A queue to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The queue's ID.
    pub queue: QueueId,
    /// Whether it is the delay queue of a delayed-message exchange.
    pub is_delay_queue: bool,
    /// Whether it is a stream whose [`StreamState`](warren_replication::stream_state::StreamState) is wanted.
    pub has_state: bool,
    /// Whether its [`SavedState`](warren_replication::saved_state::SavedState) is wanted.
    pub has_saved_state: bool,
}

/// Why a queue could not be read.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Log(#[from] RecoveryError),
    #[error(transparent)]
    Offloaded(#[from] OffloadedError),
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
        let reader = LogReader::new(database, repairs, wanted.queue, log)
            .with_repair_timeout(REPAIR_TIMEOUT)
            .with_bucket_timeout(BUCKET_TIMEOUT);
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
    wanted: Wanted,
    out: &mut Outgoing<F>,
) -> Result<Note, Unreadable> {
    let (mut recovery, first) = reader.checkpoint(moment).map_err(|error| match error {
        StoreError::Damaged { .. } => Unreadable::Repairing(node.to_owned()),
        other => other.into(),
    })?;
    let checkpoint = (!recovery.offloaded(Offset(0)).is_empty()).then(|| recovery.clone());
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
    let offloaded = checkpoint.zip(state.live().first()).map(|(it, oldest)| it.offloaded(Offset(oldest)));
    let mut scan = |visit: &mut dyn FnMut(Bytes, bool) -> bool| -> Result<(), Unreadable> {
        if let Some((offloaded, archive)) = offloaded.clone().zip(state.archive()) {
            reader.scan_offloaded(offloaded, &archive.runs, |entry| visit(entry, true))?;
        }
        Ok(reader.scan(moment, first, |_, checked| {
            let is_original = matches!(checked, Checked::Intact(_));
            // The messages of an entry that cannot be read stay missing.
            checked.entry().is_none_or(|entry| visit(entry, is_original))
        })?)
    };
    let mut extraction = Extraction::new(&state, wanted);
    if wanted.is_delay_queue {
        scan(&mut |entry, _| {
            extraction.learn(&entry);
            true
        })?;
    }
    scan(&mut |entry, is_original| {
        extraction.messages(entry, is_original, |saved| out.add(&Record::Message(saved)));
        out.is_open
    })?;
    if !extraction.is_complete() && reader.is_recovering() {
        return Err(Unreadable::Repairing(node.to_owned()));
    }
    Ok(extraction.finish())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use warren_message::Message;
    use warren_replication::exit::Exit;
    use warren_replication::recovery::Recovery;
    use warren_replication::replica::Replica;
    use warren_replication::settings::Settings;
    use warren_replication::step::{Action, Event, Proposal};
    use warren_store::{LogStore, Options, open};
    use warren_types::{
        Assignment, Boot, Clock, Epoch, Incarnation, Index, Moment as Instant, NodeId, Process, Session, Version,
    };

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
        let mut meanwhile = Some(meanwhile);
        let mut buffer = BytesMut::new();
        let mut messages = Vec::new();
        let mut notes = Vec::new();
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
