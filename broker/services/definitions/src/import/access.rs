//! Imports virtual hosts, users and permissions.

use serde_json::{Map, Value, json};
use warren_broker::auth::hashes::{self, ForeignHashError};
use warren_broker::auth::passwords;
use warren_broker::catalog::vhosts::Metadata;
use warren_catalog::{Command, Subject, TopicPermissions};

use super::defects::UnboundTopics;
use super::{EntryError, Import, NAMED};
use crate::error::InputError;
use crate::fields::{Body, Field, Kind, required};
use crate::location::Location;
use crate::{limits, permissions, users, vhosts};

const PERMISSION: &[Field] = &[required("user", Kind::Text, "")];
const USER: &[Field] = &[NAMED, required("tags", Kind::Texts, "")];

impl Import {
    pub(super) fn virtual_host(&mut self, mut row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        // Since RabbitMQ 3.11 the metadata of a vhost is in an object of its own. RabbitMQ reads the default queue
        // type only from there.
        if let Some(Value::Object(metadata)) = row.remove("metadata") {
            for (key, value) in metadata {
                let is_type = key == "default_queue_type" && value.is_string() && value != vhosts::UNDEFINED;
                if is_type || !row.contains_key(&key) {
                    row.insert(key, value);
                }
            }
        }
        self.correct_default_queue_type(&mut row, location);
        let limits = row.remove("limits");
        let body = Body::of(row, &[&[NAMED], vhosts::FIELDS].concat())?;
        let name = body.text("name").ok_or_else(|| InputError::MissingFields(vec!["name"]))?.to_owned();
        // An invalid entry must not create its vhost.
        vhosts::read(&body, &Metadata::default())?;
        let is_new = self.trial.vhost(&name).is_err();
        let vhost = name.clone();
        self.stage(location, Command::PutVhost { name: name.clone() });
        self.stage_update(location, Metadata::subject(&name), move |catalog| {
            let before = Metadata::of(catalog, &vhost);
            let metadata = vhosts::read(&body, &before)?;
            Ok((is_new || metadata != before).then(|| metadata.keep(&vhost)))
        })?;
        if let Some(Value::Object(wanted)) = limits {
            self.limits.push((location, name, wanted));
        }
        Ok(())
    }

    pub(super) async fn user(&mut self, mut row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        // The form of RabbitMQ 2, which all later versions still read.
        if let Some(is_administrator) = row.get("administrator").and_then(Value::as_bool) {
            row.entry("tags").or_insert(json!(if is_administrator { "administrator" } else { "" }));
        }
        let body = Body::of(row, &[USER, users::FIELDS].concat())?;
        let name = body.text_or_empty("name").to_owned();
        let password_hash = self.password_hash(&name, &body, location).await?;
        let tags = self.trial.stored_tags(body.texts("tags").unwrap_or_default());
        let known = self.trial.user(&name);
        let subject = Subject::User(name.clone());
        if known.is_some_and(|user| user.password_hash == password_hash) {
            // The entry keeps the password, so it must not undo a concurrent change of it.
            let name = name.clone();
            self.stage_update(location, subject.clone(), move |catalog| {
                let changed = catalog.user(&name).filter(|user| user.tags != tags);
                let name = name.clone();
                let tags = tags.clone();
                Ok(changed.map(|user| Command::PutUser { name, password_hash: user.password_hash.clone(), tags }))
            })?;
        } else {
            self.stage(location, Command::PutUser { name: name.clone(), password_hash, tags });
        }
        let wanted = body.object("limits");
        self.stage_update(location, subject, move |catalog| {
            let before = catalog.user(&name).map(|user| user.limits).unwrap_or_default();
            let mut limits = before;
            limits::amend_user(&wanted, &mut limits)?;
            catalog.check_quota(limits.quota)?;
            Ok((limits != before).then(|| limits.command(name.clone())))
        })
    }

    /// The hash to store for a user. It is empty if the user cannot log in with a password.
    async fn password_hash(&mut self, user: &str, body: &Body, location: Location) -> Result<String, EntryError> {
        let current = self.trial.user(user).map(|user| user.password_hash.clone()).unwrap_or_default();
        // Erlang's decoder skips white space, such as the line breaks that `base64` writes.
        let given: String = body.text_or_empty("password_hash").split_whitespace().collect();
        if let Some(password) = body.text("password").filter(|password| given.is_empty() && !password.is_empty()) {
            // A new salt would turn every import into a change of the password.
            let is_complete = !self.for_scram || warren_broker::auth::scram::has_verifiers(&current);
            return match is_complete && passwords::is_hash_of(current.clone(), password.to_owned()).await {
                true => Ok(current),
                false => passwords::hash(password.to_owned(), self.for_scram).await.map_err(EntryError::value),
            };
        }
        // Hand-written files name the algorithm as `sha256` or `SHA-256`.
        let algorithm =
            body.text("hashing_algorithm").map(|name| match name.to_lowercase().replace('-', "").as_str() {
                short @ ("sha256" | "sha512" | "md5") => format!("rabbit_password_hashing_{short}"),
                _ => name.to_owned(),
            });
        match hashes::keep(&given, algorithm.as_deref()) {
            // RabbitMQ stores such a hash, although no password matches it.
            Err(error @ (ForeignHashError::Malformed(_) | ForeignHashError::Algorithm(_))) => {
                let result = if current.is_empty() { "has no password" } else { "keeps its current password" };
                self.warn(location, format!("{error}: user '{user}' {result}"));
                Ok(current)
            }
            kept => kept.map_err(EntryError::value),
        }
    }

    pub(super) fn permissions(&mut self, mut row: Map<String, Value>, location: Location) -> Result<(), EntryError> {
        let verbs = ["configure", "write", "read"];
        let mut sources = verbs.iter().filter_map(|verb| row.get(*verb)?.as_str());
        if sources.any(|source| source.contains("{username}") || source.contains("{vhost}")) {
            self.note(location, "as in RabbitMQ, {username} and {vhost} are variables only in topic permissions");
        }
        for verb in verbs {
            self.respell(row.get_mut(verb), location);
        }
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, PERMISSION)?;
        let user = body.text_or_empty("user").to_owned();
        let permissions = permissions::read(&body)?;
        let known = self.trial.user(&user).and_then(|user| user.permissions.get(&vhost));
        if known != Some(&permissions) {
            self.stage(location, Command::SetPermissions { user, vhost, permissions });
        }
        Ok(())
    }

    pub(super) fn topic_permissions(
        &mut self,
        mut row: Map<String, Value>,
        location: Location,
    ) -> Result<(), EntryError> {
        for verb in ["write", "read"] {
            self.respell(row.get_mut(verb), location);
        }
        row.entry("exchange").or_insert(Value::Null);
        let vhost = self.vhost(&row)?;
        let body = Body::of(row, &[PERMISSION, permissions::TOPIC_FIELDS].concat())?;
        let user = body.text_or_empty("user").to_owned();
        let write = body.text_or_empty("write");
        let read = body.text_or_empty("read");
        let permissions = TopicPermissions::new(&user, &vhost, write, read).map_err(EntryError::value)?;
        let Some(exchange) = body.text("exchange").map(str::to_owned) else {
            self.unbound_topics.push(UnboundTopics { location, user, vhost, permissions });
            return Ok(());
        };
        let known = self.trial.user(&user).and_then(|user| user.topics.get(&vhost)?.get(&exchange));
        if known != Some(&permissions) {
            self.stage(location, Command::SetTopicPermissions { user, vhost, exchange, permissions });
        }
        Ok(())
    }
}
