//! Messages from entry nodes to a queue's leader.

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_message::block::Block;
use warren_replication::message::SettleReason;
use warren_replication::step::PublishedBlock;
use warren_types::{NodeId, Offset, Session};

use crate::consumer::{ClaimedMessage, ConsumerKey, ConsumerSpec, Declined, Flow, Share};
use crate::fetch::Fetch;
use crate::named::NamedRequest;

/// A flag in the number of a [`ToLeader::Count`] that makes it a barrier: the sender only waits for its earlier
/// requests to take effect. The request then does not count as use of the queue. Leaders of every version echo the
/// number.
pub const ONLY_WAITS: u64 = 1 << 63;

/// The maximum size of a publish that is encoded as a block, in bytes. Copying a larger one would stall the entry
/// node's shard.
const MAX_BLOCK: usize = 8 << 20;

/// From an entry node to a queue's leader. Each message names the epoch that it is meant for. Later leaders ignore it,
/// because the entry node resends it to them (§6.8).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToLeader {
    /// Publishes of one session, in order (§4.8).
    Publish {
        /// The publisher's session.
        session: Session,
        /// The session's floor: no lower sequence will be resent.
        floor: u64,
        /// The last sequence sent to this queue before these messages; 0 if there is none.
        prev: u64,
        /// Ascending sequences (from 1), each the successor of the previous one in this queue. A batch occupies one
        /// sequence per message.
        messages: Vec<(u64, Message)>,
    },
    /// The same as `Publish`, encoded as in a log entry. Requires storage format 3.
    Block(PublishedBlock),
    /// The session has ended. It publishes no more messages and expects no replies.
    EndSession {
        /// The session.
        session: Session,
    },
    /// The first message to a new leader, or after the link was broken: the consumers and
    /// unacknowledged messages of this entry node (§6.8). Both lists may be empty.
    Claim {
        /// The entry node. The link identifies its process.
        node: NodeId,
        /// Its consumers, in the order in which they were attached.
        consumers: Vec<ConsumerSpec>,
        /// Messages that were delivered and neither settled nor returned.
        held: Vec<ClaimedMessage>,
        /// The messages that its consumers have [declined](Self::Decline).
        declined: Vec<Declined>,
    },
    /// `basic.consume`; answered by [`ToEntry::Consuming`](crate::ToEntry::Consuming).
    Consume {
        /// The consumer.
        spec: Box<ConsumerSpec>,
    },
    /// `basic.cancel`, or the channel was closed. The consumer keeps its unacknowledged messages.
    Cancel {
        /// The consumer.
        consumer: ConsumerKey,
        /// In a queue with a single active consumer: the consumer's messages that have reached the entry node, by ascending
        /// offset. Its other deliveries are in flight and will reach no client, so the leader takes them back before it serves
        /// the successor. Releases up to 0.4.0 neither send nor read this.
        arrived: Option<Vec<Offset>>,
    },
    /// The entry node has written deliveries to the client, so the leader may send as many more.
    /// This is the delivery window, not the prefetch.
    Written {
        /// The consumer.
        consumer: ConsumerKey,
        /// How many deliveries were written.
        messages: u32,
    },
    /// A stream's consumer has acknowledged messages, so it may get as many more. They stay in the
    /// stream.
    Acknowledged {
        /// The consumer.
        consumer: ConsumerKey,
        /// How many messages were acknowledged.
        messages: u32,
    },
    /// Replaces [`ConsumerSpec::flow`].
    Flow {
        /// The consumer.
        consumer: ConsumerKey,
        /// The deliveries that had arrived since its last claim or consume, modulo 2³². Later ones count
        /// against the credit.
        received: u32,
        /// The new credit.
        flow: Flow,
    },
    /// A request about a named consumer or producer; answered by [`ToEntry::Named`](crate::ToEntry::Named).
    Named {
        /// The request's number, which the reply echoes.
        request: u64,
        /// The request.
        named: Box<NamedRequest>,
    },
    /// Reads a stream once; answered by [`ToEntry::Fetched`](crate::ToEntry::Fetched).
    Fetch {
        /// The request's number, which the reply echoes.
        request: u64,
        /// `None` cancels the fetch with this number.
        fetch: Option<Fetch>,
    },
    /// Changes [`ConsumerSpec::share`].
    Share {
        /// The consumer.
        consumer: ConsumerKey,
        /// `None` removes the limit.
        share: Option<Share>,
    },
    /// Acknowledged or discarded messages, by ascending offset. The entry node repeats this until
    /// [`ToEntry::Settled`](crate::ToEntry::Settled).
    Settle {
        /// The messages.
        offsets: Vec<Offset>,
        /// Whether they were acknowledged, or why they were discarded.
        reason: SettleReason,
    },
    /// Puts messages back into the queue. The entry node repeats this until
    /// [`ToEntry::Returned`](crate::ToEntry::Returned).
    Return {
        /// The messages, each with its delivery count after this return.
        offsets: Vec<(Offset, u32)>,
        /// Whether the consumer returned the messages itself, without processing them. If they were reserved for a site
        /// and no earlier link had them, other consumers may receive them again (§4.9).
        unused: bool,
        /// Whether the return is no evidence against the messages. Leaders before storage format 5 ignore it.
        is_excusable: bool,
    },
    /// Makes messages ready again as if they had not been delivered. It is neither logged nor answered: the entry node
    /// forgets the messages, so its next claim has the same effect. Requires storage format 3.
    Release {
        /// The messages, each with the delivery count that it was delivered with.
        offsets: Vec<(Offset, u32)>,
    },
    /// Adds annotations to a message that the entry node holds. It is not repeated. Requires storage format 3.
    Annotate {
        /// The message.
        offset: Offset,
        /// They replace earlier ones with the same names.
        annotations: Vec<warren_message::Annotation>,
    },
    /// `basic.get`: asks for one message. It stays unacknowledged under `key` until it is settled.
    Get {
        /// Identifies the request and the message.
        key: ConsumerKey,
    },
    /// `queue.purge`; `request` is echoed.
    Purge {
        /// The request's number, which the reply echoes.
        request: u64,
    },
    /// Asks for the number of messages and consumers. The reply is sent after all earlier requests of this process have
    /// taken effect. See [`ONLY_WAITS`] for using it as a barrier.
    Count {
        /// The request's number, which the reply echoes.
        request: u64,
    },
    /// Closes the queue for publishers before it is deleted, if the conditions hold.
    Close {
        /// The request's number, which the reply echoes.
        request: u64,
        /// Only without consumers.
        if_unused: bool,
        /// Only without ready messages.
        if_empty: bool,
    },
    /// Keeps messages from a consumer that is about to return or release them. The leader reports their settles with
    /// [`ToEntry::Settled`](crate::ToEntry::Settled), and until then every claim lists them. Requires storage format 4.
    Decline(Declined),
}

impl ToLeader {
    /// Turns a `Publish` into a `Block` if its messages allow that.
    #[must_use]
    pub fn packed(self) -> Self {
        let Self::Publish { session, floor, prev, ref messages } = self else { return self };
        let contents = messages.iter().map(|(_, message)| message);
        let is_small = contents.clone().map(Message::weight).sum::<usize>() <= MAX_BLOCK;
        let Some(block) = is_small.then(|| Block::encode(contents)).flatten() else { return self };
        let runs = messages.chunk_by(|(one, _), (next, _)| one + 1 == *next);
        let runs = runs.filter_map(|run| Some((run.first()?.0, run.last()?.0))).collect();
        Self::Block(PublishedBlock { session, floor, prev, runs, block })
    }

    /// The inverse of [`Self::packed`].
    #[must_use]
    pub fn unpacked(self) -> Self {
        let Self::Block(PublishedBlock { session, floor, prev, runs, block }) = self else { return self };
        Self::Publish { session, floor, prev, messages: block.numbered(&runs) }
    }
}
