//! Imports exchanges, queues and bindings.

use std::num::NonZeroU32;

use serde_json::{Map, Value};
use warren_broker::catalog::vhosts::with_default_type;
use warren_catalog::kinds::check_headers_binding;
use warren_catalog::pause::Pause;
use warren_catalog::topics::SuperStreamCommand;
use warren_catalog::{
    Bind, Capability, Command, DeclareExchange, DeclareQueue, DestinationName, ExchangeKind, Refusal,
};

use super::{EntryError, Import, NAMED, Step};
use crate::error::InputError;
use crate::export::{PAUSED, REPLICAS};
use crate::fields::{Body, Field, Kind, optional, required};
use crate::location::Location;
use crate::{arguments, notes};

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

const QUEUE_TYPE: &str = "x-queue-type";
const RESERVED: &str = "skipped, as in RabbitMQ: names that begin with `amq.` are reserved";

impl Import {
    pub(super) fn exchange(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, EXCHANGE)?;
        let name = name_of(&body)?;
        let kind = body.text_or_empty("type");
        if name.is_empty() {
            // Tools that list exchanges include the default exchange.
            return Ok(());
        }
        if name.starts_with("amq.") && self.trial.exchange(&vhost, &name).is_err() {
            self.note(location, RESERVED);
            return Ok(());
        }
        if kind == "x-federation-upstream" {
            self.note(location, "skipped: it belongs to a federation link from another broker");
            return Ok(());
        }
        let declare = DeclareExchange {
            vhost,
            name,
            kind: ExchangeKind::parse(kind).ok_or_else(|| Refusal::UnknownExchangeType(kind.to_owned()))?,
            durable: is_durable(&body),
            auto_delete: body.flag("auto_delete"),
            internal: body.flag("internal"),
            arguments: arguments::from_json(&body.object("arguments"))?,
            owner: self.owner,
            live: self.live.clone(),
        };
        self.stage(location, Command::DeclareExchange(declare));
        Ok(())
    }

    pub(super) fn queue(&mut self, row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, QUEUE)?;
        let name = name_of(&body)?;
        let given = body.object("arguments");
        let replicas = replicas_of(&body)?;
        // RabbitMQ skips these as well, but a backup needs its durable server-named queues.
        let server_named = name.starts_with("amq.gen");
        if name.starts_with("amq.") && !server_named {
            self.note(location, RESERVED);
            return Ok(());
        }
        let declare = DeclareQueue {
            vhost,
            name,
            server_named,
            durable: is_durable(&body),
            exclusive: false,
            auto_delete: body.flag("auto_delete"),
            arguments: arguments::from_json(&given)?,
            owner: self.owner,
            live: self.live.clone(),
        };
        if type_of(&declare) != "classic" && (!declare.durable || declare.auto_delete) {
            let kind = type_of(&declare);
            self.note(location, format!("skipped, as in RabbitMQ: a {kind} queue must be durable and not auto-delete"));
            return Ok(());
        }
        for (key, meaning) in given.iter().filter_map(|(key, value)| Some((key, notes::of_argument(key, value)?))) {
            self.note(location, format!("`{key}`: {meaning}"));
        }
        let declare = self.with_type(declare.with_compatible_locator(), body.text("type"), location);
        if let Some(listed) = body.text("type").filter(|listed| !listed.contains(type_of(&declare))) {
            self.note(
                location,
                format!("`type` is ignored, as in RabbitMQ: set the argument {QUEUE_TYPE} to {listed}"),
            );
        }
        if replicas.is_some() {
            let vhost = declare.vhost.clone();
            let name = declare.name.clone();
            match self.trial.queue_named(&vhost, &name).map(|(_, queue)| queue.assigned_size()) {
                Ok(current) if current == replicas => {}
                // An old file that is loaded at every start must not take replicas from a queue with messages.
                Ok(_) => self.note(location, format!("`{REPLICAS}` is ignored: the queue already exists")),
                Err(_) => {
                    let resize = Command::SuperStream(SuperStreamCommand::Resize { vhost, name, replicas });
                    self.of_new_queues.push((location, REPLICAS, resize));
                }
            }
        }
        // An old file that is loaded at every start must not pause a queue again that was resumed.
        if body.has(PAUSED) && self.trial.queue_named(&declare.vhost, &declare.name).is_err() {
            match serde_json::from_value::<Pause>(body.any(PAUSED)) {
                Ok(pause) if self.trial.supports(Capability::Pauses) => {
                    self.of_new_queues.push((location, PAUSED, pause.command(&declare.vhost, &declare.name)));
                }
                Ok(_) => self.warn(location, format!("`{PAUSED}` is ignored until all nodes are upgraded")),
                Err(error) => self.warn(location, format!("`{PAUSED}` is ignored: {error}")),
            }
        }
        self.stage(location, Command::DeclareQueue(declare));
        Ok(())
    }

    /// Gives the new queues their pauses, and their numbers of replicas unless this cluster's policies or rules demand
    /// others.
    pub(super) fn complete_queues(&mut self) {
        for (location, field, command) in std::mem::take(&mut self.of_new_queues) {
            match self.trial.apply(&command).0 {
                Ok(_) => self.push(Step::Command(location, Box::new(command))),
                Err(refusal) => self.warn(location, format!("`{field}` is ignored: {refusal}")),
            }
        }
    }

    /// Gives a queue without a type the default of its vhost, as a client's declaration would.
    fn with_type(&mut self, declare: DeclareQueue, listed: Option<&str>, location: Location) -> DeclareQueue {
        let has_argument = declare.arguments.contains_key(QUEUE_TYPE);
        // A backup must restore a classic queue that is older than the default.
        if !has_argument && self.is_own_export && listed == Some("classic") {
            return declare;
        }
        let typed = with_default_type(&self.trial, declare.clone());
        match self.trial.check_declare_queue(&typed) {
            Err(Refusal::Argument(reason)) if !has_argument && typed.arguments.contains_key(QUEUE_TYPE) => {
                self.note(location, format!("a classic queue, since the default queue type does not fit: {reason}"));
                declare
            }
            _ => typed,
        }
    }

    pub(super) fn binding(&mut self, mut row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        // The weights of a consistent-hash exchange are often written as numbers.
        if let Some(key) = row.get_mut("routing_key").filter(|key| key.is_number()) {
            *key = key.to_string().into();
        }
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, BINDING)?;
        let source = body.text_or_empty("source");
        let name = body.text_or_empty("destination").to_owned();
        // Every queue is bound to the default exchange anyway.
        if source.is_empty() {
            return Ok(());
        }
        let (exists, destination) = match body.text_or_empty("destination_type") {
            "queue" => (self.trial.queue_named(&vhost, &name).is_ok(), DestinationName::Queue(name)),
            "exchange" => {
                (!name.is_empty() && self.trial.exchange(&vhost, &name).is_ok(), DestinationName::Exchange(name))
            }
            _ => {
                let field = "destination_type";
                let expected = "queue or exchange";
                return Err(InputError::WrongType { field, value: body.any(field), expected, code: "bad_type" }.into());
            }
        };
        if !exists || self.trial.exchange(&vhost, source).is_err() {
            self.note(location, "skipped: the source or destination does not exist");
            return Ok(());
        }
        let arguments = arguments::from_json(&body.object("arguments"))?;
        let is_headers = self.trial.exchange(&vhost, source).is_ok_and(|it| it.routes_as() == ExchangeKind::Headers);
        if is_headers && let Err(refusal) = check_headers_binding(&arguments) {
            self.warn(location, format!("skipped: {refusal}"));
            return Ok(());
        }
        let bind = Bind {
            vhost,
            exchange: source.to_owned(),
            destination,
            routing_key: body.text_or_empty("routing_key").to_owned(),
            arguments,
            owner: self.owner,
        };
        self.stage(location, Command::Bind(bind));
        Ok(())
    }
}

fn name_of(body: &Body) -> Result<String, InputError> {
    body.text("name").map(str::to_owned).ok_or_else(|| InputError::MissingFields(vec!["name"]))
}

fn replicas_of(body: &Body) -> Result<Option<NonZeroU32>, InputError> {
    let count = body.number(REPLICAS).and_then(|count| NonZeroU32::new(u32::try_from(count).ok()?));
    if count.is_none() && body.has(REPLICAS) {
        let field = REPLICAS;
        let expected = "a positive integer";
        return Err(InputError::WrongType { field, value: body.any(field), expected, code: "bad_type" });
    }
    Ok(count)
}

fn type_of(declare: &DeclareQueue) -> &'static str {
    let given = declare.arguments.get(QUEUE_TYPE).and_then(warren_catalog::Value::as_str);
    ["quorum", "stream"].into_iter().find(|kind| given == Some(kind)).unwrap_or("classic")
}

/// As in RabbitMQ, queues and exchanges in definitions are durable by default.
fn is_durable(body: &Body) -> bool {
    body.any("durable") != false
}
