//! The deliveries of a message that its queue's delivery count does not include. They are kept in a hidden header, which
//! is valid only together with the broker's [`mark`].

use bytes::Bytes;
use warren_amqp::{Properties, Value};
use warren_amqp10::{Encoded, encode};
use warren_message::Annotation;

use super::mark;

/// The hidden header. Its value is an array, which protocols without typed headers never deliver.
pub const HEADER: &str = "x-warren-counts";

/// The contents of [`HEADER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// How often consumers of the current queue have released the message.
    pub releases: u32,
    /// The failed deliveries in the queues that have dead-lettered the message.
    pub failures: u32,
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
        Some(Self { releases: numbers.next()??, failures: numbers.next()?? })
    }

    /// The value of the header.
    #[must_use]
    pub fn to_field(self) -> Value {
        Value::Array([self.releases, self.failures].into_iter().map(Value::U32).collect())
    }

    /// The annotation by which a queue's leader sets the header.
    #[must_use]
    pub fn to_annotation(self) -> Annotation {
        (HEADER.into(), Encoded::with(|out| encode::fields(out, &[&self.releases, &self.failures])).into())
    }
}
