//! Warren's extension for publishers that resume a session: a header numbers each message, and a queue
//! accepts each number once, over any connection.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::properties::Split;

/// The prefix of the header's value: the type of a byte array, and its length.
const PREFIX: [u8; 5] = [b'x', 0, 0, 0, 32];

/// A message's position in its publisher's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequence {
    /// The session, drawn at random.
    pub session: u128,
    /// The message's number, from 1.
    pub number: u64,
    /// No message below this number is sent again.
    pub floor: u64,
}

/// The header is not a valid [`Sequence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid message: '{}' must be 32 bytes: session, number and floor, with 1 <= floor <= number < 2^63",
    Sequence::HEADER
)]
pub struct BadSequence;

impl Sequence {
    /// The name of the header.
    pub const HEADER: &str = "x-warren-sequence";
    /// The server property that is true if all queues of the broker support the header.
    pub const OFFERED: &str = "publisher_sessions";

    /// Reads it from properties in wire form; `None` if they have no such header.
    ///
    /// # Errors
    /// See [`BadSequence`].
    pub fn read(properties: &[u8]) -> Result<Option<Self>, BadSequence> {
        let Some(value) = Split::of(properties).and_then(|split| split.header(Self::HEADER)) else { return Ok(None) };
        // Some clients have no other type for bytes than a long string.
        let [b'x' | b'S', 0, 0, 0, 32, bytes @ ..] = value else { return Err(BadSequence) };
        let mut bytes = bytes;
        let session = bytes.get_u128();
        let number = bytes.get_u64();
        let floor = bytes.get_u64();
        let is_valid = (1..=number).contains(&floor) && number < 1 << 63;
        is_valid.then_some(Some(Self { session, number, floor })).ok_or(BadSequence)
    }

    /// The properties with this as their header, written into `scratch`. Malformed ones stay as they are.
    pub fn write(self, properties: &Bytes, scratch: &mut BytesMut) -> Bytes {
        let mut value = [0; PREFIX.len() + 32];
        let mut to = &mut value[..];
        to.put_slice(&PREFIX);
        to.put_u128(self.session);
        to.put_u64(self.number);
        to.put_u64(self.floor);
        Split::of(properties)
            .map_or_else(|| properties.clone(), |split| split.with(Self::HEADER, Some(&value), scratch))
    }

    /// Removes a valid header from the properties. The remaining properties are written into `scratch`.
    pub fn take(properties: &mut Bytes, scratch: &mut BytesMut) -> Option<Self> {
        let sequence = Self::read(properties).ok()??;
        *properties = Split::of(properties)?.with(Self::HEADER, None, scratch);
        Some(sequence)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{FieldTable, Properties, PropertiesBuilder, Value};

    proptest! {
        #[test]
        fn removing_the_header_restores_the_properties(session: u128, floor in 1..1_u64 << 62, kind: Option<String>, other: Option<i64>) {
            let headers = other.map(|other| FieldTable::from([("other", Value::from(other))]));
            let content_type = kind.map(Bytes::from);
            let bare = PropertiesBuilder { content_type, headers, priority: Some(1), ..Default::default() }.encode();
            let sequence = Sequence { session, number: floor + 1, floor };
            let scratch = &mut BytesMut::new();
            let earlier = Sequence { number: floor, ..sequence }.write(&bare, scratch);
            let mut numbered = sequence.write(&earlier, scratch);
            prop_assert!(Properties::parse(&numbered).is_ok());
            for end in 0..numbered.len() - 1 {
                prop_assert_eq!(Sequence::read(&numbered[..end]), Ok(None));
            }
            prop_assert_eq!(Sequence::take(&mut numbered, scratch), Some(sequence));
            prop_assert_eq!(numbered, bare);
        }
    }

    #[test]
    fn invalid_sequences_are_rejected() {
        let bare = PropertiesBuilder::default().encode();
        for (number, floor) in [(0, 0), (1, 0), (1, 2), (u64::MAX, 1)] {
            let numbered = Sequence { session: 1, number, floor }.write(&bare, &mut BytesMut::new());
            assert_eq!(Sequence::read(&numbered), Err(BadSequence));
        }
        for value in [Value::from(7), Value::from("short")] {
            let headers = Some(FieldTable::from([(Sequence::HEADER, value)]));
            assert_eq!(Sequence::read(&PropertiesBuilder { headers, ..Default::default() }.encode()), Err(BadSequence));
        }
    }
}
