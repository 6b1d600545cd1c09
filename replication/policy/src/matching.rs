//! The two rules for a policy with a key that a queue's type lacks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::definition::Definition;
use super::keys::policy_key;
use super::{MinInSync, Mode, Policy, QueueType};

/// Whether a policy matches a queue whose type lacks one of its keys in RabbitMQ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Matching {
    /// The policy matches, and its keys apply as far as the type supports them in Warren.
    #[default]
    Warren,
    /// The policy does not match, so the next one applies.
    RabbitMq,
}

impl Matching {
    /// The name in policies and options.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Warren => "warren",
            Self::RabbitMq => "rabbitmq",
        }
    }

    /// The rule with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Warren, Self::RabbitMq].into_iter().find(|matching| matching.name() == name)
    }
}

/// Those of these keys that some type of queue lacks in RabbitMQ.
#[must_use]
pub fn typed_keys<'a>(keys: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    let is_typed = |name: &&String| QueueType::ALL.into_iter().any(|kind| is_foreign(name, kind));
    keys.into_iter().filter(is_typed).cloned().collect()
}

fn is_foreign(name: &str, kind: QueueType) -> bool {
    policy_key(name).is_some_and(|key| key.is_foreign_to(kind))
}

impl Policy {
    /// Whether it applies to queues of this type whose names match its pattern.
    #[must_use]
    pub fn applies_to(&self, kind: QueueType) -> bool {
        self.applies_under(self.matching, kind)
    }

    /// Whether it would apply to such queues under this rule.
    #[must_use]
    pub fn applies_under(&self, matching: Matching, kind: QueueType) -> bool {
        match matching {
            // Operator policies for exchanges apply to queues too. Earlier releases do that, and all nodes must agree.
            Matching::Warren => self.apply_to.includes(kind) || self.operator && self.apply_to.includes_exchanges(),
            Matching::RabbitMq => self.apply_to.includes(kind) && self.foreign_key(kind).is_none(),
        }
    }

    /// The first of its keys that queues of this type lack in RabbitMQ.
    #[must_use]
    pub fn foreign_key(&self, kind: QueueType) -> Option<String> {
        let first = |keys: &BTreeSet<String>| keys.iter().find(|name| is_foreign(name, kind)).cloned();
        if self.matching == Matching::Warren && self.typed_keys.is_empty() {
            // An earlier release may have stored the policy, without its keys.
            return first(&typed_keys(self.evident_definition().keys()));
        }
        first(&self.typed_keys)
    }

    /// The policy without its rule for matching, and without the keys that the rule examines.
    #[must_use]
    pub fn without_matching(&self) -> Self {
        Self { matching: Matching::default(), typed_keys: BTreeSet::new(), ..self.clone() }
    }

    /// The keys that its settings prove. Most modes can be written without any of RabbitMQ's keys.
    pub(super) fn evident_definition(&self) -> Definition {
        let has_ha_mode = match &self.mode {
            Some(Mode::Mirror(mirror)) => {
                mirror.min_in_sync == MinInSync::Count(1) && !self.allows_single_copy && !self.operator
            }
            _ => false,
        };
        if has_ha_mode { self.definition() } else { Self { mode: None, ..self.clone() }.definition() }
    }
}
