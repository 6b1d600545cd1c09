//! Message groups: which part of a message names its group, and the hash that identifies the group.

use std::borrow::Cow;
use std::fmt;
use std::hash::Hasher;

use fnv::FnvHasher;
use serde::{Deserialize, Serialize};

use crate::block::Row;
use crate::{Codec, Message, envelope};

/// The header that a bare message has instead of [`crate::Envelope::group`].
pub const GROUP_HEADER: &str = "x-group-id";

/// The part of a message that names its group. Policies store it, so new variants must come last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupKey {
    /// The envelope's group, which AMQP 0-9-1 publishers set with [`GROUP_HEADER`].
    #[default]
    Id,
    /// The header with this name.
    Header(String),
    /// The routing key.
    RoutingKey,
}

impl GroupKey {
    /// Parses `routing-key` or `header:NAME`, where the name has 1 to 255 bytes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("header:") {
            Some(GROUP_HEADER) => Some(Self::Id),
            Some(name) => (1..=255).contains(&name.len()).then(|| Self::Header(name.to_owned())),
            None => (text == "routing-key").then_some(Self::RoutingKey),
        }
    }
}

impl fmt::Display for GroupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => write!(f, "header:{GROUP_HEADER}"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::RoutingKey => f.write_str("routing-key"),
        }
    }
}

/// The hash that identifies the group with this name. It selects the group's partition, so it must never
/// change. Two names with the same hash form one group, which costs parallelism but not order.
#[must_use]
pub fn group_hash(name: &[u8]) -> u64 {
    let mut fnv = FnvHasher::default();
    fnv.write(name);
    // FNV alone distributes similar names poorly, so the bits are mixed as in SplitMix64.
    let mix = |hash: u64, shift: u32| hash ^ (hash >> shift);
    mix(mix(mix(fnv.finish(), 30).wrapping_mul(0xbf58_476d_1ce4_e5b9), 27).wrapping_mul(0x94d0_49bb_1331_11eb), 31)
}

impl dyn Codec {
    /// The name of a message's group. An integer header counts as its decimal digits. `None` if the value is
    /// missing, empty or of another type.
    #[must_use]
    pub fn group_name<'a>(&self, key: &GroupKey, message: &Row<'a>) -> Option<Cow<'a, [u8]>> {
        let name = match key {
            GroupKey::RoutingKey => Cow::Borrowed(message.routing_key),
            GroupKey::Id => Cow::Borrowed(envelope::group(message.envelope)?),
            GroupKey::Header(name) => self.header(message, name)?,
        };
        Some(name).filter(|name| !name.is_empty())
    }

    /// The [`group_hash`] of a message; `None` if it has no group.
    #[must_use]
    pub fn group_hash(&self, key: &GroupKey, message: &Message) -> Option<u64> {
        self.group_name(key, &message.row()).map(|name| group_hash(&name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_group_never_changes() {
        assert_eq!(group_hash(b"customer-7"), 0x9749_585e_a136_30d6);
    }

    #[test]
    fn keys_are_parsed_as_they_are_displayed() {
        for key in [GroupKey::Id, GroupKey::Header("tenant".into()), GroupKey::RoutingKey] {
            assert_eq!(GroupKey::parse(&key.to_string()), Some(key));
        }
        assert_eq!(["header:", "tenant", ""].map(GroupKey::parse), [None, None, None]);
    }
}
