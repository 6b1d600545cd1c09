//! Runtime parameters: settings of broker components that can be changed while the broker runs,
//! like those of RabbitMQ's `set_parameter`. Each has a component, a vhost and a name. The catalog
//! stores the value as JSON text. The component checks the value before it is proposed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::outcome::{Change, Outcome};
use super::refusal::Refusal;
use super::{Capability, State};
use super::{links, pause};

/// The key of a parameter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ParameterKey {
    /// The component, such as `shovel` or `federation-upstream`.
    pub component: String,
    /// The vhost; empty if the parameter belongs to the whole cluster.
    pub vhost: String,
    /// Its name.
    pub name: String,
}

/// All runtime parameters, with a revision by which observers detect changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters {
    revision: u64,
    values: BTreeMap<ParameterKey, String>,
}

impl Parameters {
    /// Increases whenever a parameter is set or cleared.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The value of a parameter as JSON text.
    #[must_use]
    pub fn get(&self, key: &ParameterKey) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// All parameters, ordered by component, vhost and name.
    pub fn iter(&self) -> impl Iterator<Item = (&ParameterKey, &str)> {
        self.values.iter().map(|(key, value)| (key, value.as_str()))
    }

    /// The parameters of one component.
    pub fn of<'a>(&'a self, component: &'a str) -> impl Iterator<Item = (&'a ParameterKey, &'a str)> {
        self.iter().filter(move |(key, _)| key.component == component)
    }

    fn changed(&mut self, changes: &mut Vec<Change>) {
        self.revision += 1;
        changes.push(Change::Parameters);
    }
}

impl State {
    /// The runtime parameters.
    #[must_use]
    pub const fn parameters(&self) -> &Parameters {
        &self.parameters
    }

    pub(super) fn set_parameter(
        &mut self,
        key: &ParameterKey,
        value: &str,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        // Since version 2, parameters of the whole cluster have an empty vhost.
        if !self.supports(Capability::GlobalParameters) || !key.vhost.is_empty() {
            self.vhost(&key.vhost)?;
        }
        let paused = self.paused_by(key)?;
        if self.parameters.get(key) != Some(value) {
            changes.extend(paused);
            let followed_4_3 = self.follows_4_3();
            self.parameters.values.insert(key.clone(), value.to_owned());
            self.parameters.changed(changes);
            if self.affects_rules(key) {
                self.report_semantics(followed_4_3, changes);
                self.create_event_exchanges(changes);
                self.replan_all(changes);
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn clear_parameter(
        &mut self,
        key: &ParameterKey,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let followed_4_3 = self.follows_4_3();
        if self.parameters.values.remove(key).is_none() {
            return Err(Refusal::UnknownParameter(Box::new(key.clone())));
        }
        if key.component == links::SHOVEL && self.supports(Capability::ResumedLinks) {
            let position = ParameterKey { component: links::SHOVEL_POSITION.to_owned(), ..key.clone() };
            self.parameters.values.remove(&position);
        }
        changes.extend(self.paused_by(key).unwrap_or_default());
        self.parameters.changed(changes);
        if self.affects_rules(key) {
            self.report_semantics(followed_4_3, changes);
            self.replan_all(changes);
        }
        Ok(Outcome::Done)
    }

    /// Ends the pause of a queue that is being deleted, so that a later queue of that name is not paused.
    pub(super) fn clear_pause(&mut self, vhost: &str, queue: &str, changes: &mut Vec<Change>) {
        if self.supports(Capability::Pauses) && self.parameters.values.remove(&pause::key(vhost, queue)).is_some() {
            self.parameters.changed(changes);
        }
    }

    /// Deletes the parameters of a vhost that is being deleted.
    pub(super) fn clear_parameters_of(&mut self, vhost: &str, changes: &mut Vec<Change>) {
        let before = self.parameters.values.len();
        self.parameters.values.retain(|key, _| key.vhost != vhost);
        if self.parameters.values.len() < before {
            self.parameters.changed(changes);
        }
    }
}
