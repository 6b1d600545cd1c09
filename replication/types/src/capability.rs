//! The capabilities that each cluster version adds to release 0.1.0, which is version 0.
//!
//! The cluster version is the highest one that all nodes support. Before a node stores or sends anything that an earlier
//! release would misread, it asks the catalog or a queue's rules for the [`Capability`]. Policies and exchange types
//! state the version that they need themselves.

/// The first cluster version whose nodes can read storage format 3.
pub const FORMAT_3: u32 = 8;
/// The first cluster version whose nodes can read storage format 4.
pub const FORMAT_4: u32 = 9;
/// The first cluster version whose nodes can read storage format 5.
pub const FORMAT_5: u32 = 10;
/// The first cluster version whose nodes can read storage format 6.
pub const FORMAT_6: u32 = 11;

macro_rules! capabilities {
    ($($version:expr => { $($name:ident $about:literal,)* })*) => {
        /// A feature that may be used only when all nodes support it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Capability {
            $($(#[doc = $about] $name,)*)*
        }

        impl Capability {
            /// The first cluster version with this capability.
            #[inline]
            #[must_use]
            pub const fn since(self) -> u32 {
                match self {
                    $($(Self::$name)|* => $version,)*
                }
            }

            /// Whether a cluster of this version has the capability.
            #[inline]
            #[must_use]
            pub const fn is_in(self, version: u32) -> bool {
                version >= self.since()
            }
        }
    };
}

capabilities! {
    1 => {
        ForcedElections "Forced elections, and the witnesses and acknowledgements of takeovers.",
        StandIns "Stand-ins for unknown nodes in policies.",
        PeerApi "Nodes send their API requests to the peer port.",
    }
    2 => {
        GlobalParameters "Parameters that belong to no vhost.",
    }
    3 => {
        EventExchanges "The exchanges for the broker's events and log.",
    }
    4 => {
        RetryDelays "The arguments about retries are checked.",
        ScheduleCommands "Publishes with the header `x-scheduled` change the messages of a delay queue.",
    }
    5 => {
        WitnessNodes "Nodes that only vote.",
    }
    6 => {
        StandbySites "Standby sites.",
        LocalLeaders "A new queue's leader is near the declaring client.",
    }
    7 => {
        ResumedSessions "Sessions that publishers resume.",
    }
    FORMAT_3 => {
        Envelopes "Messages travel and are stored with envelopes, in blocks. Protocols other than AMQP 0-9-1 need them.",
        Notes "A leader records counters and decisions for its successor in the log.",
        StreamState "Fetches, named positions and producers, and the hidden streams that use them.",
        KeyCompaction "Streams that keep the newest record of each key.",
        Selectors "Selectors and browsers.",
        ScramVerifiers "Password hashes with SCRAM verifiers.",
        LinkOwners "The parameters of links record their owner.",
        PinnedShovels "A shovel that counts messages does not move to the leader of its destination.",
        GroupsAndPartitions "Message groups and partitioned queues.",
        VhostCleanup "Deleting a vhost deletes its policies, and never the global parameters.",
        DeadLetterStrategy "The policy key `dead-letter-strategy`.",
        ReplicaMoves "Commands that move replicas, and the rules for partitions and ties in placement.",
        SuperStreamCommands "Commands for super streams.",
        ShortNodeNames "The prefix `rabbit@` is optional in the node lists of policies.",
        PcrePatterns "Patterns in PCRE syntax.",
        GroupSizes "`x-quorum-initial-group-size` and `x-initial-cluster-size`.",
    }
    FORMAT_4 => {
        Fingerprints "The store binds each entry to its queue and index.",
        MessageHistory "A message keeps its age and delivery counts when it is released, moved or copied.",
        SavedState "Backups and standby sites carry a queue's state, and are exempt from its length limits.",
        StreamImports "Appends to a stream at given offsets.",
        GroupPositions "Positions with authors, their totals and index, and lookups without a commit.",
        StreamWatches "A fetch can wait for any change of a stream's bounds.",
        NamedBatches "Batches of the stream protocol with the publishing IDs of a named publisher.",
        BatchCompaction "Key compaction removes messages from batches of the stream protocol.",
        TopicSettings "Kafka's topic settings for compression, timestamps, compaction lag and unclean elections.",
        UntimedKeys "A deduplication key that leaves with its message has no lifetime in the log.",
        UnmarkedBacklogs "Queues and MQTT sessions record where their undelivered messages begin.",
        NumberingByTime "Reservations and the offsets of link buffers follow the clock.",
        DeclinedDeliveries "A leader does not deliver a message again to the consumer that declined it.",
        AtomicUpdates "Conditional commands, and changes of single policies.",
        AssignedReplicas "Clients assign a stream's replicas, and its own minimum of in-sync replicas.",
        QuorumOverrides "`min-in-sync` for quorum queues and streams, and unclean elections by argument.",
        ActiveMqAddresses "ActiveMQ's addresses. Without this capability, they are ordinary names.",
        ProposalIds "A repeated proposal is applied once.",
        MissingPartitions "A partition of a topic keeps its number while others are missing.",
        Quotas "Quotas.",
        LostWitnesses "A replica that has lost entries stops being a witness of unclean elections (§6.3).",
        Taps "Exchanges route to taps, and links receive messages in their stored form.",
        LinkBuffers "The buffers of links have separate limits, and another link can take them over.",
        TopologyRules "Topology rules.",
    }
    FORMAT_5 => {
        Impairments "The catalog records impaired nodes.",
        Pauses "Paused queues, and the removal of chosen messages.",
        RabbitMq43 "The semantics of RabbitMQ 4.3.",
        OrderedTags "A user's tags keep their order.",
        QueueCreators "The catalog records the creator of each queue.",
        Archives "Logs are archived in a bucket, and replicas offload entries to it.",
        ResumedLinks "Links find buffers by RabbitMQ's names, and continue at a shovel's position.",
    }
    FORMAT_6 => {
        MoveSessions "Sessions of an operator's moves, whose messages a leader refuses instead of removing others.",
        PolicyMatching "A policy can skip the queues whose type lacks one of its keys, as in RabbitMQ.",
        StarvedNodes "The catalog records CPU starvation as an impairment.",
        LeaseExtensions "The catalog lengthens all leases while the cluster is slow.",
        SpareCopies "A bypass of slow replicas keeps a majority in sync, and at least two.",
        Depositions "A deposed leader leaves the in-sync set.",
        LeaderHomes "The catalog records the nodes that leaders were displaced from.",
        ReturnsFirst "Quorum queues of RabbitMQ 4.3 note the order of their returned messages.",
        BucketHandshakes "Processes confirm to each other that they use the same bucket.",
        MessageIndexes "Objects index their messages, and queues with TTLs, priorities, groups or byte limits offload.",
        TrimmedStreams "Compacted streams drop their emptied start, and snapshots replace the records of MQTT's state.",
        MergedEntries "A replica stores a run of entries without messages as one entry.",
        VirtualBroker "A Kafka broker ID that every node serves, for Kafka Connect.",
    }
}
