//! Appends messages at the offsets that they have in another log: that of the active site, or one that is imported.

use bytes::Bytes;
use warren_message::{History, Message, Origin, Producer, RemoteQueue, Sender};
use warren_queue::{Kind, Rules};
use warren_queue_messages::Import;
use warren_replication::exit::Exit;
use warren_replication::notes::Notes;
use warren_replication::producers::{ProducerState, Producers};
use warren_replication::step::{Proposal, Terms};
use warren_types::{Offset, Process, Session, SessionKind};

use super::Log;
use crate::dedup_keys;
use crate::leader::stream::bounds;

/// The origin of imported messages. It only carries their offsets, and expires like that of a publisher's session.
const IMPORTS: RemoteQueue = RemoteQueue::session(u128::from_be_bytes(*b"imported offsets"));
/// The times of imported messages are rounded up to this many milliseconds, because each time needs its own entry.
const TIME_STEP: u64 = 1_000;

/// A message with its offset, and with the time at which it was stored unless it is to count as stored now.
pub(crate) type Copied = (Offset, Option<u64>, Message);

/// Proposes messages with consecutive offsets, which are not in the log yet. If there is a `producer`, its sequence
/// number becomes the offset after the last message.
pub(crate) fn propose_run(
    (process, origin, producer): (Process, RemoteQueue, Option<&Bytes>),
    run: Vec<Copied>,
    rules: &Rules,
    log: &mut Log<'_>,
) {
    let Some(&(first, ..)) = run.first() else { return };
    // Sequences count from 1.
    let floor = first.0 + 1;
    let sender = |(offset, time, message): &Copied| Sender {
        origin: Some(Origin { queue: origin, sequence: offset.0 + 1, floor }),
        producer: producer.map(|name| Producer {
            name: name.clone(),
            epoch: 0,
            sequence: offset.0 + message.span(),
            allows_gaps: true,
        }),
        history: time.map(|time| Box::new(History { time, ..History::default() })),
    };
    let senders = run.iter().map(sender).collect();
    let copies_stream = matches!(rules.kind, Kind::Stream(_));
    let mut terms = Terms { copies_stream, senders, ..Terms::default() };
    let messages: Vec<_> = run.into_iter().map(|(offset, _, message)| (offset.0 + 1, message)).collect();
    if dedup_keys::is_enabled(rules) {
        dedup_keys::terms(rules, &messages, &mut terms);
    }
    let session = Session { kind: SessionKind::Restore, ..Session::new(process, 0, 0, 0) };
    log.propose(Proposal::Publish { session, floor, prev: 0, messages, terms: Some(Box::new(terms)) });
}

/// Whether imports from this source have assigned all offsets of a stream that ends at `end`. Any other write moves
/// the end beyond the source's sequence number, and no import is accepted afterwards.
pub(super) fn is_copy_of(source: &[u8], producers: &Producers, end: Offset) -> bool {
    producers.get(source).and_then(ProducerState::last_sequence).unwrap_or(0) == end.0
}

/// Whether all messages of a stream that ends at `end` were imported, so that the import may still continue.
pub(super) fn is_importing(producers: &Producers, end: Offset) -> bool {
    producers.iter().any(|(name, _)| name.starts_with(b"import:") && is_copy_of(name, producers, end))
}

/// Proposes an import if its condition holds at the end of the log.
pub(super) fn import(from: Process, import: Import, rules: &Rules, log: &mut Log<'_>) {
    let next = log.replica.next_offset();
    let is_copy = log.replica.newest_producers().is_some_and(|all| is_copy_of(&import.source, all, next));
    if !is_copy || next != import.expected || import.validate().is_err() {
        return;
    }
    let mut next = import.from().0;
    let now = log.clock.wall;
    let Import { source, first, end, messages, .. } = import;
    // Retention requires that no message counts as older than an earlier one.
    let mut time = log.queue_state().notes().and_then(Notes::max_timestamp).unwrap_or(0).min(now);
    let mut run = Vec::with_capacity(messages.len());
    for (offset, message) in messages {
        let timestamp = message.envelope.max_timestamp().filter(|timestamp| *timestamp > 0).unwrap_or(now);
        time = time.max(timestamp.min(now).next_multiple_of(TIME_STEP).min(now));
        run.extend(gap(next..offset.0, time));
        next = offset.0 + message.span();
        run.push((offset, Some(time), message));
    }
    run.extend(gap(next..end.0, time));
    propose_run((from, IMPORTS, Some(&source)), run, rules, log);
    // The stream holds only copies, and their originals have been deleted.
    let deleted = bounds(log.queue_state()).first.0..first.0;
    if !deleted.is_empty() {
        log.propose(Proposal::SettleRanges { ranges: vec![deleted], exit: Exit::Obsolete });
    }
}

/// Placeholders for offsets without messages. Their timestamp is the lowest, so that searches by timestamp ignore them.
fn gap(offsets: std::ops::Range<u64>, time: u64) -> impl Iterator<Item = Copied> {
    Message::placeholders(offsets).map(move |(offset, placeholder)| {
        let mut envelope = placeholder.envelope.decode().unwrap_or_default();
        envelope.max_timestamp = Some(0);
        (Offset(offset), Some(time), Message { envelope: envelope.encode(), ..placeholder })
    })
}
