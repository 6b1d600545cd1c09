//! The state that the mappers share: RabbitMQ's remaining keys, and the options, notes and errors so far.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use figment::value::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::erlang::Term;
use super::{Environment, Loaded, Note, plugins};
use crate::error::Origin;
use crate::load::{Base, Layers};
use crate::{ConfigError, Period, Problem, Secret, Size};

/// One of RabbitMQ's settings, in the form of rabbitmq.conf.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    /// The key. A dot within a segment is escaped as `\.`.
    pub(super) key: String,
    pub(super) value: String,
    /// The value, if it was written as an Erlang term.
    pub(super) term: Option<Term>,
    pub(super) origin: Origin,
}

impl Entry {
    pub(super) fn new(key: impl Into<String>, value: impl Into<String>, origin: Origin) -> Self {
        Self { key: key.into(), value: value.into(), term: None, origin }
    }

    /// The value as a path. As in RabbitMQ, a relative path starts at the working directory.
    pub(super) fn path(&self) -> PathBuf {
        std::path::absolute(&self.value).unwrap_or_else(|_| PathBuf::from(&self.value))
    }

    /// An error in this setting.
    pub(super) fn problem(&self, reason: impl Into<String>) -> (Origin, Problem) {
        (self.origin.clone(), Problem { path: vec![self.key.clone()], reason: reason.into() })
    }
}

/// Whether `key` is `prefix` or below it.
pub(super) fn is_under(key: &str, prefix: &str) -> bool {
    key.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// A translation in progress.
pub(super) struct Translation<'a> {
    pub(super) environment: &'a Environment,
    /// The enabled plugins.
    pub(super) plugins: Vec<String>,
    /// The settings that no mapper has taken yet, by key.
    pub(super) entries: BTreeMap<String, Entry>,
    pub(super) notes: Vec<Note>,
    pub(super) problems: Vec<(Origin, Problem)>,
    pub(super) joining: crate::Joining,
    layers: &'a Layers,
    base: Base,
    ignored: Vec<String>,
}

impl<'a> Translation<'a> {
    pub(super) fn new(environment: &'a Environment, layers: &'a Layers) -> Self {
        Self {
            environment,
            plugins: Vec::new(),
            entries: BTreeMap::new(),
            notes: Vec::new(),
            problems: Vec::new(),
            joining: crate::Joining::default(),
            layers,
            base: Base::default(),
            ignored: Vec::new(),
        }
    }

    /// Adds a setting. It replaces an earlier one with the same key.
    pub(super) fn insert(&mut self, entry: Entry) {
        self.entries.insert(entry.key.clone(), entry);
    }

    /// Takes a setting, which makes the caller responsible for it.
    pub(super) fn take(&mut self, key: &str) -> Option<Entry> {
        self.entries.remove(key)
    }

    /// Takes all settings below a prefix, each with the rest of its key. Numbered keys are in numeric order.
    pub(super) fn take_all(&mut self, prefix: &str) -> Vec<(String, Entry)> {
        let prefix = format!("{prefix}.");
        let taken = self.entries.extract_if(.., |key, _| key.starts_with(&prefix));
        let mut taken: Vec<_> = taken.map(|(key, entry)| (key[prefix.len()..].replace("\\.", "."), entry)).collect();
        taken.sort_by_key(|(rest, _)| rest.split('.').next().and_then(|first| first.parse::<u64>().ok()));
        taken
    }

    /// Whether a setting at or below the prefix remains.
    pub(super) fn has(&self, prefix: &str) -> bool {
        self.entries.keys().any(|key| is_under(key, prefix))
    }

    /// Sets a native option. If the value turns out to be invalid, the error points at `from`.
    pub(super) fn set(&mut self, option: &str, value: impl Serialize, from: &Entry) {
        match Value::serialize(value) {
            Ok(value) => self.base.set(option, value, (from.key.clone(), from.origin.clone())),
            Err(error) => self.refuse(from, error.to_string()),
        }
    }

    /// Like [`Self::set`], for a value that is RabbitMQ's default unless a setting has contributed to it.
    pub(super) fn set_from(&mut self, option: &str, value: impl Serialize, from: Option<&Entry>) {
        match from {
            Some(entry) => self.set(option, value, entry),
            None => self.set_default(option, value),
        }
    }

    /// Makes errors in an option or a list item point at `from`, without setting it.
    pub(super) fn trace(&mut self, option: &str, from: &Entry) {
        self.base.trace(option, (from.key.clone(), from.origin.clone()));
    }

    /// Takes a setting, if it exists, and sets `option` to its text.
    pub(super) fn map_text(&mut self, key: &str, option: &str) {
        self.map(key, option, |_, entry| Some(entry.value.clone()));
    }

    /// Takes a setting, if it exists, and sets `option` to its parsed value. `parse` records invalid values.
    pub(super) fn map<T: Serialize>(
        &mut self,
        key: &str,
        option: &str,
        parse: impl FnOnce(&mut Self, &Entry) -> Option<T>,
    ) {
        if let Some(entry) = self.take(key)
            && let Some(value) = parse(self, &entry)
        {
            self.set(option, value, &entry);
        }
    }

    /// Sets a native option to RabbitMQ's default.
    pub(super) fn set_default(&mut self, option: &str, value: impl Serialize) {
        self.set(option, value, &Entry::new(option, "", Origin::Default));
    }

    /// The value of a native option so far, including what Warren's own sources override.
    pub(super) fn get<T: DeserializeOwned>(&self, option: &str) -> Option<T> {
        self.layers.merged(&self.base).find_value(option).ok()?.deserialize().ok()
    }

    /// Whether one of Warren's own sources sets the option.
    pub(super) fn is_overridden(&self, option: &str) -> bool {
        self.layers.sets(option)
    }

    /// Lists a setting in the one log line about settings that have no meaning for Warren.
    pub(super) fn ignore(&mut self, entry: &Entry) {
        self.ignored.push(entry.key.clone());
    }

    pub(super) fn warn(&mut self, entry: &Entry, text: impl AsRef<str>) {
        self.notes.push(Note::Warning(format!("{}: {}: {}", entry.origin, entry.key, text.as_ref())));
    }

    pub(super) fn inform(&mut self, entry: &Entry, text: impl AsRef<str>) {
        self.notes.push(Note::Info(format!("{}: {}: {}", entry.origin, entry.key, text.as_ref())));
    }

    /// Prevents the start.
    pub(super) fn refuse(&mut self, entry: &Entry, reason: impl Into<String>) {
        self.problems.push(entry.problem(reason));
    }

    /// Runs a mapper of settings that are safe to ignore. Its refusals become warnings.
    pub(super) fn tolerate<T>(&mut self, map: impl FnOnce(&mut Self) -> T) -> T {
        let known = self.problems.len();
        let result = map(self);
        for (origin, Problem { path, reason }) in self.problems.split_off(known) {
            self.notes.push(Note::Warning(format!("{origin}: {}: no effect: {reason}", path.join("."))));
        }
        result
    }

    /// Passes on a parsed value, or records what was expected instead.
    pub(super) fn expect<T>(&mut self, entry: &Entry, parsed: Option<T>, expected: &str) -> Option<T> {
        if parsed.is_none() {
            self.refuse(entry, format!("invalid value {:?}, expected {expected}", entry.value));
        }
        parsed
    }

    pub(super) fn boolean(&mut self, entry: &Entry) -> Option<bool> {
        self.choice(entry, &[("true", true), ("false", false)])
    }

    /// A whole number in the range of `T`.
    pub(super) fn number<T: FromStr>(&mut self, entry: &Entry) -> Option<T> {
        let is_number = entry.value.parse::<u128>().is_ok();
        let expected = if is_number { "a smaller number" } else { "a whole number, 0 or more" };
        self.expect(entry, entry.value.parse().ok(), expected)
    }

    /// A number of bytes, without a unit.
    pub(super) fn bytes(&mut self, entry: &Entry) -> Option<Size> {
        self.number(entry).map(Size::bytes)
    }

    /// A number of seconds, without a unit.
    pub(super) fn seconds(&mut self, entry: &Entry) -> Option<Period> {
        self.number(entry).map(Period::secs)
    }

    /// A number, or `None` for `infinity`.
    pub(super) fn limit(&mut self, entry: &Entry) -> Option<u64> {
        if entry.value == "infinity" { None } else { self.number(entry) }
    }

    pub(super) fn choice<T: Clone>(&mut self, entry: &Entry, choices: &[(&str, T)]) -> Option<T> {
        let chosen =
            choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(&entry.value)).map(|(_, value)| value.clone());
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        self.expect(entry, chosen, &format!("one of {}", names.join(", ")))
    }

    /// A password. Errors never show it.
    pub(super) fn secret(&mut self, entry: &Entry) -> Option<Secret> {
        if matches!(entry.term, Some(Term::Tuple(_))) {
            self.refuse(entry, "expected a binary such as <<\"text\">>");
            return None;
        }
        Some(entry.value.as_str().into())
    }

    /// Applies Warren's own sources, and validates the result.
    pub(super) fn finish(mut self) -> Result<Loaded, ConfigError> {
        if !self.problems.is_empty() {
            self.problems.sort_by_key(|(origin, _)| match origin {
                Origin::File(place) => Some((place.file.clone(), place.line)),
                _ => None,
            });
            return Err(ConfigError::Invalid(self.problems));
        }
        let mut config = self.layers.resolve(&self.base)?;
        config.cluster.joining = self.joining;
        if !self.ignored.is_empty() {
            self.ignored.sort();
            let keys = self.ignored.join(", ");
            self.notes.push(Note::Info(format!("ignoring settings that tune Erlang or RabbitMQ's internals: {keys}")));
        }
        self.plugins.retain(|name| plugins::support(name) == Some(plugins::Support::BuiltIn));
        Ok(Loaded { config, notes: self.notes, plugins: self.plugins, environment: self.environment.clone() })
    }
}
