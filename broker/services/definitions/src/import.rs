//! Turns definitions into commands for the catalog. They are tried on a copy of the catalog first:
//! this finds all errors in one pass, by the catalog's own rules, before anything is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use serde_json::{Map, Value};
use tokio::task::JoinSet;
use warren_broker::authorization::Principal;
use warren_broker::owned::Owned;
use warren_broker::passwords::hash;
use warren_broker::vhosts::{Metadata, with_default_type};
use warren_broker::{events, hashes};
use warren_catalog::{
    Arguments, Bind, Command, DeclareExchange, DeclareQueue, DestinationName, ExchangeKind, Owner, ParameterKey,
    PartitionCommand, Refusal, State, TopicPermissions,
};
use warren_http_client::model::{Imported, Remark};
use warren_policy::Policy;
use warren_service::{Cluster, globals};

use crate::error::{ImportError, InputError};
use crate::fields::{Body, Field, Kind, optional, required};
use crate::location::{Location, Locations};
use crate::{arguments, limits, native, notes, parameters, permissions, policies, users, vhosts};

/// How many changes are proposed concurrently.
const MAX_IN_FLIGHT: usize = 256;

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
const QUEUE: &[Field] = &[
    NAMED,
    optional("durable", Kind::Flag, ""),
    optional("auto_delete", Kind::Flag, ""),
    optional("arguments", Kind::Object, ""),
];
const EXCHANGE: &[Field] = &[
    NAMED,
    required("type", Kind::Text, ""),
    optional("durable", Kind::Flag, ""),
    optional("auto_delete", Kind::Flag, ""),
    optional("internal", Kind::Flag, ""),
    optional("arguments", Kind::Object, ""),
];
const BINDING: &[Field] = &[
    required("source", Kind::Text, ""),
    required("destination", Kind::Text, ""),
    required("destination_type", Kind::Text, ""),
    optional("routing_key", Kind::Text, ""),
    optional("arguments", Kind::Object, ""),
];
const PERMISSION: &[Field] = &[required("user", Kind::Text, "")];
const PARAMETER: &[Field] = &[required("component", Kind::Text, ""), NAMED, required("value", Kind::Any, "")];
const GLOBAL: &[Field] = &[NAMED, required("value", Kind::Any, "")];
const USER: &[Field] = &[NAMED, required("tags", Kind::Texts, "")];

/// Policies by vhost, name, and whether they are operator policies.
type PolicySet = BTreeMap<(String, String, bool), Policy>;

fn policy_set(catalog: &State) -> PolicySet {
    let key = |policy: &Policy| (policy.vhost.clone(), policy.name.clone(), policy.operator);
    catalog.policies().iter().map(|policy| (key(policy), policy.clone())).collect()
}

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
    /// The commands for the cluster, in phases. Within a phase their order does not matter.
    phases: Vec<Vec<Command>>,
    report: Imported,
    trial: State,
    policies: PolicySet,
    /// The owner as whom queues and exchanges are declared.
    owner: Owner,
    cluster: String,
    only: Option<String>,
    /// Limits of vhosts. They come last, so that they do not keep out what is imported.
    limits: Vec<(Location, String, Map<String, Value>)>,
}

impl Import {
    /// Parses definitions and tries them. With `only`, everything is imported into that vhost.
    ///
    /// # Errors
    /// The text is not a JSON object.
    pub async fn prepare(cluster: &dyn Cluster, text: String, only: Option<&str>) -> Result<Self, ImportError> {
        let parsed: Value = serde_json::from_str(&text).map_err(|error| ImportError::NotJson(error.to_string()))?;
        let Value::Object(mut all) = parsed else { return Err(ImportError::NotJson("expected an object".to_owned())) };
        let trial = cluster.catalog().clone();
        let policies = policy_set(&trial);
        let owner = Owner { process: cluster.process(), connection: 0 };
        let mut plan = Self {
            locations: Locations::of(&text),
            phases: Vec::new(),
            report: Imported::default(),
            trial,
            policies,
            owner,
            cluster: cluster.configured_name().to_owned(),
            only: only.map(str::to_owned),
            limits: Vec::new(),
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
                let Value::Object(row) = row else {
                    plan.reject(location, "expected an object");
                    continue;
                };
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
                plan.put_policies(cluster);
            }
        }
        plan.next_phase();
        for (location, vhost, wanted) in std::mem::take(&mut plan.limits) {
            if let Err(error) = plan.limit(&vhost, &wanted, location) {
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

    /// The invalid entries, and notes on settings that have another meaning in Warren.
    #[must_use]
    pub fn report(&self) -> &Imported {
        &self.report
    }

    fn note(&mut self, location: Location, of: Vec<Remark>) {
        let (line, column) = self.locations.find(location);
        self.report.notes.extend(of.into_iter().map(|note| Remark {
            line,
            column,
            path: location.to_string(),
            ..note
        }));
    }

    fn reject(&mut self, location: Location, reason: &str) {
        let (line, column) = self.locations.find(location);
        self.report.mistakes.push(Remark { line, column, path: location.to_string(), says: reason.to_owned() });
    }

    /// Applies a command to the copy of the catalog, and keeps it for the cluster if it changes
    /// anything. An existing object with other properties is left unchanged.
    fn stage(&mut self, location: Location, command: Command) {
        let (result, changes) = self.trial.apply(&command);
        match result {
            Ok(_) if changes.is_empty() => {}
            Ok(_) => {
                if let Some(phase) = self.phases.last_mut() {
                    phase.push(command);
                }
            }
            Err(refusal @ Refusal::Inequivalent(_)) => {
                let says = format!("already exists and is left unchanged: {refusal}");
                self.note(location, vec![Remark::new(says)]);
            }
            Err(refusal) => self.reject(location, &refusal.to_string()),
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
            "global_parameters" => self.global_parameter(&Body::of(row, GLOBAL)?, location),
            "vhosts" => self.virtual_host(row, location)?,
            "users" => self.user(row, location).await?,
            "permissions" => {
                let (vhost, body) = (self.vhost(&row)?, Body::of(row, PERMISSION)?);
                let (user, permissions) = (body.text_or_empty("user").to_owned(), permissions::read(&body)?);
                let known = self.trial.user(&user).and_then(|user| user.permissions.get(&vhost));
                if known != Some(&permissions) {
                    self.stage(location, Command::SetPermissions { user, vhost, permissions });
                }
            }
            "topic_permissions" => {
                let (vhost, body) = (self.vhost(&row)?, Body::of(row, permissions::TOPIC_FIELDS)?);
                let user = body.text_or_empty("user").to_owned();
                let (write, read) = (body.text_or_empty("write"), body.text_or_empty("read"));
                let permissions = TopicPermissions::new(&user, &vhost, write, read).map_err(EntryError::value)?;
                let exchange = body.text_or_empty("exchange").to_owned();
                let known = self.trial.user(&user).and_then(|user| user.topics.get(&vhost)?.get(&exchange));
                if known != Some(&permissions) {
                    self.stage(location, Command::SetTopicPermissions { user, vhost, exchange, permissions });
                }
            }
            "policies" => self.policy(row, false, location)?,
            "exchanges" => self.exchange(row, location)?,
            "queues" => self.queue(row, location)?,
            "bindings" => self.binding(row, location)?,
            "parameters" => self.parameter(row, location)?,
            _ => {}
        }
        Ok(())
    }

    fn global_parameter(&mut self, body: &Body, location: Location) {
        let name = body.text_or_empty("name");
        // The cluster keeps its own name and id.
        if ["cluster_name", "internal_cluster_id"].contains(&name) {
            return;
        }
        if self.trial.version() < 2 {
            let says = "skipped: requires all nodes to run this version of Warren".to_owned();
            return self.note(location, vec![Remark::new(says)]);
        }
        let key = globals::key(name);
        self.stage(location, Command::SetParameter { key, value: body.any("value").to_string() });
    }

    fn virtual_host(&mut self, mut row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        // Since RabbitMQ 3.11 the metadata of a vhost is in an object of its own.
        if let Some(Value::Object(metadata)) = row.remove("metadata") {
            for (key, value) in metadata {
                row.entry(key).or_insert(value);
            }
        }
        let limits = row.remove("limits");
        let body = Body::of(row, &[&[NAMED], vhosts::FIELDS].concat())?;
        let name = body.text("name").ok_or_else(|| InputError::MissingFields(vec!["name"]))?.to_owned();
        let metadata = vhosts::read(&body, &Metadata::of(&self.trial, &name))?;
        let is_new = self.trial.vhost(&name).is_err();
        self.stage(location, Command::PutVhost { name: name.clone() });
        if is_new || metadata != Metadata::of(&self.trial, &name) {
            self.next_phase();
            self.stage(location, metadata.keep(&name));
        }
        if let Some(Value::Object(wanted)) = limits {
            self.limits.push((location, name, wanted));
        }
        Ok(())
    }

    fn limit(&mut self, vhost: &str, wanted: &Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let before = self.trial.vhost(vhost)?.limits;
        let mut limits = before;
        limits::amend_vhost(wanted, &mut limits)?;
        if limits != before {
            self.stage(location, Command::LimitVhost { name: vhost.to_owned(), limits });
        }
        Ok(())
    }

    async fn user(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let body = Body::of(row, &[USER, users::FIELDS].concat())?;
        let name = body.text_or_empty("name").to_owned();
        let password_hash = match (body.text("password"), body.text("password_hash")) {
            (Some(password), None) => hash(password.to_owned()).await.map_err(EntryError::value)?,
            (_, kept) => {
                hashes::keep(kept.unwrap_or_default(), body.text("hashing_algorithm")).map_err(EntryError::value)?
            }
        };
        let tags: BTreeSet<String> = body.texts("tags").unwrap_or_default().into_iter().collect();
        let known = self.trial.user(&name);
        let is_same = known.is_some_and(|user| user.password_hash == password_hash && user.tags == tags);
        let before = known.map(|user| user.limits).unwrap_or_default();
        if !is_same {
            self.stage(location, Command::PutUser { name: name.clone(), password_hash, tags });
        }
        let mut limits = before;
        limits::amend_user(&body.object("limits"), &mut limits)?;
        if limits != before {
            self.next_phase();
            self.stage(location, Command::LimitUser { name, limits });
        }
        Ok(())
    }

    /// Begins a phase for commands that depend on earlier ones.
    fn next_phase(&mut self) {
        self.phases.push(Vec::new());
    }

    fn policy(&mut self, row: Map<String, Value>, operator: bool, location: Location) -> Result<(), EntryError> {
        let vhost = self.vhost(&row)?;
        let native = native::read(&row)?;
        let body = Body::of(row, &[&[NAMED], policies::FIELDS].concat())?;
        let name = body.text_or_empty("name").to_owned();
        if let Some(policy) = native {
            // Like all policies of a policy file, it has no parameter with its written form.
            self.policies.insert((vhost.clone(), name.clone(), operator), Policy { vhost, name, operator, ..policy });
            return Ok(());
        }
        let (policy, written) = policies::read(&vhost, &name, operator, &body)?;
        if let Ok(definition) = serde_json::from_value(body.any("definition")) {
            let notes = notes::of_policy(&definition, &policy);
            let says = |(key, became): (String, String)| Remark::new(format!("`{key}`: {became}"));
            self.note(location, notes.into_iter().map(says).collect());
        }
        let named = (vhost.clone(), name.clone(), operator);
        if self.policies.get(&named).is_some_and(|known| policies::exports_as(&self.trial, known, &written)) {
            return Ok(());
        }
        self.policies.insert(named, policy);
        let key = policies::key(&vhost, &name, operator);
        let value = Value::Object(written).to_string();
        if self.trial.parameters().get(&key) != Some(value.as_str()) {
            self.stage(location, Command::SetParameter { key, value });
        }
        Ok(())
    }

    /// Replaces the whole set of policies, if it has changed.
    fn put_policies(&mut self, cluster: &dyn Cluster) {
        if self.policies != policy_set(&self.trial) {
            let revision = cluster.catalog().policies().revision() + 1;
            let policies = self.policies.values().cloned().collect();
            self.stage(Location { kind: "policies", index: None }, Command::ApplyPolicies { revision, policies });
        }
    }

    fn exchange(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, EXCHANGE)?);
        let kind = body.text_or_empty("type");
        let declare = DeclareExchange {
            vhost,
            name: body.text_or_empty("name").to_owned(),
            kind: ExchangeKind::parse(kind).ok_or_else(|| Refusal::UnknownExchangeType(kind.to_owned()))?,
            durable: is_durable(&body),
            auto_delete: body.flag("auto_delete"),
            internal: body.flag("internal"),
            arguments: parse_arguments(&body)?,
            owner: self.owner,
            live: vec![self.owner.process],
        };
        self.stage(location, Command::DeclareExchange(declare));
        Ok(())
    }

    fn queue(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, QUEUE)?);
        let given = body.object("arguments");
        let notes = given.iter().filter_map(|(key, value)| Some((key, notes::of_argument(key, value)?)));
        let notes: Vec<Remark> = notes.map(|(key, says)| Remark::new(format!("`{key}`: {says}"))).collect();
        let declare = DeclareQueue {
            vhost,
            name: body.text_or_empty("name").to_owned(),
            server_named: body.text_or_empty("name").starts_with("amq.gen"),
            durable: is_durable(&body),
            exclusive: false,
            auto_delete: body.flag("auto_delete"),
            arguments: parse_arguments(&body)?,
            owner: self.owner,
            live: vec![self.owner.process],
        };
        self.note(location, notes);
        // An explicit "undefined" asks for the default type. A queue without the argument is a classic one.
        let is_undefined = given.get("x-queue-type").is_some_and(|kind| kind == "undefined");
        let declare = if is_undefined { with_default_type(&self.trial, declare) } else { declare };
        self.stage(location, Command::DeclareQueue(declare));
        Ok(())
    }

    fn binding(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, BINDING)?);
        let (source, destination) = (body.text_or_empty("source"), body.text_or_empty("destination").to_owned());
        // Every queue is bound to the default exchange anyway.
        if source.is_empty() {
            return Ok(());
        }
        let is_queue = body.text_or_empty("destination_type") == "queue";
        let is_there = match is_queue {
            true => self.trial.queue_named(&vhost, &destination).is_ok(),
            false => self.trial.exchange(&vhost, &destination).is_ok(),
        };
        if !is_there || self.trial.exchange(&vhost, source).is_err() {
            self.note(location, vec![Remark::new("skipped: the source or destination does not exist".to_owned())]);
            return Ok(());
        }
        let bind = Bind {
            vhost,
            exchange: source.to_owned(),
            destination: if is_queue {
                DestinationName::Queue(destination)
            } else {
                DestinationName::Exchange(destination)
            },
            routing_key: body.text_or_empty("routing_key").to_owned(),
            arguments: parse_arguments(&body)?,
            owner: self.owner,
        };
        self.stage(location, Command::Bind(bind));
        Ok(())
    }

    /// Reads a parameter that holds an operator policy.
    fn operators_policy(&mut self, row: &Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let mut policy = row.get("value").and_then(Value::as_object).cloned().unwrap_or_default();
        for key in ["name", "vhost"] {
            policy.insert(key.to_owned(), row.get(key).cloned().unwrap_or_default());
        }
        self.policy(policy, true, location)
    }

    fn parameter(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        if is_operators(&row) {
            return Ok(());
        }
        let owner = row.get("owner").cloned().map(serde_json::from_value::<Principal>).transpose();
        let owner = owner.map_err(EntryError::Owner)?;
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, PARAMETER)?);
        let (component, value) = (body.text_or_empty("component"), body.any("value"));
        if component == parameters::VHOST_LIMITS {
            self.limits.push((location, vhost, value.as_object().cloned().unwrap_or_default()));
            return Ok(());
        }
        let key = ParameterKey { component: component.to_owned(), vhost, name: body.text_or_empty("name").to_owned() };
        warren_links::check(&self.cluster, &key, &value).map_err(EntryError::value)?;
        // An unchanged link keeps its owner. A new one without an owner is the operator's, like the file.
        let current = self.trial.parameters().get(&key).map(Owned::parse).filter(|current| current.value == value);
        let owner = owner.or_else(|| current.map_or(Some(Principal::Operator), |current| current.owner));
        let value = Owned { owner, value }.to_stored(&self.trial);
        if self.trial.parameters().get(&key) != Some(value.as_str()) {
            self.stage(location, Command::SetParameter { key, value });
        }
        Ok(())
    }

    /// Applies the valid entries to the cluster, and counts the changes.
    ///
    /// # Errors
    /// The cluster does not answer, or something has changed since the definitions were tried.
    pub async fn apply(self, cluster: &dyn Cluster, by: &str) -> Result<Imported, ImportError> {
        let mut report = self.report;
        for phase in self.phases {
            let mut waiting = JoinSet::new();
            for command in phase {
                if waiting.len() >= MAX_IN_FLIGHT
                    && let Some(Ok(result)) = waiting.join_next().await
                {
                    result?;
                }
                report.changes += 1;
                waiting.spawn(cluster.propose(by, refresh(cluster, command)));
            }
            while let Some(result) = waiting.join_next().await {
                if let Ok(result) = result {
                    result?;
                }
            }
        }
        Ok(report)
    }
}

fn is_operators(parameter: &Map<String, Value>) -> bool {
    parameter.get("component").is_some_and(|component| component == policies::OPERATORS)
}

/// Updates the parts of a command that depend on when and where it is proposed.
pub fn refresh(cluster: &dyn Cluster, command: Command) -> Command {
    let owner = Owner { process: cluster.process(), connection: 0 };
    match command {
        Command::DeclareQueue(declare) => {
            Command::DeclareQueue(DeclareQueue { owner, live: cluster.live(), ..declare })
        }
        Command::DeclareExchange(declare) => {
            Command::DeclareExchange(DeclareExchange { owner, live: cluster.live(), ..declare })
        }
        Command::Partitions(PartitionCommand::Add { vhost, name, count, .. }) => {
            Command::Partitions(PartitionCommand::Add { vhost, name, count, live: cluster.live() })
        }
        Command::ApplyPolicies { policies, .. } => {
            Command::ApplyPolicies { revision: cluster.catalog().policies().revision() + 1, policies }
        }
        other => other,
    }
}

/// As in RabbitMQ, queues and exchanges in definitions are durable by default.
fn is_durable(body: &Body) -> bool {
    body.flag("durable") || !body.has("durable")
}

fn parse_arguments(body: &Body) -> Result<Arguments, InputError> {
    arguments::from_json(&body.object("arguments"))
}
