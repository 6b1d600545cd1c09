//! Derives events from catalog commands. Events for exchanges, queues, bindings and virtual hosts come from the changes
//! that a command caused, because one deletion can cascade. All other events come from the command itself, which has
//! more detail.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value as Json;
use warren_catalog::policies::{OPERATOR_POLICY_COMPONENT, POLICY_COMPONENT};
use warren_catalog::standby;
use warren_catalog::{BindingChange, Change, Command, Destination, ParameterKey, State, UserLimits, VhostLimits};
use warren_fields::{FieldArray, FieldTable, ShortStr, Value};
use warren_policy::{Policy, Setting};

use super::{BROKER, Event, Events, pid, terms};
use crate::catalog::vhosts;

/// A command that is being proposed, and its events.
#[derive(Debug)]
pub struct Changing {
    by: String,
    /// Whether the command removes a binding. A binding that is removed by a cascade is attributed to the broker.
    unbinds: bool,
    command_events: Vec<Event>,
}

impl Changing {
    /// Prepares the events of a command that a user is about to propose.
    #[must_use]
    pub fn new(by: &str, catalog: &State, command: &Command) -> Self {
        let unbinds = matches!(command, Command::Unbind(_));
        Self { by: by.to_owned(), unbinds, command_events: command_events(catalog, command) }
    }

    /// Publishes the events, after the command has been applied with these changes.
    pub fn done(self, events: &Events, catalog: &State, changes: &[Change]) {
        if changes.is_empty() {
            return;
        }
        for event in self.command_events {
            events.emit(|| event.by(&self.by));
        }
        for change in changes {
            let by = if matches!(change, Change::Unbound(_)) && !self.unbinds { BROKER } else { &self.by };
            events_of(catalog, change, changes).into_iter().for_each(|event| events.emit(|| event.by(by)));
        }
    }
}

fn text(text: &str) -> Value {
    Value::text(text)
}

fn number(n: u64) -> Value {
    Value::I64(i64::try_from(n).unwrap_or(i64::MAX))
}

/// The events that follow from the command alone.
fn command_events(catalog: &State, command: &Command) -> Vec<Event> {
    match command {
        Command::PutUser { name, password_hash, tags } => {
            let known = catalog.user(name);
            let event = match known {
                None => Some("user.created"),
                Some(known) => (known.password_hash != *password_hash).then_some("user.password.changed"),
            };
            let tags: FieldArray = tags.iter().map(|tag| text(tag)).collect();
            let tags = Event::new("user.tags.set", [("name", text(name)), ("tags", tags.into())]);
            event.map(|key| Event::new(key, [("name", text(name))])).into_iter().chain([tags]).collect()
        }
        Command::DeleteUser { name } => vec![Event::new("user.deleted", [("name", text(name))])],
        Command::SetPermissions { user, vhost, permissions } => {
            let allowed = [
                ("configure", text(permissions.configure.source())),
                ("write", text(permissions.write.source())),
                ("read", text(permissions.read.source())),
            ];
            vec![Event::new("permission.created", [user_and_vhost(user, vhost).as_slice(), &allowed].concat())]
        }
        Command::ClearPermissions { user, vhost } => {
            vec![Event::new("permission.deleted", user_and_vhost(user, vhost))]
        }
        Command::SetTopicPermissions { user, vhost, exchange, permissions } => {
            let allowed =
                [("exchange", text(exchange)), ("write", text(&permissions.write)), ("read", text(&permissions.read))];
            vec![Event::new("topic.permission.created", [user_and_vhost(user, vhost).as_slice(), &allowed].concat())]
        }
        Command::ClearTopicPermissions { user, vhost, .. } => {
            vec![Event::new("topic.permission.deleted", user_and_vhost(user, vhost))]
        }
        Command::LimitVhost { name, limits } => vhost_limited(name, *limits),
        Command::LimitUser { name, limits } => user_limited(name, *limits),
        Command::LimitVhostWithQuota { name, limits, quota } => vhost_limited(name, limits.with(*quota)),
        Command::LimitUserWithQuota { name, limits, quota } => user_limited(name, limits.with(*quota)),
        Command::SetParameter { key, value } => parameter_set(key, value).into_iter().collect(),
        Command::ClearParameter { key } if !has_no_parameter_event(key) => {
            vec![Event::new("parameter.cleared", parameter(key))]
        }
        Command::ApplyPolicies { policies, .. } => policies_changed(catalog, policies),
        Command::ChangePolicies(change) => {
            change.result(catalog).map(|policies| policies_changed(catalog, &policies)).unwrap_or_default()
        }
        Command::Conditional { command, .. } => command_events(catalog, command),
        _ => Vec::new(),
    }
}

fn user_and_vhost(user: &str, vhost: &str) -> [(&'static str, Value); 2] {
    [("user", text(user)), ("vhost", text(vhost))]
}

fn vhost_limited(name: &str, limits: VhostLimits) -> Vec<Event> {
    limited(["vhost.limits.set", "vhost.limits.cleared"], ("vhost", name), limits.named())
}

fn user_limited(name: &str, limits: UserLimits) -> Vec<Event> {
    limited(["user.limits.set", "user.limits.cleared"], ("username", name), limits.named())
}

fn limited(
    [set, cleared]: [&'static str; 2],
    (field, name): (&'static str, &str),
    limits: impl Iterator<Item = (&'static str, u64)>,
) -> Vec<Event> {
    let limits: Vec<_> = limits.map(|(name, limit)| (name, number(limit))).collect();
    let key = if limits.is_empty() { cleared } else { set };
    vec![Event::new(key, [limits, vec![("name", "limits".into()), (field, text(name))]].concat())]
}

fn has_no_parameter_event(key: &ParameterKey) -> bool {
    // A site's role contains a password. The audit log records its changes instead.
    [
        POLICY_COMPONENT,
        OPERATOR_POLICY_COMPONENT,
        vhosts::COMPONENT,
        standby::COMPONENT,
        warren_catalog::pause::COMPONENT,
        warren_catalog::links::SHOVEL_POSITION,
    ]
    .contains(&key.component.as_str())
}

/// The fields that name a parameter. Global parameters have no virtual host.
fn parameter(key: &ParameterKey) -> Vec<(&'static str, Value)> {
    if key.vhost.is_empty() {
        return vec![("component", "global".into()), ("name", text(&key.name))];
    }
    vec![("component", text(&key.component)), ("name", text(&key.name)), ("vhost", text(&key.vhost))]
}

fn parameter_set(key: &ParameterKey, value: &str) -> Option<Event> {
    let value = crate::authorization::owned::Owned::parse(value).value;
    if key.component == vhosts::COMPONENT {
        let metadata = serde_json::from_value(value).unwrap_or_default();
        return Some(Event::new("vhost.updated", vhost(&key.vhost, &metadata)));
    }
    if has_no_parameter_event(key) {
        return None;
    }
    Some(Event::new("parameter.set", [parameter(key), vec![("value", json(&value))]].concat()))
}

fn vhost(name: &str, metadata: &vhosts::Metadata) -> Vec<(&'static str, Value)> {
    let tags: FieldArray = metadata.tags.iter().map(|tag| text(tag)).collect();
    vec![
        ("name", text(name)),
        ("description", text(&metadata.description)),
        ("tags", tags.into()),
        ("default_queue_type", text(metadata.default_queue_type.as_deref().unwrap_or("undefined"))),
        ("tracing", metadata.tracing.into()),
    ]
}

/// The events for policies that a new set adds, changes or removes.
fn policies_changed(catalog: &State, policies: &[Policy]) -> Vec<Event> {
    let named = |policy: &Policy| (policy.operator, policy.vhost.clone(), policy.name.clone());
    let mut before: BTreeMap<_, &Policy> = catalog.policies().iter().map(|policy| (named(policy), policy)).collect();
    let mut events = Vec::new();
    for policy in policies {
        if before.remove(&named(policy)) != Some(policy) {
            let definition: FieldTable =
                policy.definition().iter().map(|(key, value)| (ShortStr::truncated(key), setting(value))).collect();
            events.push(Event::new(
                "policy.set",
                [
                    ("name", text(&policy.name)),
                    ("vhost", text(&policy.vhost)),
                    ("pattern", text(&policy.pattern)),
                    ("definition", definition.into()),
                    ("priority", Value::I64(policy.priority)),
                    ("apply-to", policy.apply_to.name().into()),
                ],
            ));
        }
    }
    events.extend(before.into_keys().map(|(is_operators, vhost, name)| {
        let key = if is_operators { "operator.policy.cleared" } else { "policy.cleared" };
        Event::new(key, [("name", text(&name)), ("vhost", text(&vhost))])
    }));
    events
}

fn setting(value: &Setting) -> Value {
    match value {
        Setting::Flag(flag) => (*flag).into(),
        Setting::Number(n) => Value::I64(*n),
        Setting::Text(input) => text(input),
        Setting::List(items) => Value::Array(items.iter().map(|item| text(item)).collect()),
    }
}

fn json(value: &Json) -> Value {
    match value {
        Json::Null => Value::Void,
        Json::Bool(flag) => (*flag).into(),
        Json::Number(n) => n.as_i64().map_or_else(|| Value::F64(n.as_f64().unwrap_or_default()), Value::I64),
        Json::String(input) => text(&without_password(input)),
        Json::Array(values) => Value::Array(values.iter().map(json).collect()),
        Json::Object(fields) => {
            Value::Table(fields.iter().map(|(name, value)| (ShortStr::truncated(name), json(value))).collect())
        }
    }
}

/// Removes the user's password and the key's password from a URI, because a subscriber need not be an administrator.
/// Other text is returned unchanged.
fn without_password(input: &str) -> Cow<'_, str> {
    let Some((scheme, rest)) = input.split_once("://") else { return Cow::Borrowed(input) };
    let mut rest = rest.to_owned();
    if let Some((address, query)) = rest.split_once('?') {
        let kept: Vec<&str> = query.split('&').filter(|parameter| !parameter.starts_with("password=")).collect();
        rest = format!("{address}?{}", kept.join("&"));
    }
    let login = rest.rsplit_once('@').and_then(|(login, host)| Some((login.split_once(':')?.0, host)));
    Cow::Owned(login.map_or_else(|| format!("{scheme}://{rest}"), |(user, host)| format!("{scheme}://{user}@{host}")))
}

/// The events for one change. `all_changes` holds all changes of the command, which name the deleted queues.
fn events_of(catalog: &State, change: &Change, all_changes: &[Change]) -> Vec<Event> {
    match change {
        Change::Vhost(name) => {
            let exchanges = catalog.vhost(name).map(|vhost| vhost.exchanges.keys().cloned().collect::<Vec<_>>());
            let exchanges = exchanges.unwrap_or_default().into_iter().filter_map(|it| exchange(catalog, name, &it));
            let event = Event::new("vhost.created", vhost(name, &vhosts::Metadata::of(catalog, name)));
            exchanges.chain([event]).collect()
        }
        Change::VhostDeleted(name) => vec![Event::new("vhost.deleted", [("name", text(name))])],
        Change::Exchange { vhost, name } => exchange(catalog, vhost, name).into_iter().collect(),
        Change::ExchangeDeleted { vhost, name } => {
            vec![Event::new("exchange.deleted", [("name", text(name)), ("vhost", text(vhost))])]
        }
        Change::Bound(binding) => bound("binding.created", catalog, binding, all_changes).into_iter().collect(),
        Change::Unbound(binding) => bound("binding.deleted", catalog, binding, all_changes).into_iter().collect(),
        Change::QueueDeclared(id) => {
            // The queue may have been deleted since.
            let queue = catalog.queue(*id).filter(|queue| queue.hidden_queue_of.is_none() && id.partition() == 0);
            let event = queue.map(|queue| {
                let owner = queue.exclusive.map_or(String::new(), |owner| {
                    let node = catalog.node(owner.process.node).map_or("", |node| node.name.as_str());
                    pid(node, owner.connection, None)
                });
                Event::new(
                    "queue.created",
                    [
                        ("name", text(&queue.name)),
                        ("vhost", text(&queue.vhost)),
                        ("durable", queue.durable.into()),
                        ("auto_delete", queue.auto_delete.into()),
                        ("exclusive", queue.exclusive.is_some().into()),
                        ("owner_pid", text(&owner)),
                        ("arguments", terms(&queue.arguments)),
                    ],
                )
            });
            event.into_iter().collect()
        }
        Change::QueueDeleted { queue, vhost, name } if queue.partition() == 0 => {
            vec![Event::new("queue.deleted", [("name", text(name)), ("vhost", text(vhost))])]
        }
        _ => Vec::new(),
    }
}

fn exchange(catalog: &State, vhost: &str, name: &str) -> Option<Event> {
    let exchange = catalog.exchange(vhost, name).ok()?;
    Some(Event::new(
        "exchange.created",
        [
            ("name", text(name)),
            ("vhost", text(vhost)),
            ("type", exchange.kind.name().into()),
            ("durable", exchange.durable.into()),
            ("auto_delete", exchange.auto_delete.into()),
            ("internal", exchange.internal.into()),
            ("arguments", terms(&exchange.arguments)),
            ("policy", "".into()),
        ],
    ))
}

fn bound(key: &'static str, catalog: &State, binding: &BindingChange, all_changes: &[Change]) -> Option<Event> {
    let (kind, name) = match &binding.destination {
        Destination::Exchange(name) => ("exchange", name.clone()),
        Destination::Queue(id) => {
            let gone = all_changes.iter().find_map(|change| match change {
                Change::QueueDeleted { queue, name, .. } if queue == id => Some(name.clone()),
                _ => None,
            });
            ("queue", gone.or_else(|| Some(catalog.queue(*id)?.name.clone()))?)
        }
    };
    Some(Event::new(
        key,
        [
            ("source_name", text(&binding.exchange)),
            ("source_kind", "exchange".into()),
            ("destination_name", text(&name)),
            ("destination_kind", kind.into()),
            ("routing_key", text(&binding.routing_key)),
            ("arguments", terms(&binding.arguments)),
            ("vhost", text(&binding.vhost)),
        ],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_credentials_are_not_published() {
        assert!(parameter_set(&standby::key(), r#"{"other": {"access": {"password": "secret"}}}"#).is_none());
    }

    #[test]
    fn passwords_are_removed_from_uris() {
        for (input, expected) in [
            ("amqp://me:s%40fe@host:5672/a", "amqp://me@host:5672/a"),
            ("amqps://me:un/encoded@host", "amqps://me@host"),
            ("amqps://host?certfile=/c&password=s@fe&depth=2", "amqps://host?certfile=/c&depth=2"),
            ("amqp://me@host", "amqp://me@host"),
            ("amqp://host:5672/a", "amqp://host:5672/a"),
            ("a:b@c", "a:b@c"),
        ] {
            assert_eq!(json(&input.into()), text(expected));
        }
    }
}
