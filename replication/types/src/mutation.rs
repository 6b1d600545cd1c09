//! Fault injection for mutation tests. A test deliberately breaks one rule of the replicas, the shards or the node, to
//! show that the simulations detect it. Production code names a mutation only through [`mutate!`](crate::mutate).

/// Breaks a rule while a test has activated this [`Mutation`].
///
/// The macro is always a whole statement, so the code without these lines is the code that ships. Without the feature
/// `mutations`, its condition is the constant `false`.
///
/// | Form | Effect of the mutation |
/// | --- | --- |
/// | `mutate!(Name: let variable = value);` | Replaces the value of a local variable |
/// | `mutate!(Name: expression);` | Runs the expression, such as `return` or an assignment |
#[macro_export]
macro_rules! mutate {
    ($mutation:ident: let $variable:ident = $value:expr) => {
        let $variable = if $crate::mutation::on($crate::mutation::Mutation::$mutation) { $value } else { $variable };
    };
    ($mutation:ident: $fault:expr) => {
        if $crate::mutation::on($crate::mutation::Mutation::$mutation) {
            $fault;
        }
    };
}

/// Declares the mutations, each with its section of docs/internals/REPLICATION.md and the faulty behaviour.
macro_rules! rules {
    ($($(#[$about:meta])* $list:ident { $($name:ident $section:literal $instead:literal,)* })*) => {
        /// A rule to break.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[doc = concat!($section, ": ", $instead)] $name,)*)*
        }

        impl Mutation {
            $($(#[$about])* pub const $list: &[Self] = &[$(Self::$name),*];)*

            /// The section of docs/internals/REPLICATION.md that is broken, and how.
            #[must_use]
            pub const fn about(self) -> (&'static str, &'static str) {
                match self {
                    $($(Self::$name => ($section, $instead),)*)*
                }
            }
        }
    };
}

rules! {
    /// Mutations of the replicas.
    REPLICA {
        ConfirmBeforeSlowestMirror "§1" "commit entries that only the leader has on disk",
        CommitUnsynced "§1" "commit entries that no replica has on disk",
        IgnoreMinInSync "§1" "commit below `min-in-sync`",
        ReportUnsynced "§1" "a mirror reports unsynced entries as durable",
        TrustFoundLog "§1" "count the log found at startup as durable without syncing it",
        KeepEligible "§1" "the catalog keeps the eligible set after the ISR has recovered",
        ChangeWithoutCompare "§1" "the catalog changes the ISR without comparing (epoch, version)",
        IgnoreBoot "§4.0" "lead an epoch that was assigned to another boot of this node",
        LeadAgain "§4.0" "lead an epoch again after resigning from it",
        ShrinkAtOnce "§4.3" "apply a proposed removal before the catalog has committed it",
        CountOldCopy "§6.6" "count a report that a mirror sent before it was added again",
        AddLate "§4.3" "apply a proposed addition only after the catalog has committed it",
        ForgetProposal "§4.3" "abandon a proposal after a timeout",
        AddToIsrEarly "§4.4" "propose mirrors that have not caught up",
        JoinBelowTakeover "§4.4" "propose mirrors that lack entries that the leader inherited",
        ReuseOffset "§4.1" "a new leader reuses the offsets of its uncommitted log",
        ForgetTailSessions "§4.8" "a new leader ignores its uncommitted log when it deduplicates",
        ForgetSessions "§4.8" "a new leader starts with an empty session table",
        IgnorePredecessor "§4.8" "accept a publish whose predecessor is missing",
        CountForeignEpoch "§1" "count a mirror's report from another epoch",
        ForgetEpoch "§5.1" "do not persist the epoch",
        AcceptOlderEpoch "§5.1" "a mirror accepts entries from older epochs",
        CountOldDurable "§5.2" "a mirror keeps its matched index from an earlier epoch",
        SkipTruncation "§5.2" "a mirror keeps entries that conflict with the leader's",
        KeepDivergedTail "§5.2" "truncate a divergent tail in memory but not on disk",
        ReportBeforeTruncated "§1" "a mirror reports before its truncation is on disk",
        TrustCommit "§5.2" "a mirror applies a commit index beyond its matched index",
        TruncateToCommit "§5.2" "a mirror truncates to its commit index on first contact",
        TrustShortLeader "§5.2" "a mirror truncates entries although the leader may have lost them",
        KeepEmptiedMember "§5.3" "the leader does not tell a member that its log ends before the base",
        InstallInSync "§5.3" "an ISR member replaces its data with a checkpoint",
        InstallTwice "§5.3" "a delayed install discards entries that were reported since",
        InstallWithoutSessions "§5.3" "rebuild a mirror without the session table",
        VouchForDamaged "§5.4" "a replica with corrupt entries reports them durable and may lead",
        MakeRoomInSync "§5.4" "a lost replica discards its log while it is still a member",
        KeepUnsynced "§5.7" "keep membership although an earlier process may have lost received data",
        CountReceived "§5.7" "count received data as synced after the plan changes to fsync",
        CutHistory "§3" "a checkpoint keeps only the last epoch of the history",
        IgnoreLag "§4.2" "commit further ahead of a trailing mirror than `max-lag` allows",
        NoGap "§6.3" "an unclean leader reuses offsets that missing messages may have had",
        UnmarkedStart "§6.3" "an unclean leader does not mark the start of its epoch",
        JoinBeforeMark "§6.3" "propose mirrors that lack the first entry of an unclean leader",
        WitnessAfterRebuild "§6.3" "a replica that an unclean leader has rebuilt reports what the election lost",
        CountAnyReturn "§3" "apply a return regardless of its delivery count",
        CompactUncommitted "§3" "remove message bodies before their settle is committed",
        CompactAboveCheckpoint "§3" "remove message bodies for settles that the checkpoint on disk lacks",
        MergeAboveCheckpoint "§3" "merge entries beyond the limit that the checkpoint on disk records",
        ApplyMerged "§5.3" "a mirror accepts a merged entry whose records its state lacks",
        SettleTwice "§3" "report a repeated settle as effective",
        ReleaseUnarchived "§7.2" "release and compact entries that are not archived yet",
        ArchiveWithGap "§7.2" "record an upload that omits entries with live messages",
        OffloadUncommitted "§7.3" "offload entries before the note of their upload is committed",
        ApplyIncluded "§7.3" "apply entries again that an installed state includes",
    }
    /// Mutations of the shards.
    SHARD {
        ServeBeforeInherited "§6.4" "a new leader serves before its inherited log is committed",
        SettleUncommitted "§4.2" "notify the entry node of a settle before it is committed",
        DeliverAboveWatermark "§6.8" "deliver messages before a watermark above them is committed",
        SayAgainAsNew "§2" "omit `redelivered` on messages that may have been delivered",
        ForgetClaims "§6.8" "a new leader ignores claims on unacknowledged messages",
        ClaimAnyDelivery "§6.8" "accept a claim on an earlier delivery for a later one that was lost",
        CountForeignReturn "§6.8" "accept a return from a consumer that does not hold the message",
        HearOldEpoch "§6.8" "an entry node accepts messages from an epoch other than that of its claim",
        LeadOldMessages "§6.8" "a leader accepts messages addressed to an earlier epoch",
        HandOutUnleased "§6.7" "an entry node passes on deliveries after its own lease has expired",
        GiveBackAtOnce "§6.7" "redeliver a lost node's messages before its lease has expired",
        IgnoreSilentRecipients "§6.7" "a new leader serves although a recorded recipient has not claimed",
        DeliverBelowFloor "§6.7" "deliver early a message that an earlier leader can still deliver",
        MoveBeforeNote "§4.7" "transfer a dead letter before its note is committed",
        SettleBeforeArrival "§4.7" "settle a dead letter before it has arrived",
        ReserveUncommitted "§4.9" "deliver to a link before the reservation is committed",
        ForgetReserved "§4.9" "a new leader ignores reservations",
        TakeBackReturned "§4.9" "end reservations when a link disconnects",
        ForgetGroups "§4.11" "a new leader ignores the groups of inherited messages",
        TrustLaterLink "§4.9" "a link returns as unused a message that an earlier link received",
        EndHeldSessions "§4.8" "end sessions while a new leader holds their publishes back",
        KeepLateEntries "§6.6" "keep a leader's entries for a replica that has moved away",
    }
    /// Mutations of the catalog, the startup sequence and the drivers.
    NODE {
        ActOnReplay "§5.6" "a starting node acts on the catalog states that it replays",
        KeepDroppedWitness "§6.3" "a node that has dropped its replica reports what an unclean election lost",
        KeepLostWitness "§6.3" "a replica that has lost entries reports what an unclean election lost",
        PersistedTooEarly "§1" "the driver reports a write as durable before it is",
        NoLeaseWait "§6.7" "a new leader does not wait for its predecessor's lease",
        IgnoreExtension "§6.7" "a new leader waits only for a lease without its extension",
        ShortenWaitEarly "§6.7" "shorten the wait for leases while longer ones may be in use",
        ExtendUnapplied "§6.7" "a node uses an extension that its applied catalog lacks",
        NoGrace "§6.8" "a new leader does not wait for claims",
        IgnoreLease "§6.7" "serve clients without a lease",
        SilentLoss "§6.8" "a link drops a message without breaking",
    }
    /// Mutations of the recipient tracking, which has its own model.
    RECIPIENTS {
        DeliverUnrecorded "§6.7" "deliver to a process before the note that lists it is committed",
        TrustVoidRecipients "§6.7" "a new leader trusts a note of an earlier generation",
    }
    /// Mutations of partitioned queues.
    PARTITIONS {
        AcceptMisrouted "§6.11" "a partition accepts messages of groups that have moved",
        NackMisrouted "§6.11" "an entry node passes on the refusal of a leader that knows more partitions",
        ClearEarly "§6.11" "a partition reports that it is clear while it has messages of moved groups",
        OvertakeDelivery "§6.11" "the report of a lowered share overtakes a delivery that waits for a lease",
    }
    /// Mutations of the shards that lose no message, and are detected only by comparing two runs.
    OBSERVABLE {
        ForgetNotes "§6.10" "a new leader ignores pauses, moves to the back and deferred dead letters",
        ForgetUsage "§6.10" "a new leader takes the queue for one that was just declared",
        ForgetStanding "§6.8" "a new leader chooses another single active consumer",
        ForgetTurns "§6.8" "a new leader restarts the round robin",
        ForgetCounters "§6.10" "a new leader restarts the counters",
        ForgetPurges "§6.10" "a new leader repeats a purge that is committed",
        RefuseEarly "§6.10" "a new leader applies limits before it knows which messages are ready",
    }
}

#[cfg(feature = "mutations")]
mod active {
    use std::cell::Cell;

    use super::Mutation;

    thread_local! {
        static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Sets or clears the active mutation of this thread.
    pub fn set(mutation: Option<Mutation>) {
        ACTIVE.with(|active| active.set(mutation));
    }

    /// Calls a function with this mutation active. The mutation is cleared even if the function panics.
    pub fn with<T>(mutation: Mutation, function: impl FnOnce() -> T) -> T {
        struct Restore;
        impl Drop for Restore {
            fn drop(&mut self) {
                set(None);
            }
        }
        let _restore = Restore;
        set(Some(mutation));
        function()
    }

    /// Whether this rule is broken.
    #[inline]
    #[must_use]
    pub fn on(mutation: Mutation) -> bool {
        ACTIVE.with(|active| active.get() == Some(mutation))
    }
}

#[cfg(feature = "mutations")]
pub use active::{on, set, with};

/// Always false, because mutations are compiled out.
#[inline]
#[must_use]
#[cfg(not(feature = "mutations"))]
pub const fn on(_: Mutation) -> bool {
    false
}
