//! The encoding of a whole catalog, as stored on disk and sent to nodes that are far behind.

use crate::State;
use crate::impairments::Impairments;

/// This byte, then the state in postcard.
const FORMAT_1: u8 = 1;
/// The same, followed by the parts of the state that exist since cluster version 1.
const FORMAT_2: u8 = 2;
/// The same, followed by the parts that exist since cluster version 8.
const FORMAT_3: u8 = 3;
/// The same, followed by the quotas, reassignments and receipts, which exist since cluster version 9.
const FORMAT_4: u8 = 4;
/// The same, followed by the impairments and the creators of queues, which exist since cluster version 10.
const FORMAT_5: u8 = 5;
/// The same, followed by the parts that exist since cluster version 11.
const FORMAT_6: u8 = 6;

/// Why a snapshot cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is empty, or a newer version wrote it.
    #[error("a catalog snapshot of layout {0:?}; this version reads {FORMAT_1} to {FORMAT_6}")]
    UnknownFormat(Option<u8>),
    /// The data does not match its format.
    #[error(transparent)]
    Encoding(#[from] postcard::Error),
}

/// Encodes the state in the oldest format that can hold it.
///
/// # Errors
/// If serialization fails.
pub fn encode(state: &State) -> Result<Vec<u8>, SnapshotError> {
    let quotas = state.quotas();
    Ok(match (state.since_one(), state.since_eight()) {
        (Some(one), eight) if state.lease_extension.version > 0 || !state.homes.is_empty() => {
            let since_nine = (quotas, &state.reassignments, &state.receipts);
            let since_ten = (&state.impairments, &state.declarers);
            let since_eleven = (&state.lease_extension, &state.homes);
            postcard::to_stdvec(&(
                FORMAT_6,
                state,
                one,
                eight.unwrap_or_default(),
                since_nine,
                since_ten,
                since_eleven,
            ))?
        }
        (Some(one), eight) if state.impairments != Impairments::default() || !state.declarers.is_empty() => {
            let since_nine = (quotas, &state.reassignments, &state.receipts);
            let since_ten = (&state.impairments, &state.declarers);
            postcard::to_stdvec(&(FORMAT_5, state, one, eight.unwrap_or_default(), since_nine, since_ten))?
        }
        (Some(one), eight) if !quotas.is_empty() || !state.reassignments.is_empty() || !state.receipts.is_empty() => {
            let since_nine = (quotas, &state.reassignments, &state.receipts);
            postcard::to_stdvec(&(FORMAT_4, state, one, eight.unwrap_or_default(), since_nine))?
        }
        (Some(one), Some(eight)) => postcard::to_stdvec(&(FORMAT_3, state, one, eight))?,
        (Some(one), None) => postcard::to_stdvec(&(FORMAT_2, state, one))?,
        (None, _) => postcard::to_stdvec(&(FORMAT_1, state))?,
    })
}

/// Decodes a snapshot and rebuilds its indexes.
///
/// # Errors
/// If the format is unknown or the data is corrupt.
pub fn decode(data: &[u8]) -> Result<State, SnapshotError> {
    decode_prefix(data).map(|(state, _)| state)
}

/// Like [`decode`], but also returns the bytes after the state, which releases up to 0.4.0 ignore.
///
/// # Errors
/// As [`decode`].
pub fn decode_prefix(data: &[u8]) -> Result<(State, &[u8]), SnapshotError> {
    let (state, rest) = match data.split_first() {
        Some((&FORMAT_1, state)) => postcard::take_from_bytes::<State>(state)?,
        Some((&FORMAT_2, both)) => {
            let ((state, since_one), rest): ((State, _), _) = postcard::take_from_bytes(both)?;
            (state.with(since_one), rest)
        }
        Some((&FORMAT_3, all)) => {
            let ((state, since_one, since_eight), rest): ((State, _, _), _) = postcard::take_from_bytes(all)?;
            (state.with(since_one).with_eight(since_eight), rest)
        }
        Some((&format @ (FORMAT_4 | FORMAT_5 | FORMAT_6), all)) => {
            let (parts, rest) = postcard::take_from_bytes(all)?;
            let (state, since_one, since_eight, (quotas, reassignments, receipts)): (State, _, _, (_, _, _)) = parts;
            let ((impairments, declarers), rest): ((_, _), _) =
                if format >= FORMAT_5 { postcard::take_from_bytes(rest)? } else { (Default::default(), rest) };
            let ((lease_extension, homes), rest): ((_, _), _) =
                if format >= FORMAT_6 { postcard::take_from_bytes(rest)? } else { (Default::default(), rest) };
            let state = state.with(since_one).with_eight(since_eight).with_quotas(quotas);
            (State { reassignments, receipts, impairments, declarers, lease_extension, homes, ..state }, rest)
        }
        other => return Err(SnapshotError::UnknownFormat(other.map(|(format, _)| *format))),
    };
    Ok((state.indexed(), rest))
}
