//! Changes of single policies, together with the parameters that hold them as they were written.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_policy::Policy;

use super::State;
use super::outcome::{Change, Outcome};
use super::parameters::ParameterKey;
use super::policies::{OPERATOR_POLICY_COMPONENT, POLICY_COMPONENT};
use super::refusal::Refusal;

/// A change of the policies. It leaves the policies that it does not name as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    /// The policies to create or replace, each as it was written in JSON. A policy file's policies have no such form.
    pub set: Vec<(Policy, Option<String>)>,
    /// The policies to remove.
    pub remove: Removal,
}

/// The policies that a [`PolicyChange`] removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// No policy.
    #[default]
    None,
    /// The policy with this [`key`], if it exists.
    One(ParameterKey),
    /// All policies that the change does not set.
    Others,
}

/// The key that identifies a policy, and the parameter with its written form.
#[must_use]
pub fn key(vhost: &str, name: &str, operator: bool) -> ParameterKey {
    let component = if operator { OPERATOR_POLICY_COMPONENT } else { POLICY_COMPONENT };
    ParameterKey { component: component.to_owned(), vhost: vhost.to_owned(), name: name.to_owned() }
}

/// The [`key`] of a policy.
#[must_use]
pub fn key_of(policy: &Policy) -> ParameterKey {
    key(&policy.vhost, &policy.name, policy.operator)
}

impl PolicyChange {
    fn removes(&self, key: &ParameterKey) -> bool {
        match &self.remove {
            Removal::None => false,
            Removal::One(removed) => removed == key,
            Removal::Others => true,
        }
    }

    /// The change without the settings that a catalog of this version does not store.
    #[must_use]
    pub fn for_version(self, version: u32) -> Self {
        let set = self.set.into_iter().map(|(policy, written)| (policy.for_version(version), written));
        Self { set: set.collect(), ..self }
    }

    /// All policies after the change; `None` if they stay as they are. The first change always has a result, so that
    /// the revision shows that policies were applied.
    #[must_use]
    pub fn result(&self, catalog: &State) -> Option<Vec<Policy>> {
        let before: BTreeMap<_, _> = catalog.policies.iter().map(|policy| (key_of(policy), policy.clone())).collect();
        let mut after = before.clone();
        after.retain(|key, _| !self.removes(key));
        after.extend(self.set.iter().map(|(policy, _)| (key_of(policy), policy.clone().for_version(catalog.version))));
        (after != before || catalog.policies.revision() == 0).then(|| after.into_values().collect())
    }

    /// The parameters that the change sets, with their values.
    pub fn written(&self) -> impl Iterator<Item = (ParameterKey, &str)> {
        self.set.iter().filter_map(|(policy, written)| Some((key_of(policy), written.as_deref()?)))
    }

    /// The existing parameters that the change clears. If they stayed, a policy file's policies of the same names would
    /// be deleted with their vhost.
    #[must_use]
    pub fn superseded(&self, catalog: &State) -> Vec<ParameterKey> {
        let set: BTreeMap<_, _> =
            self.set.iter().map(|(policy, written)| (key_of(policy), written.is_none())).collect();
        let is_superseded = |key: &&ParameterKey| set.get(key).copied().unwrap_or_else(|| self.removes(key));
        catalog.written_policies().filter(is_superseded).cloned().collect()
    }
}

impl State {
    pub(super) fn change_policies(
        &mut self,
        change: &PolicyChange,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        // This is the only refusal, so the change is applied completely or not at all.
        change.written().try_for_each(|(key, _)| self.vhost(&key.vhost).map(drop))?;
        if let Some(policies) = change.result(self) {
            self.apply_policies(self.policies.revision().saturating_add(1), &policies, changes)?;
        }
        for key in change.superseded(self) {
            self.clear_parameter(&key, changes)?;
        }
        for (key, written) in change.written() {
            self.set_parameter(&key, written, changes)?;
        }
        Ok(Outcome::Done)
    }
}
