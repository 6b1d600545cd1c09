//! The prefix of a group's name that is stored inline. It covers short names, such as UUIDs.

use serde::{Deserialize, Serialize};
use warren_ranges::Element;

/// The maximum length of a [`Prefix`].
pub(super) const PREFIX_BYTES: usize = 38;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<u8>", into = "Vec<u8>")]
pub(super) struct Prefix(u8, [u8; PREFIX_BYTES]);

impl Prefix {
    pub(super) fn of(name: &[u8]) -> Self {
        let mut bytes = [0; PREFIX_BYTES];
        let len = name.len().min(PREFIX_BYTES);
        bytes[..len].copy_from_slice(&name[..len]);
        Self(len as u8, bytes)
    }
}

impl Element for Prefix {
    const BYTES: usize = 1 + PREFIX_BYTES;

    fn encode(self, to: &mut [u8]) {
        (self.0, self.1).encode(to);
    }

    fn decode(from: &[u8]) -> Self {
        let (len, bytes) = Element::decode(from);
        Self(len, bytes)
    }
}

impl From<Vec<u8>> for Prefix {
    fn from(name: Vec<u8>) -> Self {
        Self::of(&name)
    }
}

impl From<Prefix> for Vec<u8> {
    fn from(Prefix(len, bytes): Prefix) -> Self {
        bytes[..usize::from(len)].to_vec()
    }
}
