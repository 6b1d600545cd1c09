//! Imports policies and parameters.

use serde_json::{Map, Value};
use warren_broker::authorization::Principal;
use warren_broker::authorization::owned::Owned;
use warren_catalog::{Capability, Command, ParameterKey, PolicyChange, Removal};
use warren_links::ParameterError;
use warren_policy::{Matching, Policy, QueueType};
use warren_service::globals;

use super::{EntryError, Import, NAMED, Step};
use crate::error::InputError;
use crate::fields::{Body, Field, Kind, required};
use crate::location::Location;
use crate::{native, notes, parameters, policies};

const PARAMETER: &[Field] = &[required("component", Kind::Text, ""), NAMED, required("value", Kind::Any, "")];
const GLOBAL: &[Field] = &[NAMED, required("value", Kind::Any, "")];

pub(super) fn is_operators(parameter: &Map<String, Value>) -> bool {
    parameter.get("component").is_some_and(|component| component == policies::OPERATORS)
}

impl Import {
    pub(super) fn global_parameter(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let body = Body::of(row, GLOBAL)?;
        let name = body.text_or_empty("name");
        let value = body.any("value");
        if name == globals::CLUSTER_NAME {
            if !value.is_string() && !value.is_null() {
                self.warn(location, format!("skipped: `value` is {value}, expected a string"));
                return Ok(());
            }
            let is_empty = body.text_or_empty("value").is_empty();
            if is_empty || globals::all(&self.trial, &self.cluster).get(name) == Some(&value) {
                return Ok(());
            }
        }
        match name {
            // Every cluster has its own.
            globals::CLUSTER_ID => {}
            _ if !self.trial.supports(Capability::GlobalParameters) => {
                self.note(location, "skipped: requires all nodes to run this version of Warren")
            }
            _ => self.stage(location, Command::SetParameter { key: globals::key(name), value: value.to_string() }),
        }
        Ok(())
    }

    pub(super) fn policy(
        &mut self,
        mut row: Map<String, Value>,
        operator: bool,
        location: Location,
    ) -> Result<(), EntryError> {
        let vhost = self.vhost(&row)?;
        self.correct_policy(&mut row, location);
        if self.is_own_export {
            self.adopt_own_policy(&mut row, location);
        }
        let native = native::read(&row)?;
        self.respell(row.get_mut("pattern"), location);
        self.respell(row.get_mut("definition").and_then(|keys| keys.get_mut("federation-upstream-pattern")), location);
        let body = Body::of(row, &[&[NAMED], policies::FIELDS].concat())?;
        let name = body.text_or_empty("name").to_owned();
        let key = policies::key(&vhost, &name, operator);
        if let Some(native) = native {
            let mut native = Policy { vhost: vhost.clone(), name: name.clone(), operator, ..native };
            native.limits.expires.take_if(|millis| *millis == 0);
            // The readable fields may have been edited since the export.
            let (edited, written) = policies::read(&vhost, &name, operator, &body)?;
            let mut policy = policies::merge(&native, policies::derived(&native), edited).map_err(InputError::from)?;
            policy.matching = policies::named_matching(&body)?.unwrap_or(native.matching);
            // Like all policies of a policy file, it needs no parameter with its written form.
            let is_derived = body.object("definition") == policies::derived(&policy);
            let written = (!is_derived).then(|| Value::Object(written).to_string());
            match self.trial.policies().iter().any(|known| *known == policy) {
                true => self.policies.remove(&key),
                false => self.policies.insert(key, (policy, written)),
            };
            return Ok(());
        }
        let wanted = policies::Wanted::read_from(self.matching, &self.trial, (&vhost, &name), operator, &body)?;
        // A policy that has lost its only key in an upgrade still keeps the next policy from applying.
        let wanted = if self.is_own_export { wanted } else { wanted.unless_empty(&body)? };
        if let Ok(definition) = serde_json::from_value(body.any("definition")) {
            for (key, meaning) in notes::of_policy(&definition, &wanted.policy) {
                self.note(location, format!("`{key}`: {meaning}"));
            }
        }
        let is_decided = self.is_own_export || policies::named_matching(&body)?.is_some();
        if !is_decided && self.matching == Matching::RabbitMq && wanted.policy.matching == Matching::Warren {
            self.note_kept_matching(&wanted.policy, location);
        }
        match wanted.is_in_effect(&self.trial) {
            true => self.policies.remove(&key),
            false => self.policies.insert(key, wanted.into_entry()),
        };
        Ok(())
    }

    /// Prepares a policy that Warren has exported.
    fn adopt_own_policy(&mut self, row: &mut Map<String, Value>, location: Location) {
        let matching = row.remove(native::EXPORTED_MATCHING).unwrap_or_else(|| Matching::Warren.name().into());
        row.entry(policies::MATCHING).or_insert(matching);
        let Some(Value::Object(definition)) = row.get_mut("definition") else { return };
        if definition.get("expires").is_some_and(|millis| millis == 0) {
            definition.remove("expires");
            self.warn(location, "`expires` is 0, which would delete unused queues immediately: the key is skipped");
        }
    }

    /// Reports a policy of RabbitMQ that follows Warren's rule for matching, if that makes a difference.
    fn note_kept_matching(&mut self, policy: &Policy, location: Location) {
        let differs = |kind: &QueueType| policy.applies_to(*kind) != policy.applies_under(Matching::RabbitMq, *kind);
        let kinds: Vec<&str> = QueueType::ALL.into_iter().filter(differs).map(QueueType::plural).collect();
        if !kinds.is_empty() {
            let kinds = kinds.join(" and ");
            self.note(
                location,
                format!("keeps Warren's rule for matching, so unlike in RabbitMQ it applies to {kinds}"),
            );
        }
    }

    /// Sets the policies that have changed, all in one step.
    pub(super) fn put_policies(&mut self) {
        let change =
            PolicyChange { set: std::mem::take(&mut self.policies).into_values().collect(), remove: Removal::None };
        let location = Location { kind: "policies", index: None };
        if !change.set.is_empty() && self.try_out(location, &Command::ChangePolicies(change.clone())) {
            self.push(Step::Policies(change));
        }
    }

    /// Reads a parameter that holds an operator policy.
    pub(super) fn operators_policy(&mut self, row: &Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let mut policy = row.get("value").and_then(Value::as_object).cloned().unwrap_or_default();
        for key in ["name", "vhost"] {
            policy.insert(key.to_owned(), row.get(key).cloned().unwrap_or_default());
        }
        policy.extend(row.get_key_value(native::EXPORTED_MATCHING).map(|(key, rule)| (key.clone(), rule.clone())));
        self.policy(policy, true, location)
    }

    pub(super) fn parameter(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        if is_operators(&row) {
            return Ok(());
        }
        let owner = row.get("owner").cloned().map(serde_json::from_value::<Principal>).transpose();
        let owner = owner.map_err(EntryError::Owner)?;
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, PARAMETER)?;
        let component = body.text_or_empty("component");
        let value = body.any("value");
        if component == parameters::VHOST_LIMITS {
            self.limits.push((location, vhost, value.as_object().cloned().unwrap_or_default()));
            return Ok(());
        }
        let key = ParameterKey { component: component.to_owned(), vhost, name: body.text_or_empty("name").to_owned() };
        if key.component == warren_catalog::links::SHOVEL_POSITION {
            // A shovel that has a position here has moved on since the backup.
            if self.trial.supports(Capability::ResumedLinks) && self.trial.parameters().get(&key).is_none() {
                self.stage(location, Command::SetParameter { key, value: value.to_string() });
            }
            return Ok(());
        }
        match warren_links::check(&self.cluster, &key, &value) {
            Err(ParameterError::Invalid(error)) if error.is_accepted_by_rabbitmq() => {
                self.warn(location, format!("skipped {component} '{}': {error}", key.name));
                return Ok(());
            }
            checked => checked.map_err(EntryError::value)?,
        }
        for name in warren_links::ignored_uri_parameters(&value) {
            self.note(location, format!("the URI parameter `{name}` has no effect, as in RabbitMQ"));
        }
        // An unchanged link keeps its owner. A new one without an owner is the operator's, like the file.
        let current = self.trial.parameters().get(&key).map(Owned::parse).filter(|current| current.value == value);
        let owner = owner.or_else(|| current.map_or(Some(Principal::Operator), |current| current.owner));
        let value = Owned { owner, value }.to_stored(&self.trial);
        if self.trial.parameters().get(&key) != Some(value.as_str()) {
            self.stage(location, Command::SetParameter { key, value });
        }
        Ok(())
    }
}
