//! Turns definitions into commands for the catalog. They are tried on a copy of the catalog first:
//! this finds all mistakes at once, by the catalog's own rules, before anything is changed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use tokio::task::JoinSet;
use warren_broker::authorization::Principal;
use warren_broker::hashes;
use warren_broker::owned::Owned;
use warren_broker::passwords::hash;
use warren_broker::ports::ProposalError;
use warren_broker::vhosts::{Metadata, with_default_type};
use warren_catalog::{
    Arguments, Bind, Command, DeclareExchange, DeclareQueue, DestinationName, ExchangeKind, Owner, ParameterKey,
    Refusal, State, TopicPermissions,
};
use warren_http_client::model::{Imported, Remark};
use warren_policy::Policy;

use super::meaning;
use super::place::{Place, Places};
use crate::fields::{Body, Field, Kind, may, must};
use crate::{ApiError, Cluster, json, limits, parameters, permissions, policies, users, vhosts};

/// How many changes are proposed concurrently.
const AT_ONCE: usize = 256;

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
    // Parameters come last, because shovels and federation start to work at once.
    "parameters",
];

const NAMED: Field = must("name", Kind::Text, "its name");
const QUEUE: &[Field] =
    &[NAMED, may("durable", Kind::Flag, ""), may("auto_delete", Kind::Flag, ""), may("arguments", Kind::Object, "")];
const EXCHANGE: &[Field] = &[
    NAMED,
    must("type", Kind::Text, ""),
    may("durable", Kind::Flag, ""),
    may("auto_delete", Kind::Flag, ""),
    may("internal", Kind::Flag, ""),
    may("arguments", Kind::Object, ""),
];
const BINDING: &[Field] = &[
    must("source", Kind::Text, ""),
    must("destination", Kind::Text, ""),
    must("destination_type", Kind::Text, ""),
    may("routing_key", Kind::Text, ""),
    may("arguments", Kind::Object, ""),
];
const PERMISSION: &[Field] = &[must("user", Kind::Text, "")];
const PARAMETER: &[Field] = &[must("component", Kind::Text, ""), NAMED, must("value", Kind::Any, "")];
const GLOBAL: &[Field] = &[NAMED, must("value", Kind::Any, "")];
const USER: &[Field] = &[NAMED, must("tags", Kind::Texts, "")];

/// Policies by vhost, name, and whether they are operators' policies.
type PolicySet = BTreeMap<(String, String, bool), Policy>;

fn policy_set(catalog: &State) -> PolicySet {
    let key = |policy: &Policy| (policy.vhost.clone(), policy.name.clone(), policy.operator);
    catalog.policies().iter().map(|policy| (key(policy), policy.clone())).collect()
}

/// Definitions that were parsed and tried.
pub(crate) struct Draft {
    places: Places,
    /// The commands for the cluster, in phases. Within a phase their order does not matter.
    phases: Vec<Vec<Command>>,
    told: Imported,
    trial: State,
    policies: PolicySet,
    /// The owner as whom queues and exchanges are declared.
    owner: Owner,
    cluster: String,
    only: Option<String>,
    /// Limits of vhosts. They come last, so that they do not keep out what is imported.
    limits: Vec<(Place, String, Map<String, Value>)>,
}

impl Draft {
    /// Parses definitions and tries them. With `only`, everything is imported into that vhost.
    ///
    /// # Errors
    /// The text is not a JSON object.
    pub(crate) async fn new(cluster: &dyn Cluster, text: String, only: Option<&str>) -> Result<Self, ApiError> {
        let parsed: Value = serde_json::from_str(&text)
            .map_err(|error| ApiError::bad_request(format!("failed_to_parse_json: {error}")))?;
        let Value::Object(mut all) = parsed else {
            return Err(ApiError::bad_request("failed_to_parse_json: expected an object"));
        };
        let trial = cluster.catalog().clone();
        let policies = policy_set(&trial);
        let owner = Owner { process: cluster.process(), connection: 0 };
        let mut draft = Self {
            places: Places::of(&text),
            phases: Vec::new(),
            told: Imported::default(),
            trial,
            policies,
            owner,
            cluster: cluster.cluster().to_owned(),
            only: only.map(str::to_owned),
            limits: Vec::new(),
        };
        // RabbitMQ exports operators' policies among the parameters.
        let operators: Vec<(usize, Map<String, Value>)> = match all.get("parameters") {
            Some(Value::Array(rows)) => {
                let objects = rows.iter().enumerate().filter_map(|(nth, row)| Some((nth, row.as_object()?.clone())));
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
            draft.phases.push(Vec::new());
            let rows = match all.remove(kind) {
                None | Some(Value::Null) => Vec::new(),
                Some(Value::Array(rows)) => rows,
                Some(_) => {
                    draft.wrong(Place { kind, nth: None }, "expected a list");
                    continue;
                }
            };
            for (nth, row) in rows.into_iter().enumerate() {
                let place = Place { kind, nth: Some(nth) };
                let Value::Object(row) = row else {
                    draft.wrong(place, "expected an object");
                    continue;
                };
                if let Err(error) = draft.take(kind, row, place).await {
                    draft.wrong(place, error.reason());
                }
            }
            if kind == "policies" {
                for (nth, row) in &operators {
                    let place = Place { kind: "parameters", nth: Some(*nth) };
                    if let Err(error) = draft.operators_policy(row, place) {
                        draft.wrong(place, error.reason());
                    }
                }
                draft.put_policies(cluster);
            }
        }
        draft.next_phase();
        for (place, vhost, wanted) in std::mem::take(&mut draft.limits) {
            if let Err(error) = draft.limit(&vhost, &wanted, place) {
                draft.wrong(place, error.reason());
            }
        }
        Ok(draft)
    }

    /// The mistakes that were found, and notes on what has another meaning in Warren.
    pub(crate) fn told(&self) -> &Imported {
        &self.told
    }

    fn note(&mut self, place: Place, of: Vec<Remark>) {
        let (line, column) = self.places.find(place);
        self.told.notes.extend(of.into_iter().map(|note| Remark { line, column, path: place.to_string(), ..note }));
    }

    fn wrong(&mut self, place: Place, reason: &str) {
        let (line, column) = self.places.find(place);
        self.told.mistakes.push(Remark { line, column, path: place.to_string(), says: reason.to_owned() });
    }

    /// Applies a command to the copy of the catalog, and keeps it for the cluster if it changes
    /// anything. What exists already with other properties stays as it is.
    fn try_out(&mut self, place: Place, command: Command) {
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
                self.note(place, vec![Remark::new(says)]);
            }
            Err(refusal) => self.wrong(place, &refusal.to_string()),
        }
    }

    /// The vhost that a row belongs to.
    fn vhost(&self, row: &Map<String, Value>) -> Result<String, ApiError> {
        let vhost = match &self.only {
            Some(only) => only.clone(),
            None => match row.get("vhost") {
                Some(Value::String(vhost)) => vhost.clone(),
                _ => return Err(ApiError::bad_request("`vhost` is missing")),
            },
        };
        match self.trial.vhost(&vhost) {
            Ok(_) => Ok(vhost),
            Err(_) => Err(ApiError::bad_request(format!("no_such_vhost: {vhost}"))),
        }
    }

    async fn take(&mut self, kind: &str, row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
        match kind {
            "global_parameters" => self.global_parameter(&Body::of(row, GLOBAL)?, place),
            "vhosts" => self.virtual_host(row, place)?,
            "users" => self.user(row, place).await?,
            "permissions" => {
                let (vhost, body) = (self.vhost(&row)?, Body::of(row, PERMISSION)?);
                let (user, permissions) = (body.text_or_empty("user").to_owned(), permissions::read(&body)?);
                let known = self.trial.user(&user).and_then(|user| user.permissions.get(&vhost));
                if known != Some(&permissions) {
                    self.try_out(place, Command::SetPermissions { user, vhost, permissions });
                }
            }
            "topic_permissions" => {
                let (vhost, body) = (self.vhost(&row)?, Body::of(row, permissions::PUT_TOPICS)?);
                let user = body.text_or_empty("user").to_owned();
                let (write, read) = (body.text_or_empty("write"), body.text_or_empty("read"));
                let permissions = TopicPermissions::new(&user, &vhost, write, read)
                    .map_err(|error| ApiError::bad_request(error.to_string()))?;
                let exchange = body.text_or_empty("exchange").to_owned();
                let known = self.trial.user(&user).and_then(|user| user.topics.get(&vhost)?.get(&exchange));
                if known != Some(&permissions) {
                    self.try_out(place, Command::SetTopicPermissions { user, vhost, exchange, permissions });
                }
            }
            "policies" => self.policy(row, false, place)?,
            "exchanges" => self.exchange(row, place)?,
            "queues" => self.queue(row, place)?,
            "bindings" => self.binding(row, place)?,
            "parameters" => self.parameter(row, place)?,
            _ => {}
        }
        Ok(())
    }

    fn global_parameter(&mut self, body: &Body, place: Place) {
        let name = body.text_or_empty("name");
        // The cluster keeps its own name and id.
        if ["cluster_name", "internal_cluster_id"].contains(&name) {
            return;
        }
        if self.trial.version() < 2 {
            let says = "skipped: requires all nodes to run this version of Warren".to_owned();
            return self.note(place, vec![Remark::new(says)]);
        }
        let key = parameters::global_key(name);
        self.try_out(place, Command::SetParameter { key, value: body.any("value").to_string() });
    }

    fn virtual_host(&mut self, mut row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
        // Since RabbitMQ 3.11 the metadata of a vhost is in an object of its own.
        if let Some(Value::Object(metadata)) = row.remove("metadata") {
            for (key, value) in metadata {
                row.entry(key).or_insert(value);
            }
        }
        let limits = row.remove("limits");
        let body = Body::of(row, &[&[NAMED], vhosts::PUT].concat())?;
        let name = body.text("name").ok_or_else(|| ApiError::bad_request("`name` is missing"))?.to_owned();
        let metadata = vhosts::read(&body, &Metadata::of(&self.trial, &name))?;
        let is_new = self.trial.vhost(&name).is_err();
        self.try_out(place, Command::PutVhost { name: name.clone() });
        if is_new || metadata != Metadata::of(&self.trial, &name) {
            self.next_phase();
            self.try_out(place, metadata.keep(&name));
        }
        if let Some(Value::Object(wanted)) = limits {
            self.limits.push((place, name, wanted));
        }
        Ok(())
    }

    fn limit(&mut self, vhost: &str, wanted: &Map<String, Value>, place: Place) -> Result<(), ApiError> {
        let before = self.trial.vhost(vhost)?.limits;
        let mut limits = before;
        limits::amend_vhost(wanted, &mut limits)?;
        if limits != before {
            self.try_out(place, Command::LimitVhost { name: vhost.to_owned(), limits });
        }
        Ok(())
    }

    async fn user(&mut self, row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
        let body = Body::of(row, &[USER, users::PUT].concat())?;
        let name = body.text_or_empty("name").to_owned();
        let password_hash = match (body.text("password"), body.text("password_hash")) {
            (Some(password), None) => {
                hash(password.to_owned()).await.map_err(|error| ApiError::bad_request(error.to_string()))?
            }
            (_, kept) => hashes::keep(kept.unwrap_or_default(), body.text("hashing_algorithm"))
                .map_err(|error| ApiError::bad_request(error.to_string()))?,
        };
        let tags: BTreeSet<String> = body.texts("tags").unwrap_or_default().into_iter().collect();
        let known = self.trial.user(&name);
        let is_same = known.is_some_and(|user| user.password_hash == password_hash && user.tags == tags);
        let before = known.map(|user| user.limits).unwrap_or_default();
        if !is_same {
            self.try_out(place, Command::PutUser { name: name.clone(), password_hash, tags });
        }
        let mut limits = before;
        limits::amend_user(&body.object("limits"), &mut limits)?;
        if limits != before {
            self.next_phase();
            self.try_out(place, Command::LimitUser { name, limits });
        }
        Ok(())
    }

    /// Begins a phase for commands that depend on earlier ones.
    fn next_phase(&mut self) {
        self.phases.push(Vec::new());
    }

    fn policy(&mut self, row: Map<String, Value>, operator: bool, place: Place) -> Result<(), ApiError> {
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, &[&[NAMED], policies::PUT].concat())?;
        let name = body.text_or_empty("name").to_owned();
        let (policy, written) = policies::read(&vhost, &name, operator, &body)?;
        if let Ok(definition) = serde_json::from_value(body.any("definition")) {
            let notes = meaning::of_policy(&definition, &policy);
            let says = |(key, became): (String, String)| Remark::new(format!("`{key}`: {became}"));
            self.note(place, notes.into_iter().map(says).collect());
        }
        let named = (vhost.clone(), name.clone(), operator);
        if self.policies.get(&named).is_some_and(|known| policies::is_shown_as(&self.trial, known, &written)) {
            return Ok(());
        }
        self.policies.insert(named, policy);
        let key = policies::key(&vhost, &name, operator);
        let value = Value::Object(written).to_string();
        if self.trial.parameters().get(&key) != Some(value.as_str()) {
            self.try_out(place, Command::SetParameter { key, value });
        }
        Ok(())
    }

    /// Replaces the whole set of policies, if it has changed.
    fn put_policies(&mut self, cluster: &dyn Cluster) {
        if self.policies != policy_set(&self.trial) {
            let revision = cluster.catalog().policies().revision() + 1;
            let policies = self.policies.values().cloned().collect();
            self.try_out(Place { kind: "policies", nth: None }, Command::ApplyPolicies { revision, policies });
        }
    }

    fn exchange(&mut self, row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, EXCHANGE)?);
        let kind = body.text_or_empty("type");
        let declare = DeclareExchange {
            vhost,
            name: body.text_or_empty("name").to_owned(),
            kind: ExchangeKind::parse(kind).ok_or_else(|| Refusal::UnknownExchangeType(kind.to_owned()))?,
            durable: is_durable(&body),
            auto_delete: body.flag("auto_delete"),
            internal: body.flag("internal"),
            arguments: arguments(&body)?,
            owner: self.owner,
            live: vec![self.owner.process],
        };
        self.try_out(place, Command::DeclareExchange(declare));
        Ok(())
    }

    fn queue(&mut self, row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, QUEUE)?);
        let said = body.object("arguments");
        let notes = said.iter().filter_map(|(key, value)| Some((key, meaning::of_argument(key, value)?)));
        let notes: Vec<Remark> = notes.map(|(key, says)| Remark::new(format!("`{key}`: {says}"))).collect();
        let declare = DeclareQueue {
            vhost,
            name: body.text_or_empty("name").to_owned(),
            server_named: body.text_or_empty("name").starts_with("amq.gen"),
            durable: is_durable(&body),
            exclusive: false,
            auto_delete: body.flag("auto_delete"),
            arguments: arguments(&body)?,
            owner: self.owner,
            live: vec![self.owner.process],
        };
        self.note(place, notes);
        // An explicit "undefined" asks for the default type. A queue without the argument is a classic one.
        let is_undefined = said.get("x-queue-type").is_some_and(|kind| kind == "undefined");
        let declare = if is_undefined { with_default_type(&self.trial, declare) } else { declare };
        self.try_out(place, Command::DeclareQueue(declare));
        Ok(())
    }

    fn binding(&mut self, row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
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
            self.note(place, vec![Remark::new("skipped: the source or destination does not exist".to_owned())]);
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
            arguments: arguments(&body)?,
            owner: self.owner,
        };
        self.try_out(place, Command::Bind(bind));
        Ok(())
    }

    /// Reads a parameter that holds an operator's policy.
    fn operators_policy(&mut self, row: &Map<String, Value>, place: Place) -> Result<(), ApiError> {
        let mut policy = row.get("value").and_then(Value::as_object).cloned().unwrap_or_default();
        for key in ["name", "vhost"] {
            policy.insert(key.to_owned(), row.get(key).cloned().unwrap_or_default());
        }
        self.policy(policy, true, place)
    }

    fn parameter(&mut self, row: Map<String, Value>, place: Place) -> Result<(), ApiError> {
        if is_operators(&row) {
            return Ok(());
        }
        let owner = row.get("owner").cloned().map(serde_json::from_value::<Principal>).transpose();
        let owner = owner.map_err(|error| ApiError::bad_request(format!("invalid `owner`: {error}")))?;
        let (vhost, body) = (self.vhost(&row)?, Body::of(row, PARAMETER)?);
        let (component, value) = (body.text_or_empty("component"), body.any("value"));
        if component == parameters::VHOST_LIMITS {
            self.limits.push((place, vhost, value.as_object().cloned().unwrap_or_default()));
            return Ok(());
        }
        let key = ParameterKey { component: component.to_owned(), vhost, name: body.text_or_empty("name").to_owned() };
        warren_links::check(&self.cluster, &key, &value).map_err(ApiError::bad_request)?;
        // An unchanged link keeps its owner. A new one without an owner is the operator's, like the file.
        let current = self.trial.parameters().get(&key).map(Owned::parse).filter(|current| current.value == value);
        let owner = owner.or_else(|| current.map_or(Some(Principal::Operator), |current| current.owner));
        let value = Owned { owner, value }.to_stored(&self.trial);
        if self.trial.parameters().get(&key) != Some(value.as_str()) {
            self.try_out(place, Command::SetParameter { key, value });
        }
        Ok(())
    }

    /// Makes all changes in the cluster, and counts them.
    ///
    /// # Errors
    /// The cluster does not answer, or something has changed since the definitions were tried.
    pub(crate) async fn import(self, cluster: &dyn Cluster, by: &str) -> Result<Imported, ProposalError> {
        let mut told = self.told;
        for phase in self.phases {
            let mut waiting = JoinSet::new();
            for command in phase {
                if waiting.len() >= AT_ONCE
                    && let Some(Ok(result)) = waiting.join_next().await
                {
                    result?;
                }
                told.changes += 1;
                waiting.spawn(cluster.propose(by, current(cluster, command)));
            }
            while let Some(result) = waiting.join_next().await {
                if let Ok(result) = result {
                    result?;
                }
            }
        }
        Ok(told)
    }
}

fn is_operators(parameter: &Map<String, Value>) -> bool {
    parameter.get("component").is_some_and(|component| component == policies::OPERATORS)
}

/// Updates the parts of a command that depend on when and where it is proposed.
pub(crate) fn current(cluster: &dyn Cluster, command: Command) -> Command {
    let owner = Owner { process: cluster.process(), connection: 0 };
    match command {
        Command::DeclareQueue(declare) => {
            Command::DeclareQueue(DeclareQueue { owner, live: cluster.live(), ..declare })
        }
        Command::DeclareExchange(declare) => {
            Command::DeclareExchange(DeclareExchange { owner, live: cluster.live(), ..declare })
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

fn arguments(body: &Body) -> Result<Arguments, ApiError> {
    json::arguments(&body.object("arguments")).map_err(|null| ApiError::bad_request(null.to_string()))
}
