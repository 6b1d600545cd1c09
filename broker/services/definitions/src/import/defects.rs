//! Entries that RabbitMQ imports although they cannot work as written. The same file must start both brokers, so each
//! of them is corrected or skipped, with a warning. An entry that restricts something is never skipped.

use serde_json::{Map, Value};
use warren_catalog::{Command, ExchangeKind, TopicPermissions};

use super::Import;
use crate::location::Location;
use crate::{parameters, policies, vhosts};

/// The name of a policy that has none in the file.
const UNNAMED_POLICY: &str = "unnamed";

/// Topic permissions whose entry names no exchange.
pub(super) struct UnboundTopics {
    pub(super) location: Location,
    pub(super) user: String,
    pub(super) vhost: String,
    pub(super) permissions: TopicPermissions,
}

impl Import {
    /// Corrects the defects of an entry. Returns `None` if the entry is skipped.
    pub(super) fn correct(&mut self, mut row: Map<String, Value>, location: Location) -> Option<Map<String, Value>> {
        if let Some(field) = self.missing_field(&row, location.kind) {
            self.warn(location, format!("skipped: `{field}` is missing"));
            return None;
        }
        match location.kind {
            "exchanges" => self.correct_alternate_exchange(&mut row, location),
            "parameters" if row.get("component").is_some_and(|name| name == parameters::VHOST_LIMITS) => {
                row.insert("name".to_owned(), "limits".into());
            }
            "parameters" if row.get("component").is_some_and(|name| name != policies::OPERATORS) => {
                self.correct_upstream(&mut row, location);
            }
            _ => {}
        }
        Some(row)
    }

    /// A field without which the entry has no effect in RabbitMQ.
    fn missing_field(&self, row: &Map<String, Value>, kind: &str) -> Option<&'static str> {
        let is_missing = |field: &&str| row.get(*field).is_none_or(Value::is_null);
        let is_link = || warren_links::COMPONENTS.iter().any(|link| row.get("component").is_some_and(|it| it == link));
        match kind {
            "exchanges" => Some("name").filter(is_missing),
            "parameters" if is_link() => Some("name").filter(is_missing),
            "bindings" if self.only.is_some() => ["source", "destination"].into_iter().find(is_missing),
            "bindings" => ["source", "destination", "vhost"].into_iter().find(is_missing),
            "global_parameters" => Some("value").filter(|field| !row.contains_key(*field)),
            _ => None,
        }
    }

    fn correct_alternate_exchange(&mut self, row: &mut Map<String, Value>, location: Location) {
        const KEY: &str = "alternate-exchange";
        if let Some(Value::Object(arguments)) = row.get_mut("arguments")
            && let Some(value) = arguments.get(KEY).filter(|value| !value.is_string())
        {
            self.warn(
                location,
                format!("`{KEY}` is {value}, expected a string: imported without an alternate exchange"),
            );
            arguments.remove(KEY);
        }
    }

    fn correct_upstream(&mut self, row: &mut Map<String, Value>, location: Location) {
        let upstreams = match row.get_mut("value") {
            Some(Value::Array(set)) => set.as_mut_slice(),
            value => value.map(std::slice::from_mut).unwrap_or_default(),
        };
        for upstream in upstreams.iter_mut().filter_map(Value::as_object_mut) {
            self.round_up(upstream, "expires", location);
            self.round_up(upstream, "message-ttl", location);
        }
    }

    /// A policy without a name is in effect in RabbitMQ, and may hold limits.
    pub(super) fn correct_policy(&mut self, row: &mut Map<String, Value>, location: Location) {
        if row.get("name").is_some_and(|name| name.is_null() || name == "") {
            self.warn(location, format!("`name` is missing: imported as the policy '{UNNAMED_POLICY}'"));
            row.insert("name".to_owned(), UNNAMED_POLICY.into());
        }
        self.round_up(row, "priority", location);
    }

    pub(super) fn correct_default_queue_type(&mut self, row: &mut Map<String, Value>, location: Location) {
        const KEY: &str = "default_queue_type";
        if let Some(Err(error)) = row.get(KEY).and_then(Value::as_str).map(vhosts::queue_type) {
            self.warn(location, format!("{error}: imported without it"));
            row.remove(KEY);
        }
    }

    fn round_up(&mut self, object: &mut Map<String, Value>, key: &str, location: Location) {
        let Some(value) = object.get_mut(key).filter(|value| value.is_f64()) else { return };
        // A number that is out of range stays, and is reported as an error.
        if let Some(Ok(whole)) = value.as_f64().map(|number| number.ceil().to_string().parse::<i64>()) {
            self.warn(location, format!("`{key}` is {value}, expected an integer: imported as {whole}"));
            *value = whole.into();
        }
    }

    /// Applies topic permissions without an exchange to all topic exchanges for which the user has none. Skipping
    /// them would leave the user unrestricted.
    pub(super) fn bind_topic_permissions(&mut self) {
        for UnboundTopics { location, user, vhost, permissions } in std::mem::take(&mut self.unbound_topics) {
            let exchanges = self.trial.vhost(&vhost).into_iter().flat_map(|vhost| &vhost.exchanges);
            let unrestricted: Vec<String> = exchanges
                .filter(|(_, exchange)| exchange.routes_as() == ExchangeKind::Topic)
                .filter(|(name, _)| self.trial.topic_permissions(&user, &vhost, name).is_none())
                .map(|(name, _)| name.clone())
                .collect();
            for exchange in unrestricted {
                let user = user.clone();
                let vhost = vhost.clone();
                let permissions = permissions.clone();
                self.stage(location, Command::SetTopicPermissions { user, vhost, exchange, permissions });
            }
            let result = "applied to all existing topic exchanges for which the user has no topic permissions";
            self.warn(location, format!("`exchange` is missing: {result}"));
        }
    }
}
