//! Removes the oldest messages of a stream that exceed its limits (§3), by RabbitMQ's rules or by Kafka's, and the
//! oldest offsets that key compaction has emptied (§4.14).

use std::collections::VecDeque;

use warren_queue::RetentionMode;
use warren_queue::stream::{Excess, Retention, Span, keep_at_least};
use warren_queue_messages::Bounds;
use warren_replication::exit::Exit;
use warren_replication::replica::Replica;
use warren_replication::step::Proposal;
use warren_types::{Moment, Offset};

use super::searches::{Searcher, Target};
use super::{Stream, bounds, first};
use crate::cluster::Cluster;
use crate::leader::{Log, copies};

/// How often retention is checked, in microseconds.
pub(super) const RETENTION_INTERVAL: u64 = 1_000_000;
/// Under RabbitMQ's rules, it is also checked when the log has grown by an eighth of its size limit, and by at least this
/// many bytes. Each removal takes a log entry.
const MIN_GROWTH: u64 = 256 << 10;
/// How long a record stays if its timestamp is too old on arrival, in microseconds. Kafka checks only every few minutes,
/// and consumers that follow a replay of old records rely on that.
const GRACE: u64 = 10_000_000;
/// The pause between two searches is 1 % of the age limit, and at most this many microseconds.
const MAX_SEARCH_PAUSE: u64 = 60_000_000;
/// The start of a compacted stream advances only if that releases this many entries, of about 200 bytes each.
const MIN_TRIMMED_ENTRIES: u64 = 512;

/// Finds the messages that are too old by their producers' timestamps. Memory holds only the highest timestamp of the
/// whole log, so the first message that is young enough has to be searched for.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The ends of the stream at the checks within the grace period.
    recent: VecDeque<(Moment, u64)>,
    /// The grace period of all messages before this offset is over.
    mature: u64,
    /// All messages before this offset are too old.
    expired: u64,
    /// The timestamp of the first message from `expired` on, if it is known. No search is needed until it expires.
    survivor: Option<u64>,
    searched_at: Option<Moment>,
    is_searching: bool,
    /// Set while the search looks for the oldest message: the stream's first offset when it began.
    probed_from: Option<u64>,
}

impl Expiry {
    /// Returns the offset before which all messages may be removed. `oldest` is the lowest timestamp to keep.
    fn advance(&mut self, now: Moment, max_age: u64, oldest: u64, bounds: Bounds) -> u64 {
        if self.recent.back().map_or(self.mature, |(_, end)| *end) < bounds.end.0 {
            self.recent.push_back((now, bounds.end.0));
        }
        let grace = max_age.saturating_mul(1_000).min(GRACE);
        while let Some((_, end)) = self.recent.pop_front_if(|(at, _)| now.micros_since(*at) >= grace) {
            self.mature = end;
        }
        if bounds.max_timestamp < oldest {
            self.expired = bounds.end.0;
            self.survivor = None;
        }
        self.expired.min(self.mature)
    }

    /// The timestamp to search for, if a search is to start now. It must end with [`Self::found`].
    ///
    /// The stream may begin with offsets that compaction or an import has left empty, and readers may be positioned there.
    /// These offsets expire only with a message, so the oldest message is looked up first.
    fn begins_search(&mut self, now: Moment, max_age: u64, oldest: u64, first: u64) -> Option<u64> {
        let survivor = self.survivor.filter(|_| self.expired >= first);
        let is_blocked = survivor.is_some_and(|timestamp| timestamp >= oldest);
        let pause = max_age.saturating_mul(10).min(MAX_SEARCH_PAUSE);
        let is_paused = self.searched_at.is_some_and(|at| now.micros_since(at) < pause);
        if self.is_searching || is_blocked || is_paused || self.expired.max(first) >= self.mature {
            return None;
        }
        self.is_searching = true;
        self.probed_from = survivor.is_none().then_some(first);
        self.searched_at = Some(now);
        Some(if survivor.is_none() { 0 } else { oldest })
    }

    /// The search has ended at a message with this timestamp, or at the end of the stream.
    pub(super) fn found(&mut self, offset: u64, timestamp: Option<u64>) {
        self.is_searching = false;
        if let Some(first) = self.probed_from.take() {
            self.expired = self.expired.max(first);
            self.survivor = timestamp;
            // The search for an unexpired message may follow without a pause.
            self.searched_at = self.searched_at.filter(|_| timestamp.is_none());
        } else if offset >= self.expired {
            self.expired = offset;
            self.survivor = timestamp;
        }
    }

    /// Key compaction may have removed the message that kept the later ones.
    pub(super) fn compacted(&mut self) {
        self.survivor = None;
    }
}

/// Where the last committed message ends in the log. Only a message may displace messages, so the size limit ignores
/// what follows: refusals, stored offsets, the starts of epochs, and uncommitted entries, which may still be lost.
#[derive(Clone, Copy, Debug)]
pub(super) enum MessagesEnd {
    /// The part of the log with the last message does not count. Either this leader has committed no message and knows
    /// only that part, or the message was moved. A move fits when it is accepted, but the refusals of other moves and
    /// any other records may still join its entry.
    InLastPart,
    /// Messages were committed in this turn.
    Advanced,
    /// At this value of `Replica::applied_bytes`.
    At(u64),
}

impl MessagesEnd {
    /// The bytes at the end of the log that do not count towards the size limit.
    fn bytes_after(self, replica: &Replica) -> u64 {
        let bytes_from = |offset| replica.parts(Offset(offset)).next().map_or(0, |(_, bytes, _)| bytes);
        let uncommitted = bytes_from(0).saturating_sub(replica.log_bytes());
        match self {
            Self::InLastPart => bytes_from(replica.queue_state().next_offset().0.saturating_sub(1)),
            Self::Advanced => uncommitted,
            Self::At(end) => uncommitted + replica.applied_bytes().saturating_sub(end),
        }
    }
}

impl Stream {
    /// The parts of the log from `from` on that begin with a committed message.
    fn spans<'a>(&self, replica: &'a Replica, from: u64, wall: u64) -> impl Iterator<Item = Span> + use<'a> {
        let end = replica.queue_state().next_offset();
        let uncounted = self.messages_end.bytes_after(replica);
        let parts = replica.dated_parts(Offset(from), wall).take_while(move |(first, ..)| *first < end);
        parts.map(move |(first, bytes, time)| Span { first: first.0, bytes: bytes.saturating_sub(uncounted), time })
    }

    /// Whether only [`Self::trim`] removes offsets, so that a reader before the stream's start has missed no record.
    pub(super) fn is_trimmed(&self) -> bool {
        self.rules.stream().compaction.is_some_and(|compaction| compaction.trims) && !self.is_bounded()
    }

    /// Settles the offsets before `start`, whose records this replica's key compaction has removed. A replica that still
    /// has some loses a tombstone only together with all older records, so no key can return.
    pub(crate) fn trim(&mut self, start: Offset, log: &mut Log<'_>) {
        let from = first(log.queue_state()).max(self.kept_from);
        if from >= start.0 || !self.is_trimmed() || self.rules.standby || self.readers.is_none() {
            return;
        }
        let entries = log.replica.locate(start).0.saturating_sub(log.replica.locate(Offset(from)).0);
        // A migration verifies that the copy starts where its source does.
        let is_importing = |producers| copies::is_importing(producers, log.replica.next_offset());
        if entries < MIN_TRIMMED_ENTRIES || log.replica.newest_producers().is_some_and(is_importing) {
            return;
        }
        self.kept_from = start.0;
        log.propose(Proposal::SettleRanges { ranges: std::iter::once(from..start.0).collect(), exit: Exit::Obsolete });
    }

    /// Removes the oldest parts of the log that are too old or exceed the size limit, as one range.
    pub(super) fn retain(&mut self, log: &mut Log<'_>, cluster: &Cluster) {
        if let MessagesEnd::Advanced = self.messages_end {
            self.messages_end = MessagesEnd::At(log.replica.applied_bytes());
        }
        let is_recently_checked =
            self.retention_checked_at.is_some_and(|at| cluster.now.micros_since(at) < RETENTION_INTERVAL);
        let has_max_age = self.retention.max_age.is_some();
        let has_burst = self.rules.stream().retention != RetentionMode::Kafka
            && self.retention.max_bytes.is_some_and(|limit| self.growth >= (limit / 8).max(MIN_GROWTH));
        if !self.is_bounded() || (is_recently_checked && !has_burst) || !(self.grown || has_max_age) {
            return;
        }
        self.retention_checked_at = Some(cluster.now);
        self.grown = false;
        self.growth = 0;
        let from = first(log.queue_state());
        let end = log.queue_state().next_offset();
        if let RetentionMode::History(length) = self.rules.stream().retention {
            let excess = from.max(self.kept_from)..end.0.saturating_sub(length);
            if !excess.is_empty() {
                self.kept_from = excess.end;
                log.propose(Proposal::SettleRanges { ranges: vec![excess], exit: Exit::Obsolete });
            }
            return;
        }
        let size = || (0, log.replica.parts(Offset(from)).next().map_or(0, |(_, bytes, _)| bytes));
        let (_, max_bytes) = self.common.limits.current(&self.rules, log.queue_state(), end.0, size);
        let retention = Retention { max_bytes, ..self.retention };
        let excess = match self.rules.stream().retention == RetentionMode::Kafka {
            true => Some(self.excess_of_topic(retention, log.replica, cluster)),
            false => retention.excess(cluster.wall, self.spans(log.replica, from, cluster.wall)),
        };
        let Some(Excess { keep_from: keep, too_large }) = excess else { return };
        let from = from.max(self.kept_from);
        if from < keep {
            self.kept_from = keep;
            let exit = if too_large { Exit::MaxLength } else { Exit::Expired };
            log.propose(Proposal::SettleRanges { ranges: std::iter::once(from..keep).collect(), exit });
        }
    }

    /// Applies Kafka's rules. Messages from the oldest open transaction on stay, so that it cannot commit in part.
    fn excess_of_topic(&mut self, retention: Retention, replica: &Replica, cluster: &Cluster) -> Excess {
        let bounds = bounds(replica.queue_state());
        let spans = self.spans(replica, bounds.first.0, cluster.wall);
        let by_size = retention.max_bytes.map_or(0, |limit| keep_at_least(limit, spans, bounds.end.0));
        let by_age = retention.max_age.map_or(0, |max_age| {
            let expiry = self.expiry.get_or_insert_default();
            let oldest = cluster.wall.saturating_sub(max_age);
            let expired = expiry.advance(cluster.now, max_age, oldest, bounds);
            if let Some(timestamp) = expiry.begins_search(cluster.now, max_age, oldest, bounds.first.0) {
                let bytes = cluster.settings.read_bytes;
                self.searches.start(Searcher::Retention, Target::Timestamp(timestamp), bytes, &self.pages, replica);
            }
            expired
        });
        Excess { keep_from: by_size.max(by_age).min(bounds.stable.0), too_large: by_size > by_age }
    }
}
