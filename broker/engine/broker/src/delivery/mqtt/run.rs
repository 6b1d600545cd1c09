//! Consecutive messages that go to the same direct subscribers. They share one copy, so the cost of a fan-out is per run
//! and not per message.

use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use warren_convert::mqtt::Publication;
use warren_memory::Reservation;

use crate::storage::spool::{Spool, Spooled};

/// A run ends when it has this many bytes.
const MAX_BYTES: usize = 64 << 10;
/// The memory of a run apart from its messages, in bytes.
const OVERHEAD: usize = 160;

/// Messages for direct subscribers, in the order of their publisher.
#[derive(Debug, Default)]
pub struct Run {
    /// The encoded publications, each after its length. They are copied, so that a slow subscriber keeps no larger
    /// buffer alive.
    bytes: Vec<u8>,
    count: usize,
    max_len: usize,
    has_options: bool,
    /// The packets for MQTT 3 and for MQTT 5.
    packets: [OnceLock<Bytes>; 2],
    /// Set when the run first waits for a blocked subscriber.
    keeping: OnceLock<Keeping>,
}

/// How a run is kept for all blocked subscribers.
#[derive(Debug)]
enum Keeping {
    Charged { _charge: Reservation },
    Spooled(Arc<SpooledRun>),
}

#[derive(Debug)]
pub(super) struct SpooledRun {
    bytes: Spooled,
    count: usize,
    max_len: usize,
    has_options: bool,
}

/// A run in a subscriber's buffer.
#[derive(Debug)]
pub(super) enum Waiting {
    InMemory(Arc<Run>),
    Spooled(Arc<SpooledRun>),
}

impl Waiting {
    /// Charges the run to the spool's pool, or moves it to the spool.
    pub(super) fn limit(&mut self, spool: &Spool) {
        let Self::InMemory(run) = self else { return };
        let keeping = run.keeping.get_or_init(|| {
            let with_packets = 2 * run.weight();
            if spool.can_spare(with_packets) {
                return Keeping::Charged { _charge: spool.pool().charge(with_packets) };
            }
            let Run { count, max_len, has_options, .. } = **run;
            Keeping::Spooled(Arc::new(SpooledRun { bytes: spool.store(&run.bytes[..]), count, max_len, has_options }))
        });
        if let Keeping::Spooled(spooled) = keeping {
            *self = Self::Spooled(Arc::clone(spooled));
        }
    }

    #[inline]
    pub(super) fn into_run(self) -> Arc<Run> {
        match self {
            Self::InMemory(run) => run,
            Self::Spooled(spooled) => {
                let SpooledRun { count, max_len, has_options, .. } = *spooled;
                Arc::new(Run { bytes: spooled.bytes.load().into(), count, max_len, has_options, ..Run::default() })
            }
        }
    }
}

impl Run {
    /// The messages.
    pub fn publications(&self) -> impl Iterator<Item = Publication<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let length = rest.try_get_u32().ok()?;
            Publication::parse(rest.split_off(..length as usize)?)
        })
    }

    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether no message has an expiry or the retain flag, so that its packet depends on neither the time nor the option
    /// Retain As Published.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        !self.has_options
    }

    /// An upper bound for the size of each message's QoS 0 packet without subscription identifiers, in bytes.
    #[must_use]
    pub fn max_len(&self) -> usize {
        self.max_len
    }

    /// The packets of all messages. Only the first subscriber of each protocol version calls `encode`.
    pub fn packets(&self, is_v5: bool, encode: impl FnOnce(&Self) -> Bytes) -> &Bytes {
        self.packets[usize::from(is_v5)].get_or_init(|| encode(self))
    }

    /// Appends a message. `publication` must be parsed from `encoded`.
    pub(super) fn push(&mut self, publication: &Publication<'_>, encoded: &[u8]) {
        self.bytes.reserve(size_of::<u32>() + encoded.len());
        self.bytes.put_u32(encoded.len() as u32);
        self.bytes.put_slice(encoded);
        self.count += 1;
        // The stored form has a longer head than a packet.
        self.max_len = self.max_len.max(encoded.len());
        self.has_options |= publication.retain || publication.expiry.is_some();
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= MAX_BYTES
    }

    /// The bytes that the run is charged in a subscriber's buffer.
    pub(super) fn weight(&self) -> usize {
        OVERHEAD + self.bytes.len()
    }
}
