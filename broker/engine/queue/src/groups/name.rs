//! The name of a group. Short names, such as UUIDs, need no allocation.

use serde::{Deserialize, Serialize};

const INLINE: usize = 38;
/// Longer names are truncated to this many bytes.
const MAX: usize = 255;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<u8>", into = "Vec<u8>")]
pub(crate) enum Name {
    Inline(u8, [u8; INLINE]),
    Boxed(Box<[u8]>),
}

impl Name {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Self::Boxed(bytes) => bytes,
        }
    }
}

impl From<&[u8]> for Name {
    fn from(name: &[u8]) -> Self {
        if name.len() > INLINE {
            return Self::Boxed(name[..name.len().min(MAX)].into());
        }
        let mut bytes = [0; INLINE];
        bytes[..name.len()].copy_from_slice(name);
        Self::Inline(name.len() as u8, bytes)
    }
}

impl From<Vec<u8>> for Name {
    fn from(name: Vec<u8>) -> Self {
        Self::from(&name[..])
    }
}

impl From<Name> for Vec<u8> {
    fn from(name: Name) -> Self {
        name.as_bytes().to_vec()
    }
}
