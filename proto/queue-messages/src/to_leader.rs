//! What entry nodes send to a queue's leader.

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_message::block::Block;
use warren_replication::message::SettleReason;
use warren_replication::step::PublishedBlock;
use warren_replication::types::{NodeId, Offset, Session};

use crate::consumer::{ConsumerKey, ConsumerSpec, Flow, Held, Share};
use crate::fetch::Fetch;
use crate::named::NamedRequest;

/// A flag in the number of a [`ToLeader::Count`]: the sender only wants to know when its earlier
/// requests have taken effect. The request then does not count as use of the queue. Leaders of
/// every version echo the number.
pub const ONLY_WAITS: u64 = 1 << 63;

/// Larger publishes are not encoded as a block, in bytes. The copy would hold up the entry node's shard.
const MAX_BLOCK: usize = 8 << 20;

/// From an entry node to a queue's leader. Each message names the epoch that it is meant for. Later
/// leaders ignore it, because the entry node repeats it for them (§6.8).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToLeader {
    /// Publishes of one session, in order (§4.8).
    Publish {
        /// The publisher's session.
        session: Session,
        /// Nothing below this sequence will be sent again.
        floor: u64,
        /// The sequence sent to this queue before the first one here, 0 = none.
        prev: u64,
        /// Growing sequences (from 1), each following the one before it in this queue. A batch
        /// occupies one sequence per message.
        messages: Vec<(u64, Message)>,
    },
    /// The same as `Publish`, encoded as in a log entry. Requires storage format 3.
    Block(PublishedBlock),
    /// The session is over: it publishes nothing more and expects no answers.
    EndSession {
        /// The session.
        session: Session,
    },
    /// The first message to a new leader, or after the link was broken: the consumers and
    /// unacknowledged messages of this entry node (§6.8). Both lists may be empty.
    Claim {
        /// The entry node. (The link knows its process.)
        node: NodeId,
        /// Its consumers, in the order in which they were attached.
        consumers: Vec<ConsumerSpec>,
        /// Messages that were delivered and neither settled nor returned.
        held: Vec<Held>,
    },
    /// `basic.consume`; answered by [`ToEntry::Consuming`](crate::ToEntry::Consuming).
    Consume {
        /// The consumer.
        spec: ConsumerSpec,
    },
    /// `basic.cancel`, or the channel was closed. The consumer keeps its unacknowledged messages.
    Cancel {
        /// The consumer.
        consumer: ConsumerKey,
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
        /// To tell answers apart.
        request: u64,
        /// What is requested.
        named: Box<NamedRequest>,
    },
    /// Reads a stream once; answered by [`ToEntry::Fetched`](crate::ToEntry::Fetched).
    Fetch {
        /// To tell answers apart.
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
        /// The consumer returned them itself, so it has done nothing with them. If they were
        /// reserved for a site and no earlier link had them, other consumers may get them again
        /// (§4.9).
        unused: bool,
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
        /// To tell answers apart.
        request: u64,
    },
    /// Asks for the number of messages and consumers. The answer comes after everything that this
    /// process sent before has taken effect. See [`ONLY_WAITS`] for requests that want nothing
    /// else.
    Count {
        /// To tell answers apart.
        request: u64,
    },
    /// Closes the queue for publishers before it is deleted, if the conditions hold.
    Close {
        /// To tell answers apart.
        request: u64,
        /// Only without consumers.
        if_unused: bool,
        /// Only without ready messages.
        if_empty: bool,
    },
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
