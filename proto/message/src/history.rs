//! The history of a message in the queue from which a restore or a standby site copies it.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::{Annotation, Malformed, varint};

/// Accompanies a copied message to the leader of its new queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    /// When the original queue stored the message, in milliseconds since 1970.
    pub time: u64,
    /// The message's state in that queue.
    pub state: MessageState,
}

/// The effects of consumers and queue rules on a message. The default is the state of a new message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MessageState {
    /// How often it was delivered and returned.
    pub count: u32,
    /// The end of its retry delay, in milliseconds since 1970.
    pub paused_until: Option<u64>,
    /// Set if it was moved to the back of the queue.
    pub moved_back: Option<MovedBack>,
    /// Set if it is hidden from consumers and waits for another queue: the leader's code for the reason.
    pub leaving: Option<u8>,
    /// The annotations that consumers have added.
    pub annotations: Vec<Annotation>,
}

/// The position of a message that was moved to the back of its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MovedBack {
    /// It is behind all messages below its own offset plus this distance.
    pub distance: u64,
    /// Orders the messages that were moved to the same position.
    pub number: u64,
}

const PAUSED: u64 = 1;
const MOVED_BACK: u64 = 2;
const LEAVING: u64 = 4;

impl MessageState {
    /// Whether this is the state of a new message.
    #[must_use]
    pub fn is_new(&self) -> bool {
        *self == Self::default()
    }

    /// Appends its encoding. Logs and backups contain it, so every later version must be able to read it.
    pub fn encode(&self, out: &mut BytesMut) {
        let Self { count, paused_until, moved_back, leaving, annotations } = self;
        let present =
            paused_until.map_or(0, |_| PAUSED) | moved_back.map_or(0, |_| MOVED_BACK) | leaving.map_or(0, |_| LEAVING);
        let moved_back = moved_back.iter().flat_map(|moved| [moved.distance, moved.number]);
        let optional = paused_until.iter().copied().chain(moved_back).chain(leaving.map(u64::from));
        for number in [u64::from(*count), present].into_iter().chain(optional) {
            varint::put(out, number);
        }
        varint::put(out, annotations.len() as u64);
        annotations.iter().flat_map(|(name, value)| [name, value]).for_each(|bytes| varint::put_bytes(out, bytes));
    }

    /// Removes an encoded state from the front of `from`.
    ///
    /// # Errors
    /// The bytes are truncated or invalid.
    pub fn decode(from: &mut &[u8]) -> Result<Self, Malformed> {
        let too_large = |_| Malformed("number too large");
        let count = varint::take(from)?.try_into().map_err(too_large)?;
        let present = varint::take(from)?;
        let mut optional = |flag: u64| (present & flag != 0).then(|| varint::take(from)).transpose();
        let paused_until = optional(PAUSED)?;
        let moved_back =
            optional(MOVED_BACK)?.zip(optional(MOVED_BACK)?).map(|(distance, number)| MovedBack { distance, number });
        let leaving = optional(LEAVING)?.map(u8::try_from).transpose().map_err(too_large)?;
        let length = varint::take(from)?;
        // Copied, because a slice would keep its whole buffer in memory.
        let mut bytes = || varint::take_bytes(from).map(Bytes::copy_from_slice);
        let annotations = (0..length).map(|_| Ok((bytes()?, bytes()?))).collect::<Result<_, Malformed>>()?;
        Ok(Self { count, paused_until, moved_back, leaving, annotations })
    }
}
