//! The deliveries of a message that its queue's delivery count does not include. They are kept in a hidden header, which
//! is valid only together with the broker's [`mark`].

use bytes::Bytes;
use warren_amqp::{Properties, Value};
use warren_amqp10::{Encoded, encode};
use warren_message::Annotation;

use super::mark;

/// The hidden header. Its value is an array, which protocols without typed headers never deliver.
pub const HEADER: &str = warren_message::COUNTS_ANNOTATION;

/// The contents of [`HEADER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// How often consumers of the current queue have released the message.
    pub releases: u32,
    /// The failed deliveries in the queues that have dead-lettered the message.
    pub failures: u32,
    /// The part of the queue's delivery count that was no failure. Only quorum queues of RabbitMQ 4.3 set it.
    pub excused: Option<u32>,
}

/// The headers or annotations that tell a consumer about earlier deliveries. Those that are 0 are omitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reported {
    /// `x-delivery-count`.
    pub deliveries: u32,
    /// `x-acquired-count`.
    pub acquisitions: u32,
}

impl Counts {
    /// Reads the stored properties of a message of any format.
    #[inline]
    #[must_use]
    pub fn of(properties: &Bytes) -> Self {
        if mark::is_set(properties) { Self::read(properties).unwrap_or_default() } else { Self::default() }
    }

    fn read(properties: &Bytes) -> Option<Self> {
        let Value::Array(array) = Properties::parse(properties).ok()?.headers()?.get(HEADER)? else { return None };
        let mut numbers = array.iter().map(|number| u32::try_from(number.as_i64()?).ok());
        Some(Self { releases: numbers.next()??, failures: numbers.next()??, excused: numbers.next().flatten() })
    }

    /// The failed deliveries among those that the queue has counted.
    #[inline]
    #[must_use]
    pub fn failed_of(self, count: u32) -> u32 {
        count.saturating_sub(self.excused.unwrap_or(0))
    }

    /// The counts for a consumer, given the queue's delivery count.
    #[inline]
    #[must_use]
    pub fn report(self, count: u32) -> Reported {
        let all = count.saturating_add(self.releases);
        match self.excused {
            None => Reported { deliveries: all, acquisitions: 0 },
            Some(_) => Reported { deliveries: self.failed_of(count), acquisitions: all },
        }
    }

    /// The value of the header.
    #[must_use]
    pub fn to_field(self) -> Value {
        Value::Array([self.releases, self.failures].into_iter().chain(self.excused).map(Value::U32).collect())
    }

    /// The annotation by which a queue's leader sets the header.
    #[must_use]
    pub fn to_annotation(self) -> Annotation {
        let value = Encoded::with(|out| encode::fields(out, &[&self.releases, &self.failures, &self.excused]));
        (HEADER.into(), value.into())
    }
}
