//! The keys of a topic's configuration: all of Kafka 4.1, and those that Kafka 4.0 removed.

use warren_catalog::{retention, streams};

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const MAX_COMPACTION_LAG: &str = "max.compaction.lag.ms";
pub(super) const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub(super) const MIN_COMPACTION_LAG: &str = "min.compaction.lag.ms";
pub(super) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub(super) const REMOTE_STORAGE: &str = "remote.storage.enable";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const TIMESTAMP_AFTER: &str = "message.timestamp.after.max.ms";
pub(super) const TIMESTAMP_BEFORE: &str = "message.timestamp.before.max.ms";
pub(super) const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
pub(super) const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// The default of limits that are off.
const UNLIMITED: &str = "9223372036854775807";

/// The values that a key accepts.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Boolean,
    /// A 32-bit integer between these bounds.
    Int(i32, i32),
    /// A 64-bit integer from this minimum.
    Long(i64),
    /// -1, or 1 to 9.
    GzipLevel,
    /// A number from 0 to 1.
    Ratio,
    Text,
    OneOf(&'static [&'static str]),
    /// A version of Kafka, such as `3.0-IV1`.
    Version,
    /// A list of `delete` and `compact`.
    CleanupPolicy,
    /// `*`, or a list of `PARTITION:BROKER`.
    Replicas,
}

impl Kind {
    /// The `config_type` in DescribeConfigs.
    pub(super) fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Text | Self::OneOf(_) | Self::Version => 2,
            Self::Int(..) | Self::GzipLevel => 3,
            Self::Long(_) => 5,
            Self::Ratio => 6,
            Self::CleanupPolicy | Self::Replicas => 7,
        }
    }
}

/// A 32-bit integer from this minimum.
pub(super) const fn int(min: i32) -> Kind {
    Kind::Int(min, i32::MAX)
}

/// A key of a topic's configuration.
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) default: &'static str,
    pub(super) kind: Kind,
    /// The name of its default in a broker's configuration.
    pub(super) synonym: Option<&'static str>,
    /// The argument through which the stream applies it.
    pub(super) argument: Option<&'static str>,
    /// Whether it is described even if it is not set.
    pub(super) is_listed: bool,
    /// Whether nodes of release 0.3.0 would ignore a value other than the default.
    pub(super) needs_format_4: bool,
    has_effect: bool,
    /// Its effect, or the reason why it has none.
    explanation: &'static str,
}

const fn applied(name: &'static str, default: &'static str, kind: Kind, explanation: &'static str) -> Key {
    Key {
        name,
        default,
        kind,
        synonym: None,
        argument: None,
        is_listed: true,
        needs_format_4: false,
        has_effect: true,
        explanation,
    }
}

const fn stored(name: &'static str, default: &'static str, kind: Kind, reason: &'static str) -> Key {
    Key { has_effect: false, ..applied(name, default, kind, reason) }
}

impl Key {
    const fn synonym(self, name: &'static str) -> Self {
        Self { synonym: Some(name), ..self }
    }

    const fn argument(self, name: &'static str) -> Self {
        Self { argument: Some(name), ..self }
    }

    const fn unlisted(self) -> Self {
        Self { is_listed: false, ..self }
    }

    const fn since_format_4(self) -> Self {
        Self { needs_format_4: true, ..self }
    }

    /// The description in DescribeConfigs.
    pub(super) fn documentation(&self) -> String {
        match self.has_effect {
            true => self.explanation.to_owned(),
            false => format!("Stored and reported, but has no effect in Warren: {}.", self.explanation),
        }
    }
}

const FILES: &str = "it only tunes Kafka's files, and all partitions of a node share one store";
const FLUSH: &str = "the policy's durability decides, and by default every commit waits for the disks";
const FORMAT: &str = "records are always stored and served in message format 2";
const THROTTLE: &str = "the copying of replicas is not throttled per topic";
const TIERS: &str = "policies configure tiered storage";

const CODECS: Kind = Kind::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]);
const TIMESTAMP_TYPES: Kind = Kind::OneOf(&["CreateTime", "LogAppendTime"]);

/// All keys, ordered by name.
#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    applied(CLEANUP_POLICY, "delete", Kind::CleanupPolicy,
        "With delete, the retention limits apply. With compact, only the newest record of each key is kept.")
        .synonym("log.cleanup.policy").argument(streams::CLEANUP_POLICY),
    applied("compression.gzip.level", "-1", Kind::GzipLevel,
        "The level for batches that compression.type converts to gzip.")
        .synonym("compression.gzip.level"),
    stored("compression.lz4.level", "9", Kind::Int(1, 17), "the LZ4 encoder has only one level")
        .synonym("compression.lz4.level"),
    applied("compression.type", "producer", CODECS,
        "The codec in which batches from Kafka producers are stored. With producer, they are stored as received.")
        .synonym("compression.type").since_format_4(),
    applied("compression.zstd.level", "3", Kind::Int(-131_072, 22),
        "The level for batches that compression.type converts to zstd. Batches above 2 MiB use at most level 9.")
        .synonym("compression.zstd.level"),
    applied("delete.retention.ms", "86400000", Kind::Long(0),
        "The minimum time for which a tombstone stays after compaction has removed the older records of its key.")
        .synonym("log.cleaner.delete.retention.ms").argument(streams::DELETE_RETENTION),
    stored("file.delete.delay.ms", "60000", Kind::Long(0), FILES).synonym("log.segment.delete.delay.ms"),
    stored("flush.messages", UNLIMITED, Kind::Long(1), FLUSH).synonym("log.flush.interval.messages"),
    stored("flush.ms", UNLIMITED, Kind::Long(0), FLUSH).synonym("log.flush.interval.ms"),
    stored("follower.replication.throttled.replicas", "", Kind::Replicas, THROTTLE),
    stored("index.interval.bytes", "4096", int(0), FILES).synonym("log.index.interval.bytes"),
    stored("internal.segment.bytes", "", int(i32::MIN), FILES).unlisted(),
    stored("leader.replication.throttled.replicas", "", Kind::Replicas, THROTTLE),
    stored("local.retention.bytes", "-2", Kind::Long(-2), TIERS).synonym("log.local.retention.bytes"),
    stored("local.retention.ms", "-2", Kind::Long(-2), TIERS).synonym("log.local.retention.ms"),
    applied(MAX_COMPACTION_LAG, UNLIMITED, Kind::Long(1),
        "The longest time for which a record waits for a pass of compaction. Passes are at least 15 seconds apart.")
        .synonym("log.cleaner.max.compaction.lag.ms").since_format_4(),
    // Its default is the node's limit.
    applied(MAX_MESSAGE_BYTES, "", int(0),
        "The size of the largest batch that Kafka producers may send. The node's amqp.max-message-size applies too.")
        .synonym("message.max.bytes"),
    stored("message.downconversion.enable", "true", Kind::Boolean, FORMAT).unlisted(),
    stored("message.format.version", "", Kind::Version, FORMAT).unlisted(),
    applied(TIMESTAMP_AFTER, UNLIMITED, Kind::Long(0),
        "Rejects records whose timestamps are further ahead of the node's clock. Ignored with LogAppendTime.")
        .synonym("log.message.timestamp.after.max.ms").since_format_4(),
    applied(TIMESTAMP_BEFORE, UNLIMITED, Kind::Long(0),
        "Rejects records whose timestamps are further behind the node's clock. Ignored with LogAppendTime.")
        .synonym("log.message.timestamp.before.max.ms").since_format_4(),
    applied(TIMESTAMP_DIFFERENCE, UNLIMITED, Kind::Long(0),
        "The default of message.timestamp.after.max.ms and message.timestamp.before.max.ms.")
        .unlisted().since_format_4(),
    applied("message.timestamp.type", "CreateTime", TIMESTAMP_TYPES,
        "With LogAppendTime, the time at which a node receives a batch replaces the timestamps of its records.")
        .synonym("log.message.timestamp.type").since_format_4(),
    applied("min.cleanable.dirty.ratio", "0.5", Kind::Ratio,
        "If set, compaction begins within 15 seconds once this share of the log is uncompacted. It may begin earlier.")
        .synonym("log.cleaner.min.cleanable.ratio"),
    applied(MIN_COMPACTION_LAG, "0", Kind::Long(0),
        "The time after its append for which a record is exempt from compaction.")
        .synonym("log.cleaner.min.compaction.lag.ms").argument(streams::MIN_COMPACTION_LAG),
    applied(MIN_INSYNC_REPLICAS, "1", int(1),
        "The number of replicas that must be in sync for a write. The default is a majority of the replicas.")
        .synonym(MIN_INSYNC_REPLICAS),
    stored("preallocate", "false", Kind::Boolean, FILES).synonym("log.preallocate"),
    stored("remote.log.copy.disable", "false", Kind::Boolean, TIERS),
    stored("remote.log.delete.on.disable", "false", Kind::Boolean, TIERS),
    applied(REMOTE_STORAGE, "false", Kind::Boolean, "Must be false, because policies configure tiered storage."),
    applied(RETENTION_BYTES, "-1", Kind::Long(i64::MIN),
        "Removes a partition's oldest records while at least this many bytes remain. A policy may lower the limit.")
        .synonym("log.retention.bytes").argument(retention::MAX_BYTES),
    applied(RETENTION_MS, "-1", Kind::Long(-1),
        "Removes a partition's oldest records when their timestamps are this old. A policy may lower the limit.")
        .synonym("log.retention.ms").argument(retention::MAX_AGE),
    stored("segment.bytes", "1073741824", int(1 << 20), FILES)
        .synonym("log.segment.bytes").argument("x-stream-max-segment-size-bytes"),
    stored("segment.index.bytes", "10485760", int(4), FILES).synonym("log.index.size.max.bytes"),
    stored("segment.jitter.ms", "0", Kind::Long(0), FILES).synonym("log.roll.jitter.ms"),
    stored("segment.ms", "604800000", Kind::Long(1), FILES).synonym("log.roll.ms"),
    applied(UNCLEAN_ELECTION, "false", Kind::Boolean,
        "Lets a replica that may lack records lead after 10 seconds without a leader. A policy's mode overrides it.")
        .synonym(UNCLEAN_ELECTION).since_format_4(),
];
