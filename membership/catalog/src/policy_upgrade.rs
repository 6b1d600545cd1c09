//! Completes the policies of earlier releases from their written form, when the cluster reaches a new version. This
//! concerns the individually set policies. The nodes with a policy file apply theirs again.

use serde_json::{Map, Value};
use warren_policy::{Policy, typed_keys};

use super::State;
use super::outcome::Change;
use super::policy_change::key_of;

impl State {
    /// Activates `dead-letter-strategy`, which versions before 8 accepted without effect.
    pub(super) fn activate_dead_letter_strategy(&mut self, changes: &mut Vec<Change>) {
        self.upgrade_policies(changes, |policy, written| {
            let Some(written) = written else { return };
            let keeps = written.get("dead-letter-strategy").is_some_and(|strategy| strategy == "at-least-once");
            policy.keeps_dead_letters = keeps && !policy.operator;
        });
    }

    /// Records the keys that decide about matching, which versions before 11 did not store. It also removes the
    /// `expires` of 1 ms that they made of a 0, unless a 1 was provably written. Every policy keeps Warren's rule for
    /// matching.
    pub(super) fn record_typed_keys(&mut self, changes: &mut Vec<Change>) {
        self.upgrade_policies(changes, |policy, written| {
            policy.typed_keys.extend(typed_keys(written.into_iter().flat_map(Map::keys)));
            let is_intended = written.and_then(|keys| keys.get("expires")).is_some_and(|millis| millis == 1);
            if policy.limits.expires == Some(1) && !is_intended {
                policy.limits.expires = None;
                policy.typed_keys.remove("expires");
            }
        });
    }

    /// Calls `upgrade` for each policy, with its written definition if it has one.
    fn upgrade_policies(
        &mut self,
        changes: &mut Vec<Change>,
        upgrade: impl Fn(&mut Policy, Option<&Map<String, Value>>),
    ) {
        let mut upgraded: Vec<Policy> = self.policies.iter().cloned().collect();
        for policy in &mut upgraded {
            let written = self.parameters.get(&key_of(policy));
            let written = written.and_then(|text| serde_json::from_str::<Value>(text).ok()).unwrap_or_default();
            upgrade(policy, written["definition"].as_object());
        }
        if !upgraded.iter().eq(self.policies.iter()) {
            self.replace_policies(upgraded, changes);
        }
    }
}
