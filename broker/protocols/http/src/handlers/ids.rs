//! Short identifiers in responses.

/// The 32-bit FNV-1a hash. Tools store the identifiers, so it cannot become the 64-bit one of the `fnv` crate.
pub(crate) fn hash(bytes: impl IntoIterator<Item = u8>) -> u32 {
    bytes.into_iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
