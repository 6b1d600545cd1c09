//! The limits and timeouts of a shard.

use warren_message::Codec;
use warren_queue::Window;

/// Limits (in bytes or messages) and timeouts (in microseconds) of one shard.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Reads the protocol-specific parts of messages.
    pub codec: &'static dyn Codec,
    /// How many steps the selectors and browsers of a queue or stream may take in one turn.
    pub scan_steps: usize,
    /// Whether the driver runs [jobs](crate::step::Job). Otherwise key compaction unpacks batches within the turn.
    pub has_jobs: bool,
    /// The number of keys at which a pass of key compaction stops collecting. Each takes up to 75 bytes.
    pub cleaner_keys: usize,
    /// A pass begins when this many bytes were appended since the last one, and at least as many as that one left.
    pub cleaner_bytes: u64,
    /// The minimum time between passes if fewer bytes were appended.
    pub cleaner_delay: u64,
    /// The settings of each replica.
    pub replica: warren_replication::settings::Settings,
    /// The delivery window: the limit on unwritten deliveries to one consumer.
    pub window: Window,
    /// The duration of a node's lease (L in §6.7).
    pub lease: u64,
    /// How long a planned handover may wait for the successor (§6.5).
    pub drain_timeout: u64,
    /// How long a new leader waits for the claims of live nodes (§6.8).
    pub reattach_grace: u64,
    /// How long the consumers of a missing process keep their queue from deleting itself (§6.13).
    pub absence_grace: u64,
    /// The time from a change of a queue's clients to the review of its recipients (§6.7). It bounds the notes
    /// that short-lived consumers and gets cause.
    pub review_delay: u64,
    /// An unconfirmed publish is nacked after this time (§4.5).
    pub confirm_timeout: u64,
    /// If the leader answers neither a session's oldest publish nor an earlier one for this long, the entry node
    /// repeats the session's unanswered publishes. The time is doubled after each repetition.
    pub resend_after: u64,
    /// The leader ends a session when its process has been gone for this long. Must be well above
    /// `confirm_timeout`, so that no client still waits for an old publish.
    pub session_linger: u64,
    /// How many sessions of publishers a queue remembers at least, each for `session_linger`.
    pub publisher_sessions: usize,
    /// How far the watermark is set ahead of the next message, in messages.
    pub watermark_ahead: u64,
    /// Bytes of message bodies that one queue keeps in memory, ready to deliver.
    pub queue_cache: usize,
    /// The limit for all queues of the shard together. It holds at the end of each turn.
    pub shard_cache: usize,
    /// Bytes of unapplied entries that all replicas of the shard keep in memory once they are durable.
    pub shard_tails: usize,
    /// Bytes of unanswered publishes that this shard and its counterparts on the other nodes pass to leaders.
    pub shard_copies: usize,
    /// The number of unacknowledged messages in the queues of the shard beyond which consumers get a small prefetch.
    pub shard_unacked: u64,
    /// The number of sessions without unanswered publishes that this shard and its counterparts on the other nodes keep.
    pub shard_idle_sessions: usize,
    /// Bytes that one stream sends to all of its readers in one turn.
    pub burst_bytes: usize,
    /// The size of one read of the log for deliveries, in bytes.
    pub read_bytes: usize,
    /// The maximum number of transfers in flight per queue.
    pub transfer_messages: usize,
    /// The same limit in bytes. The message that exceeds it is still sent.
    pub transfer_bytes: usize,
    /// The size of the read from which a new leader learns the sizes of inherited messages, in bytes.
    pub sample_bytes: usize,
    /// Bytes of messages about a later epoch that a queue keeps until the applied catalog shows
    /// that epoch. The same limit applies to publishes that a new leader holds back.
    pub early_bytes: usize,
    /// How many recently ended sessions are reported to a new leader.
    pub ended_sessions: usize,
    /// Bytes of publishes in one message when they are sent again.
    pub resend_bytes: usize,
    /// How long a replica that has moved to another node stays on disk (§6.6).
    pub moved_retention: u64,
    /// A queue goes to sleep when it has been idle for between once and twice this time.
    pub sleep_after: u64,
}

impl Settings {
    /// The default settings.
    #[must_use]
    pub fn new(codec: &'static dyn Codec) -> Self {
        Self {
            codec,
            scan_steps: 1 << 20,
            has_jobs: false,
            cleaner_keys: 400_000,
            cleaner_bytes: 16 << 20,
            cleaner_delay: 15_000_000,
            replica: warren_replication::settings::Settings::default(),
            window: Window::default(),
            lease: 600_000,
            drain_timeout: 5_000_000,
            reattach_grace: 2_000_000,
            absence_grace: 15_000_000,
            review_delay: 1_000_000,
            confirm_timeout: 30_000_000,
            resend_after: 3_000_000,
            session_linger: 600_000_000,
            publisher_sessions: 10_000,
            watermark_ahead: 8_192,
            queue_cache: 4 << 20,
            shard_cache: 64 << 20,
            shard_tails: 256 << 20,
            shard_copies: 256 << 20,
            shard_unacked: u64::MAX,
            shard_idle_sessions: usize::MAX,
            burst_bytes: 64 << 20,
            read_bytes: 256 << 10,
            transfer_messages: 1_024,
            transfer_bytes: 1 << 20,
            sample_bytes: 1 << 20,
            early_bytes: 1 << 20,
            ended_sessions: 256,
            resend_bytes: 1 << 20,
            moved_retention: 0,
            sleep_after: 1_000_000,
        }
    }

    /// How long a successor waits for its predecessor's lease to end, unless leases are extended (§6.7).
    #[must_use]
    pub fn lease_wait(&self) -> u64 {
        warren_types::lease::wait(self.lease)
    }
}
