//! A policy of the cluster under test: what it can lose, and where it takes messages.

use std::fmt;

use serde::Deserialize;
use serde_json::{Map, Value};
use warren_http_client::encode;

use crate::{Api, FaultError};

/// A policy with all its settings.
#[derive(Debug, Deserialize)]
pub(crate) struct Policy {
    #[serde(skip)]
    name: String,
    /// RabbitMQ's keys.
    definition: Map<String, Value>,
    /// The keys of a policy file, unless `definition` expresses them all.
    settings: Value,
}

/// The replication mode of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Mirror,
    PrimaryBackup,
    Remote,
    MultiActive,
    /// A mode that this release does not know, with its name.
    Other(String),
}

impl fmt::Display for Mode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Mirror => "mirror",
            Self::PrimaryBackup => "primary-backup",
            Self::Remote => "remote",
            Self::MultiActive => "multi-active",
            Self::Other(name) => name,
        })
    }
}

fn refuse<T>(reason: String) -> Result<T, FaultError> {
    Err(FaultError::Refused(reason))
}

impl Policy {
    pub(crate) fn read(api: &impl Api, vhost: &str, name: &str) -> Result<Self, FaultError> {
        match api.get::<Self>(&format!("/api/policies/{}/{}/settings", encode(vhost), encode(name))) {
            Err(FaultError::Request(error)) if error.status() == Some(404) => {
                refuse(format!("cannot read the mode of policy '{name}', which needs nodes of 0.5.0 or later: {error}"))
            }
            policy => Ok(Self { name: name.to_owned(), ..policy? }),
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        if self.is_federated() {
            return Mode::Remote;
        }
        match self.settings["mode"].as_str() {
            None | Some("mirror") => Mode::Mirror,
            Some("primary-backup") => Mode::PrimaryBackup,
            Some("remote") => Mode::Remote,
            Some("multi-active") => Mode::MultiActive,
            Some(other) => Mode::Other(other.to_owned()),
        }
    }

    /// Whether the table of its replication mode has this value.
    fn has_setting(&self, key: &str, value: impl Into<Value>) -> bool {
        let value = value.into();
        ["mirror", "primary-backup"].iter().any(|table| self.settings[table][key] == value)
    }

    pub(crate) fn is_asynchronous(&self) -> bool {
        self.has_setting("replication", "async")
    }

    pub(crate) fn confirms_from_memory(&self) -> bool {
        self.has_setting("durability", "memory")
    }

    pub(crate) fn allows_unclean_takeover(&self) -> bool {
        let is_always = |key: &str| self.definition.get(key).is_some_and(|value| value == "always");
        self.has_setting("unclean", true)
            || self.has_setting("promote-on-shutdown", "always")
            || is_always("ha-promote-on-failure")
            || is_always("ha-promote-on-shutdown")
    }

    pub(crate) fn serves_only_at_primary(&self) -> bool {
        self.has_setting("clients", "primary")
    }

    pub(crate) fn is_federated(&self) -> bool {
        self.definition.keys().any(|key| key.starts_with("federation-upstream"))
    }

    /// The keys of its shovel, if it has one.
    pub(crate) fn shovel(&self) -> Option<&Map<String, Value>> {
        self.settings["remote"]["shovel"].as_object()
    }

    /// Refuses a policy that would mix the drill's messages with those of applications. `source` is the key by which an
    /// upstream names a fixed source: `queue` or `exchange`.
    pub(crate) fn check_separation(&self, api: &impl Api, vhost: &str, source: &str) -> Result<(), FaultError> {
        let name = &self.name;
        if self.settings.get("prepared").is_some() {
            return refuse(format!("policy '{name}' would publish the drill's messages as prepared messages"));
        }
        let is_set = |key: &&str| self.shovel().is_some_and(|shovel| shovel.contains_key(*key));
        if let Some(key) = ["dest-queue", "dest-exchange", "dest-address"].into_iter().find(is_set) {
            return refuse(format!(
                "the shovel of policy '{name}' has a `{key}`, which would get the drill's messages"
            ));
        }
        if self.is_federated() { self.check_upstreams(api, vhost, source) } else { Ok(()) }
    }

    /// Refuses upstreams that name their own source: the drill would consume the messages of an application.
    fn check_upstreams(&self, api: &impl Api, vhost: &str, key: &str) -> Result<(), FaultError> {
        let only = self.definition.get("federation-upstream");
        for component in ["federation-upstream", "federation-upstream-set"] {
            let rows: Vec<Value> = api.get(&format!("/api/parameters/{component}/{}", encode(vhost)))?;
            let is_used =
                |row: &&Value| only.is_none_or(|only| component == "federation-upstream" && row["name"] == *only);
            let has_source = |row: &&Value| match &row["value"] {
                Value::Array(members) => members.iter().any(|member| member.get(key).is_some()),
                upstream => upstream.get(key).is_some(),
            };
            if let Some(row) = rows.iter().filter(is_used).find(has_source) {
                return refuse(format!(
                    "{component} {} has the key `{key}`, so the drill would consume from that {key}",
                    row["name"]
                ));
            }
        }
        Ok(())
    }
}
