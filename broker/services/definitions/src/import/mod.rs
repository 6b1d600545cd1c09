//! Turns definitions into commands for the catalog. They are tried on a copy of the catalog first:
//! this finds all errors in one pass, by the catalog's own rules, before anything is changed.
//!
//! An entry that RabbitMQ skips is skipped here too, with a note, so that the same file starts both brokers.

mod access;
mod apply;
mod defects;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod matching_tests;
mod overwritten;
mod settings;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use serde_json::{Map, Value, json};
use warren_broker::monitoring::events;
use warren_catalog::{Command, Owner, ParameterKey, Pattern, Refusal, State, Subject};
use warren_http_client::model::{EXPORT_WARNINGS, Imported, Remark};
use warren_policy::{Matching, Policy};
use warren_service::Cluster;
use warren_types::Process;

use crate::error::{ImportError, InputError};
use crate::export::EXPORTED_BY;
use crate::fields::{Field, Kind, required};
use crate::limits;
use crate::location::{Location, Locations};
use apply::Step;
pub use apply::refresh;
use defects::UnboundTopics;
use settings::is_operators;

/// The lists in a file, in the order in which they are imported.
const KINDS: [&str; 10] = [
    "global_parameters",
    "vhosts",
    "users",
    "permissions",
    "topic_permissions",
    "policies",
    "exchanges",
    "queues",
    "bindings",
    // Parameters come last, because shovels and federation start to work immediately.
    "parameters",
];

const NAMED: Field = required("name", Kind::Text, "its name");

/// An error in one entry of a file. It is reported with the entry's location.
#[derive(Debug, thiserror::Error)]
enum EntryError {
    #[error(transparent)]
    Input(#[from] InputError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("virtual host '{0}' does not exist")]
    UnknownVhost(String),
    #[error("invalid `owner`: {0}")]
    Owner(serde_json::Error),
    /// A password, pattern or link was rejected by the component that owns its format.
    #[error("{0}")]
    Value(Box<dyn Error + Send + Sync>),
}

impl EntryError {
    fn value(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Value(error.into())
    }
}

/// Imports a file unless it has errors, as a new cluster does at its first start.
///
/// # Errors
/// The file has errors, or the catalog is unavailable.
pub async fn load(cluster: &dyn Cluster, text: String) -> Result<Imported, ImportError> {
    let import = Import::prepare(cluster, text, None).await?;
    import.check()?;
    import.apply(cluster, events::BROKER).await
}

/// Definitions that were validated against a copy of the catalog, and are ready to be applied.
pub struct Import {
    locations: Locations,
    /// The changes for the cluster, in phases. Within a phase their order does not matter.
    phases: Vec<Vec<Step>>,
    report: Imported,
    trial: State,
    /// The objects that earlier entries have set, so that a repeated entry does not count as overwriting one.
    written: BTreeSet<String>,
    /// The policies that differ from those in effect, each with its written form.
    policies: BTreeMap<ParameterKey, (Policy, Option<String>)>,
    /// The owner as whom queues and exchanges are declared.
    owner: Owner,
    /// The processes that the trial may place replicas on.
    live: Vec<Process>,
    cluster: String,
    only: Option<String>,
    /// Warren exported the file, so its patterns and queue types mean what they mean here.
    is_own_export: bool,
    /// The rule for matching of the file's policies that name none.
    matching: Matching,
    /// Whether passwords get SCRAM verifiers.
    for_scram: bool,
    /// Limits of vhosts. They come last, so that they do not keep out what is imported.
    limits: Vec<(Location, String, Map<String, Value>)>,
    /// These wait for the file's exchanges.
    unbound_topics: Vec<UnboundTopics>,
    /// The commands for fields of new queues, which must follow their declarations.
    of_new_queues: Vec<(Location, &'static str, Command)>,
}

impl Import {
    /// Parses definitions and tries them. With `only`, everything is imported into that vhost.
    ///
    /// # Errors
    /// The text is not a JSON object.
    pub async fn prepare(cluster: &dyn Cluster, text: String, only: Option<&str>) -> Result<Self, ImportError> {
        let text = text.trim_start_matches('\u{feff}');
        let parsed: Value = serde_json::from_str(text).map_err(|error| ImportError::NotJson(error.to_string()))?;
        let Value::Object(mut all) = parsed else { return Err(ImportError::NotJson("expected an object".to_owned())) };
        let trial = cluster.catalog().clone();
        let owner = Owner { process: cluster.process(), connection: 0 };
        let is_own_export =
            all.get("explanation").and_then(Value::as_str).is_some_and(|by| by.starts_with(EXPORTED_BY));
        let has_version = ["rabbit_version", "rabbitmq_version"].into_iter().any(|field| all.contains_key(field));
        let matching = if has_version { Matching::RabbitMq } else { trial.policy_matching() };
        let mut plan = Self {
            locations: Locations::of(text),
            phases: Vec::new(),
            report: Imported::default(),
            trial,
            written: BTreeSet::new(),
            policies: BTreeMap::new(),
            owner,
            live: cluster.live(),
            cluster: cluster.configured_name().to_owned(),
            only: only.map(str::to_owned),
            is_own_export,
            matching,
            for_scram: warren_broker::auth::scram::is_enabled(cluster),
            limits: Vec::new(),
            unbound_topics: Vec::new(),
            of_new_queues: Vec::new(),
        };
        // RabbitMQ exports operator policies among the parameters.
        let operators: Vec<(usize, Map<String, Value>)> = match all.get("parameters") {
            Some(Value::Array(rows)) => {
                let objects =
                    rows.iter().enumerate().filter_map(|(index, row)| Some((index, row.as_object()?.clone())));
                objects.filter(|(_, row)| is_operators(row)).collect()
            }
            _ => Vec::new(),
        };
        for kind in KINDS {
            if only.is_some()
                && ["global_parameters", "vhosts", "users", "permissions", "topic_permissions"].contains(&kind)
            {
                continue;
            }
            plan.phases.push(Vec::new());
            let rows = match all.remove(kind) {
                None | Some(Value::Null) => Vec::new(),
                Some(Value::Array(rows)) => rows,
                Some(_) => {
                    plan.reject(Location { kind, index: None }, "expected a list");
                    continue;
                }
            };
            for (index, row) in rows.into_iter().enumerate() {
                let location = Location { kind, index: Some(index) };
                let row = if kind == "vhosts" && row.is_string() { json!({"name": row}) } else { row };
                let Value::Object(row) = row else {
                    plan.reject(location, "expected an object");
                    continue;
                };
                let Some(row) = plan.correct(row, location) else { continue };
                if let Err(error) = plan.entry(kind, row, location).await {
                    plan.reject(location, &error.to_string());
                }
            }
            if kind == "policies" {
                for (index, row) in &operators {
                    let location = Location { kind: "parameters", index: Some(*index) };
                    if let Err(error) = plan.operators_policy(row, location) {
                        plan.reject(location, &error.to_string());
                    }
                }
                plan.put_policies();
            }
        }
        plan.note_unknown_lists(&all);
        plan.next_phase();
        plan.complete_queues();
        plan.bind_topic_permissions();
        for (location, vhost, wanted) in std::mem::take(&mut plan.limits) {
            if let Err(error) = plan.limit(vhost, wanted, location) {
                plan.reject(location, &error.to_string());
            }
        }
        Ok(plan)
    }

    /// Checks that all entries are valid.
    ///
    /// # Errors
    /// [`ImportError::Invalid`] with every invalid entry.
    pub fn check(&self) -> Result<(), ImportError> {
        if self.report.mistakes.is_empty() { Ok(()) } else { Err(ImportError::Invalid(self.report.mistakes.clone())) }
    }

    /// The invalid entries, warnings, and notes on settings that have another meaning in Warren.
    #[must_use]
    pub fn report(&self) -> &Imported {
        &self.report
    }

    fn remark(&self, location: Location, says: impl Into<String>) -> Remark {
        let (line, column) = self.locations.find(location);
        Remark { line, column, path: location.to_string(), says: says.into() }
    }

    fn note(&mut self, location: Location, says: impl Into<String>) {
        self.report.notes.push(self.remark(location, says));
    }

    /// Reports an entry that is skipped or changed although RabbitMQ imports it as written.
    fn warn(&mut self, location: Location, says: impl Into<String>) {
        self.report.warnings.push(self.remark(location, says));
    }

    /// Reports lists of objects under an unknown key, which is probably misspelled.
    fn note_unknown_lists(&mut self, rest: &Map<String, Value>) {
        let is_known = |key: &str| KINDS.contains(&key) || [EXPORT_WARNINGS, "limits"].contains(&key);
        for (key, _) in rest.iter().filter(|(key, value)| !is_known(key) && value[0].is_object()) {
            let (line, column) = self.locations.of_list(key);
            let says = format!("ignored: expected one of {}", KINDS.join(", "));
            self.report.notes.push(Remark { line, column, path: key.clone(), says });
        }
    }

    /// Gives a pattern in RabbitMQ's file the spelling that has RabbitMQ's meaning here.
    fn respell(&mut self, pattern: Option<&mut Value>, location: Location) {
        // Private-use characters stand in for the variables of topic permissions, which must not be escaped.
        const VARIABLES: [(&str, &str); 2] = [("{username}", "\u{e000}"), ("{vhost}", "\u{e001}")];
        let Some(Value::String(source)) = pattern.filter(|_| !self.is_own_export) else { return };
        let variables = || VARIABLES.into_iter().filter(|_| location.kind == "topic_permissions");
        let masked = variables().fold(source.clone(), |text, (variable, mask)| text.replace(variable, mask));
        if let Some(respelled) = Pattern::respell(&masked) {
            let respelled = variables().fold(respelled, |text, (variable, mask)| text.replace(mask, variable));
            self.note(
                location,
                format!("the pattern `{source}` is stored as `{respelled}` to keep RabbitMQ's meaning"),
            );
            *source = respelled;
        }
    }

    fn reject(&mut self, location: Location, reason: &str) {
        self.report.mistakes.push(self.remark(location, reason));
    }

    /// Applies a command to the copy of the catalog, and keeps it for the cluster if it changes
    /// anything. An existing object with other properties is left unchanged.
    fn stage(&mut self, location: Location, command: Command) {
        if self.try_out(location, &command) {
            self.push(Step::Command(location, Box::new(command)));
        }
    }

    /// Like [`Self::stage`], for a command that keeps parts of its subject. It is computed again when it is applied.
    fn stage_update(
        &mut self,
        location: Location,
        subject: Subject,
        plan: impl Fn(&State) -> Result<Option<Command>, InputError> + Send + Sync + 'static,
    ) -> Result<(), EntryError> {
        if plan(&self.trial)?.is_some_and(|command| self.try_out(location, &command)) {
            // The subject may be created in the current phase.
            self.next_phase();
            self.push(Step::Update(subject, Box::new(plan)));
        }
        Ok(())
    }

    /// Applies a command to the copy of the catalog. Returns whether it changes anything.
    fn try_out(&mut self, location: Location, command: &Command) -> bool {
        if let Err(error) = self.trial.check_pattern_support(command) {
            self.reject(location, &error.to_string());
            return false;
        }
        let targets = overwritten::targets(&self.trial, command);
        match self.trial.apply(command) {
            (Ok(_), changes) if changes.is_empty() => {}
            (Ok(_), _) => {
                for (name, exists) in targets {
                    if self.written.insert(name.clone()) && exists {
                        self.report.overwritten.push(name);
                    }
                }
                return true;
            }
            (Err(refusal @ Refusal::Inequivalent(_)), _) => self.note_inequivalent(location, &refusal),
            (Err(refusal), _) => self.reject(location, &refusal.to_string()),
        }
        false
    }

    fn note_inequivalent(&mut self, location: Location, refusal: &Refusal) {
        self.note(location, format!("already exists and is left unchanged: {refusal}"));
    }

    fn push(&mut self, step: Step) {
        if let Some(phase) = self.phases.last_mut() {
            phase.push(step);
        }
    }

    /// The vhost that a row belongs to.
    fn vhost(&self, row: &Map<String, Value>) -> Result<String, EntryError> {
        let vhost = match &self.only {
            Some(only) => only.clone(),
            None => match row.get("vhost") {
                Some(Value::String(vhost)) => vhost.clone(),
                _ => return Err(InputError::MissingFields(vec!["vhost"]).into()),
            },
        };
        match self.trial.vhost(&vhost) {
            Ok(_) => Ok(vhost),
            Err(_) => Err(EntryError::UnknownVhost(vhost)),
        }
    }

    async fn entry(&mut self, kind: &str, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        match kind {
            "global_parameters" => self.global_parameter(row, location)?,
            "vhosts" => self.virtual_host(row, location)?,
            "users" => self.user(row, location).await?,
            "permissions" => self.permissions(row, location)?,
            "topic_permissions" => self.topic_permissions(row, location)?,
            "policies" => self.policy(row, false, location)?,
            "exchanges" => self.exchange(row, location)?,
            "queues" => self.queue(row, location)?,
            "bindings" => self.binding(row, location)?,
            "parameters" => self.parameter(row, location)?,
            _ => {}
        }
        Ok(())
    }

    fn limit(&mut self, vhost: String, wanted: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        self.trial.vhost(&vhost)?;
        self.stage_update(location, Subject::VhostLimits(vhost.clone()), move |catalog| {
            let before = catalog.vhost(&vhost).map(|vhost| vhost.limits).unwrap_or_default();
            let mut limits = before;
            limits::amend_vhost(&wanted, &mut limits)?;
            catalog.check_quota(limits.quota)?;
            Ok((limits != before).then(|| limits.command(vhost.clone())))
        })
    }

    /// Begins a phase for commands that depend on earlier ones.
    fn next_phase(&mut self) {
        self.phases.push(Vec::new());
    }
}
