//! The properties that the cluster simulation checks.

pub(crate) type Violation = warren_history::Violation<Kind>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A confirmed message is never delivered.
    MessageLost,
    /// An unclean election loses more than the plan allows, or more than is reported.
    ExcessLoss,
    /// A node deletes a replica that the catalog could elect.
    ReplicaDeleted,
    /// Leaders commit different entries at one index, or skip an index.
    ConflictingCommit,
    /// A leader's queue state does not follow from the committed log.
    WrongState,
    /// A publish is confirmed before it is committed.
    FalseConfirm,
    /// A publish, or a deduplication value within its window, is committed twice.
    Duplicate,
    /// The publishes of a session are committed out of order.
    OutOfOrder,
    /// Two messages have the same offset.
    OffsetReused,
    /// A client receives a message that is not committed at that offset.
    UncommittedDelivery,
    /// A leader delivers to a node that has sent it nothing in its epoch.
    UnclaimedDelivery,
    /// A redelivery lacks the `redelivered` flag.
    UnmarkedRedelivery,
    /// A message is delivered while a client of a healthy node holds it.
    DoubleDelivery,
    /// A message is delivered after its settle was committed.
    DeliveredAfterSettle,
    /// A message is delivered although it was handed to the mover.
    DeliveredAfterTransfer,
    /// A deposed leader's delivery reaches a client after its successor has served that offset.
    StaleDelivery,
    /// A message overtakes an earlier one of its group, or two messages of a group are held at once.
    GroupOrder,
    /// A link receives an unreserved message, or a message that a site may have changes its recipient or its number.
    ReservationBroken,
    /// A site stores a message twice, or takes a new one for a duplicate.
    WrongAtSite,
    /// A message is settled, dead-lettered or delivered against its queue's rules.
    RuleBroken,
    /// A reader of a stream skips or repeats a message.
    StreamGap,
    /// A client receives a reply that it cannot expect.
    WrongReply,
    /// A shard reports an incident.
    Incident,
    /// The catalog refuses a valid command, or receives an invalid request.
    CatalogFailure,
    /// The catalog that a node restores from its snapshot and log differs from the cluster's.
    CatalogDiverged,
    /// An entry or a stored log cannot be read back.
    Unreadable,
    /// An internal invariant of a shard does not hold.
    Invariant,
    /// After the last fault, a message stays in its queue although consumers are waiting.
    MessageStuck,
    /// After the last fault, a client's request stays unanswered.
    ClientWaits,
    /// After the last fault, a queue does not regain its leader or its replicas.
    NoRecovery,
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> Violation {
    warren_history::violation!(Unreadable, "{error}")
}
