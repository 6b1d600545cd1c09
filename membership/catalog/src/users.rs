//! Users and their permissions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::limits::UserLimits;
use super::outcome::{Change, Outcome};
use super::pattern::{Pattern, PatternError};
use super::refusal::Refusal;
use super::{Capability, State};

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The hash of its password as a PHC string.
    pub password_hash: String,
    /// `administrator`, `monitoring`, …; see [`State::stored_tags`] for their order.
    pub tags: Vec<String>,
    /// Its permissions by vhost.
    pub permissions: BTreeMap<String, Permissions>,
    /// Its topic permissions by vhost and exchange. Exchanges that are not listed can be used with
    /// all routing keys.
    pub topics: BTreeMap<String, BTreeMap<String, TopicPermissions>>,
    /// Its limits.
    pub limits: UserLimits,
}

/// What a user may do in a vhost. Each verb has a regular expression that may match anywhere in the
/// name of the queue or exchange. An empty one allows nothing, as in RabbitMQ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// Create and delete.
    pub configure: Pattern,
    /// Publish to, bind to.
    pub write: Pattern,
    /// Consume, get, purge, bind from.
    pub read: Pattern,
}

impl Permissions {
    /// Allows everything.
    #[must_use]
    pub fn all() -> Self {
        let any = || Pattern::new(".*");
        Self { configure: any(), write: any(), read: any() }
    }
}

/// The routing keys with which a user may publish to a topic exchange (`write`) and bind to it
/// (`read`). The variables `{username}` and `{vhost}` are replaced by the user's name and the
/// vhost, which match literally.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPermissions {
    /// The expression for publishing, as given.
    pub write: String,
    /// The expression for binding, as given.
    pub read: String,
    /// Both with the variables replaced: write, read.
    patterns: (Pattern, Pattern),
}

/// A topic permission has an invalid regular expression.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", verb.name())]
pub struct InvalidTopicPermission {
    verb: Verb,
    error: PatternError,
}

impl TopicPermissions {
    /// Creates the permissions of this user in this vhost.
    ///
    /// # Errors
    /// Names the invalid regular expression, and why it is invalid.
    pub fn new(user: &str, vhost: &str, write: &str, read: &str) -> Result<Self, InvalidTopicPermission> {
        let expanded = |verb: Verb, source: &str| {
            let source =
                source.replace("{username}", &Pattern::escape(user)).replace("{vhost}", &Pattern::escape(vhost));
            Pattern::check(&source).map_err(|error| InvalidTopicPermission { verb, error })?;
            Ok(Pattern::new(source))
        };
        let patterns = (expanded(Verb::Write, write)?, expanded(Verb::Read, read)?);
        Ok(Self { write: write.to_owned(), read: read.to_owned(), patterns })
    }

    /// The patterns for writing and reading, with the variables replaced.
    #[must_use]
    pub fn expanded(&self) -> [&Pattern; 2] {
        [&self.patterns.0, &self.patterns.1]
    }

    /// Whether the user may use the routing key. `Configure` is always allowed, as it involves no
    /// routing key.
    #[must_use]
    pub fn allow(&self, verb: Verb, routing_key: &str) -> bool {
        match verb {
            Verb::Write => self.patterns.0.allows(routing_key),
            Verb::Read => self.patterns.1.allows(routing_key),
            Verb::Configure => true,
        }
    }
}

/// The kind of access that a client needs to a queue or exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Declare, delete.
    Configure,
    /// Publish, bind a queue.
    Write,
    /// Consume, get, purge, bind to an exchange.
    Read,
}

impl Verb {
    /// The name in RabbitMQ's error texts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Configure => "configure",
            Self::Write => "write",
            Self::Read => "read",
        }
    }
}

impl State {
    /// A user's tags as the catalog stores them. They keep their order, because tools compare them as a list. Before
    /// version 10, some nodes read them as a set, and all nodes must reach the same state.
    #[must_use]
    pub fn stored_tags(&self, mut tags: Vec<String>) -> Vec<String> {
        if !self.supports(Capability::OrderedTags) {
            tags.sort();
            tags.dedup();
        }
        tags
    }

    pub(super) fn put_user(
        &mut self,
        name: &str,
        password_hash: &str,
        tags: &[String],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let tags = self.stored_tags(tags.to_vec());
        let user = self.users.entry(name.to_owned()).or_default();
        user.password_hash = password_hash.to_owned();
        user.tags = tags;
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    pub(super) fn delete_user(&mut self, name: &str, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        self.users.remove(name).ok_or_else(|| Refusal::UnknownUser(name.to_owned()))?;
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    /// Sets a user's permissions in a vhost; `None` revokes all access to it.
    pub(super) fn set_permissions(
        &mut self,
        user: &str,
        vhost: &str,
        permissions: Option<&Permissions>,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        self.vhost(vhost)?;
        let found = self.users.get_mut(user).ok_or_else(|| Refusal::UnknownUser(user.to_owned()))?;
        found.permissions.remove(vhost);
        found.permissions.extend(permissions.map(|permissions| (vhost.to_owned(), permissions.clone())));
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    pub(super) fn set_topic_permissions(
        &mut self,
        user: &str,
        vhost: &str,
        exchange: &str,
        permissions: &TopicPermissions,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        self.vhost(vhost)?;
        let found = self.users.get_mut(user).ok_or_else(|| Refusal::UnknownUser(user.to_owned()))?;
        found.topics.entry(vhost.to_owned()).or_default().insert(exchange.to_owned(), permissions.clone());
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }

    pub(super) fn clear_topic_permissions(
        &mut self,
        user: &str,
        vhost: &str,
        exchange: Option<&str>,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        self.vhost(vhost)?;
        let found = self.users.get_mut(user).ok_or_else(|| Refusal::UnknownUser(user.to_owned()))?;
        if let (Some(exchange), Some(topics)) = (exchange, found.topics.get_mut(vhost)) {
            topics.remove(exchange);
        }
        if exchange.is_none() || found.topics.get(vhost).is_some_and(BTreeMap::is_empty) {
            found.topics.remove(vhost);
        }
        changes.push(Change::Users);
        Ok(Outcome::Done)
    }
}
