//! The properties that the simulation checks.

pub(crate) type Violation = warren_history::Violation<Kind>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An elected leader lacks a committed entry.
    LeaderLacksCommit,
    /// A replica that the catalog could elect replaces its data with a checkpoint.
    MemberWiped,
    /// Two processes lead the same epoch.
    TwoLeaders,
    /// Leaders commit different entries at one index, or skip an index.
    ConflictingCommit,
    /// A mirror reports that the leader's log contradicts committed entries.
    CommitContested,
    /// A replica applies an entry that is not committed.
    UncommittedApplied,
    /// A replica's queue state does not follow from the committed log.
    WrongState,
    /// A publish is answered twice, or without a committed entry that justifies the answer.
    FalseConfirm,
    /// A publish is committed twice.
    Duplicate,
    /// The publishes of a session are committed out of order.
    OutOfOrder,
    /// Two messages have the same offset.
    OffsetReused,
    /// A return does not raise the delivery count by one.
    WrongCount,
    /// A settled message is settled or returned again.
    SettledTwice,
    /// Compaction removes the body of a live message, or otherwise alters an entry.
    BodyLost,
    /// A replica finds a live message neither on its disk nor in the bucket.
    OffloadLost,
    /// The archive lacks an entry or a body that a restore needs, or replays to another state.
    NotRestorable,
    /// An unclean election loses more than the plan allows, or more than is reported.
    ExcessLoss,
    /// A replica returns to an earlier epoch.
    EpochRegressed,
    /// A mirror reports an entry as durable that is not on its disk.
    UnsyncedReport,
    /// A mirror reports in an epoch that is not on its disk.
    EpochNotDurable,
    /// A mirror reports while its disk has entries of another log.
    DivergentDisk,
    /// An entry or a stored log cannot be read back.
    Unreadable,
    /// An internal invariant of a replica does not hold.
    Invariant,
    /// The replicas do not converge after the last fault.
    NoRecovery,
}

pub(super) fn malformed(error: impl std::fmt::Display) -> Violation {
    warren_history::violation!(Unreadable, "{error}")
}
