//! The encoding of number sets in logs and checkpoints.

use bytes::BytesMut;
pub(crate) use warren_ranges::RangeSet;

use crate::codec::{Malformed, Reader, Writer};

/// Writes the number of ranges, then for each range the gap before it and its length.
pub(crate) fn encode(set: &RangeSet, out: &mut BytesMut) {
    out.put_varint(set.fragments() as u64);
    let mut at = 0;
    for range in set.iter() {
        out.put_varint(range.start - at);
        out.put_varint(range.end - range.start);
        at = range.end;
    }
}

/// The inverse of [`encode`].
pub(crate) fn decode(from: &mut Reader<'_>) -> Result<RangeSet, Malformed> {
    let mut set = RangeSet::new();
    let mut at = 0u64;
    for nth in 0..from.count(2)? {
        let gap = from.varint()?;
        let length = from.varint()?;
        let start = at.checked_add(gap).ok_or(Malformed("range overflows"))?;
        let end = start.checked_add(length).ok_or(Malformed("range overflows"))?;
        if length == 0 || (nth > 0 && gap == 0) {
            return Err(Malformed("ranges are not disjoint"));
        }
        set.insert(start..end);
        at = end;
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_round_trips(parts in proptest::collection::vec((0u64..200, 1u64..9), 0..30)) {
            let set: RangeSet = parts.into_iter().map(|(start, length)| start..start + length).collect();
            let mut bytes = BytesMut::new();
            encode(&set, &mut bytes);
            prop_assert_eq!(decode(&mut Reader::new(&bytes)).unwrap(), set);
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode(&mut Reader::new(&bytes));
        }
    }
}
