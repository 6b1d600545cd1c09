//! The policy keys `message-groups`, `message-group-key` and `partitions`.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use warren_message::GroupKey;

use super::definition::{PolicySettings, Setting};
use super::{ApplyTo, Link};

/// The valid numbers of partitions.
pub const PARTITIONS: RangeInclusive<u32> = 1..=256;

/// How a queue distributes its messages over consumers and partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Distribution {
    /// Whether the messages of a group are delivered one at a time, in publish order.
    pub message_groups: Option<bool>,
    /// The part of a message that names its group.
    pub group_key: Option<GroupKey>,
    /// The number of partitions, within [`PARTITIONS`].
    pub partitions: Option<u32>,
}

/// A key and the problem with it.
type Fault = (&'static str, String);

impl Distribution {
    /// Validates the values as they are written.
    pub(super) fn new(message_groups: Option<bool>, key: Option<&str>, partitions: Option<i64>) -> Result<Self, Fault> {
        let group_key = key.map(|key| {
            let problem = || format!("is {key:?}, expected \"routing-key\" or \"header:NAME\"");
            GroupKey::parse(key).ok_or_else(|| ("message-group-key", problem()))
        });
        let partitions = partitions.map(|count| {
            let problem = || format!("is {count}, expected {} to {}", PARTITIONS.start(), PARTITIONS.end());
            let valid = u32::try_from(count).ok().filter(|count| PARTITIONS.contains(count));
            valid.ok_or_else(|| ("partitions", problem()))
        });
        Ok(Self { message_groups, group_key: group_key.transpose()?, partitions: partitions.transpose()? })
    }

    /// Rejects combinations with the policy's other settings that cannot be honoured.
    pub(super) fn check(&self, policy: &PolicySettings, apply_to: ApplyTo) -> Result<(), Fault> {
        let fault = |key, problem: &str| Err((key, problem.to_owned()));
        let has_groups = self.message_groups == Some(true);
        let has_partitions = self.partitions.is_some_and(|count| count > 1);
        match self.listed().next() {
            Some((key, _)) if matches!(apply_to, ApplyTo::Exchanges | ApplyTo::Streams) => {
                fault(key, "applies only to classic and quorum queues")
            }
            _ if has_groups && matches!(policy.link, Some(Link::Sites(_))) => {
                fault("message-groups", "cannot be combined with \"multi-active\": sites do not share an order")
            }
            _ if has_groups && policy.prepared.is_some() => {
                fault("message-groups", "cannot be combined with `prepared`: set it on the target queue")
            }
            _ if has_partitions && matches!(policy.link, Some(Link::Sites(_))) => {
                fault("partitions", "cannot be combined with \"multi-active\": sites share whole queues")
            }
            _ if has_partitions && policy.prepared.is_some() => {
                fault("partitions", "cannot be combined with `prepared`: set it on the target queue")
            }
            _ => Ok(()),
        }
    }

    /// Whether no key is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The key of the message groups; `None` if groups are not enabled.
    #[must_use]
    pub fn enabled_key(&self) -> Option<GroupKey> {
        (self.message_groups == Some(true)).then(|| self.group_key.clone().unwrap_or_default())
    }

    /// The keys that are set, with their values.
    pub fn listed(&self) -> impl Iterator<Item = (&'static str, Setting)> {
        let settings = [
            ("message-groups", self.message_groups.map(Setting::Flag)),
            ("message-group-key", self.group_key.as_ref().map(|key| Setting::Text(key.to_string()))),
            ("partitions", self.partitions.map(|count| Setting::Number(count.into()))),
        ];
        settings.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}
