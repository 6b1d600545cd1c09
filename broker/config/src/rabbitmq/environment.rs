//! The `RABBITMQ_*` variables and rabbitmq-env.conf, and the paths and names that follow from them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::bitnami;
use super::sources::read_lossy;
use super::translation::Entry;
use crate::error::Origin;
use crate::{ConfigError, Place};

const PREFIX: &str = "RABBITMQ_";

/// RabbitMQ's variables. The process's environment overrides rabbitmq-env.conf.
#[derive(Clone)]
pub struct Environment {
    process: BTreeMap<String, String>,
    /// The assignments of rabbitmq-env.conf, by the name as written.
    assigned: BTreeMap<String, (String, Place)>,
    /// The values that Bitnami's conventions give to unset variables, by the name without the prefix.
    fallbacks: BTreeMap<&'static str, Entry>,
    /// Whether Bitnami's variables and directories apply.
    pub(super) reads_bitnami: bool,
    /// Why they do not, if [`Self::read_from`] has decided that.
    pub(super) bitnami_obstacle: Option<String>,
    directory: PathBuf,
    hostname: String,
}

/// Omits the variables, which include passwords.
impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Environment").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Environment {
    /// Reads the process's `variables` and /etc/rabbitmq/rabbitmq-env.conf.
    ///
    /// # Errors
    /// The file is unreadable, or has lines that need a shell.
    pub fn read(variables: impl IntoIterator<Item = (String, String)>) -> Result<Self, ConfigError> {
        Self::read_from(variables, None)
    }

    /// Like [`Self::read`], with another `directory` in place of /etc/rabbitmq.
    ///
    /// # Errors
    /// See [`Self::read`].
    pub fn read_from(
        variables: impl IntoIterator<Item = (String, String)>,
        directory: Option<&Path>,
    ) -> Result<Self, ConfigError> {
        let process: BTreeMap<String, String> = variables.into_iter().collect();
        let read = |reads_bitnami| Self::new(process.clone(), directory, reads_bitnami);
        bitnami::upgrade::environment(read(true), || read(false))
    }

    /// This environment as release 0.3.0 read it.
    pub(super) fn without_bitnami(&self) -> Result<Self, ConfigError> {
        Self::new(self.process.clone(), Some(&self.directory), false)
    }

    fn new(
        process: BTreeMap<String, String>,
        directory: Option<&Path>,
        reads_bitnami: bool,
    ) -> Result<Self, ConfigError> {
        let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        let hostname = hostname.as_ref().or(process.get("HOSTNAME")).map_or("localhost", |name| name.trim()).to_owned();
        let assigned = BTreeMap::new();
        let fallbacks = BTreeMap::new();
        let mut this = Self {
            process,
            assigned,
            fallbacks,
            reads_bitnami,
            bitnami_obstacle: None,
            directory: PathBuf::new(),
            hostname,
        };
        this.directory = directory.map_or_else(|| this.system_path("etc/rabbitmq"), Path::to_owned);
        if reads_bitnami {
            this.fallbacks = bitnami::fallbacks(&this);
        }
        let file = this.file("CONF_ENV_FILE", "rabbitmq-env.conf");
        if file.is_file() {
            this.assign(&file, &read_lossy(&file)?)?;
        }
        Ok(this)
    }

    /// The value of `RABBITMQ_{name}`. An empty variable counts as unset.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.find(name).map(|(value, _)| value).or_else(|| self.fallbacks.get(name).map(|entry| entry.value.as_str()))
    }

    /// The node's name, such as `rabbit@host`.
    #[must_use]
    pub fn node_name(&self) -> String {
        let name = self.get("NODENAME").unwrap_or("rabbit");
        let is_long = matches!(self.get("USE_LONGNAME"), Some("true" | "yes" | "1"));
        let host = if is_long { &self.hostname } else { self.short_hostname() };
        if name.contains('@') { name.to_owned() } else { format!("{name}@{host}") }
    }

    /// The directory that contains the data directories of nodes.
    #[must_use]
    pub fn mnesia_base(&self) -> PathBuf {
        self.path("MNESIA_BASE").unwrap_or_else(|| self.system_path("var/lib/rabbitmq/mnesia"))
    }

    /// The control socket of the node with this name.
    #[must_use]
    pub fn control_socket(&self, node: &str) -> PathBuf {
        self.mnesia_base().join(format!("{node}.sock"))
    }

    /// The file that lists the enabled plugins.
    #[must_use]
    pub fn enabled_plugins_file(&self) -> PathBuf {
        self.file("ENABLED_PLUGINS_FILE", "enabled_plugins")
    }

    /// This environment with another value of `RABBITMQ_{name}`.
    pub(super) fn with(&self, name: &str, value: String) -> Self {
        let mut changed = self.clone();
        changed.process.insert(format!("{PREFIX}{name}"), value);
        changed
    }

    /// This environment with further arguments for Erlang, as `rabbitmq-server` accepts them on its command line.
    #[must_use]
    pub fn with_arguments(&self, arguments: &[String]) -> Self {
        const VARIABLE: &str = "SERVER_START_ARGS";
        // Other words would count as values of the preceding flag.
        let flags = arguments.chunk_by(|_, next| !next.starts_with(['-', '+']));
        let flags = flags.filter(|words| words[0].starts_with(['-', '+']) && !words[0].starts_with("--"));
        flags.fold(self.clone(), |environment, words| {
            let before = environment.get(VARIABLE).unwrap_or_default();
            environment.with(VARIABLE, format!("{before} {}", words.join(" ")))
        })
    }

    /// This file in the configuration directory, whatever the variables name.
    pub(super) fn default_file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The path in a variable, or else this file in the configuration directory.
    pub(super) fn file(&self, variable: &str, default: &str) -> PathBuf {
        self.path(variable).unwrap_or_else(|| self.default_file(default))
    }

    pub(super) fn path(&self, variable: &str) -> Option<PathBuf> {
        self.entry(variable).map(|entry| entry.path())
    }

    /// A path below the root directory, or below RabbitMQ's installation prefix.
    pub(super) fn system_path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("{}/{path}", self.raw("SYS_PREFIX").unwrap_or_default()))
    }

    /// `RABBITMQ_{name}` as a setting.
    pub(super) fn entry(&self, name: &str) -> Option<Entry> {
        let Some((value, place)) = self.find(name) else { return self.fallbacks.get(name).cloned() };
        let variable = format!("{PREFIX}{name}");
        let origin = place.map_or_else(|| Origin::Environment(variable.clone()), |place| Origin::File(place.clone()));
        Some(Entry::new(variable, value, origin))
    }

    /// The names of RabbitMQ's variables that may be set, without the prefix.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let assigned = self.assigned.keys().map(|name| name.strip_prefix(PREFIX).unwrap_or(name));
        self.process.keys().filter_map(|name| name.strip_prefix(PREFIX)).chain(assigned)
    }

    /// Any variable, by its full name.
    pub(super) fn raw(&self, name: &str) -> Option<&str> {
        self.process.get(name).or_else(|| self.assigned.get(name).map(|(value, _)| value)).map(String::as_str)
    }

    pub(super) fn process(&self) -> impl Iterator<Item = (String, String)> + use<> {
        self.process.clone().into_iter()
    }

    /// Whether the hostname is a container's ID or a pod's name, which may change with every replacement.
    pub(super) fn has_generated_hostname(&self) -> bool {
        let is_container_id = self.hostname.len() == 12 && self.hostname.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_container_id || self.raw("KUBERNETES_SERVICE_HOST").is_some()
    }

    /// The machine's name, with and without its domain.
    pub(super) fn hostnames(&self) -> [&str; 2] {
        [&self.hostname, self.short_hostname()]
    }

    fn short_hostname(&self) -> &str {
        self.hostname.split('.').next().unwrap_or_default()
    }

    fn find(&self, name: &str) -> Option<(&str, Option<&Place>)> {
        let variable = format!("{PREFIX}{name}");
        let assigned = |name: &str| self.assigned.get(name).map(|(value, place)| (value.as_str(), Some(place)));
        let process = self.process.get(&variable).map(|value| (value.as_str(), None));
        [process, assigned(&variable), assigned(name)].into_iter().flatten().find(|(value, _)| !value.is_empty())
    }

    /// Applies the assignments of a shell script, and refuses everything else in it.
    fn assign(&mut self, file: &Path, text: &str) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let place = Place { file: file.to_owned(), line: number, column: 1 };
            let assignment = line.strip_prefix("export ").map_or(line, str::trim_start);
            let (name, rest) = split_name(assignment);
            match rest.strip_prefix('=').filter(|_| !name.is_empty()).and_then(|word| self.expand(word)) {
                Some(value) => drop(self.assigned.insert(name.to_owned(), (value, place))),
                // `export NAME` and resource limits have no effect on the configuration.
                None if rest.is_empty() && assignment != line || name == "ulimit" => {}
                None => problems.push(Entry::new(name, "", Origin::File(place)).problem(
                    "expected NAME=value; Warren does not run this file in a shell, so set other variables in the \
                     node's environment",
                )),
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// Evaluates one shell word with quotes, variables and `hostname`. `None` if it needs more of a shell.
    fn expand(&self, word: &str) -> Option<String> {
        let mut value = String::new();
        let mut rest = word;
        let mut is_quoted = false;
        while let Some(c) = rest.chars().next() {
            rest = &rest[c.len_utf8()..];
            match c {
                '"' => is_quoted = !is_quoted,
                '\'' if !is_quoted => {
                    let literal;
                    (literal, rest) = rest.split_once('\'')?;
                    value += literal;
                }
                '\\' => {
                    let escaped = rest.chars().next()?;
                    rest = &rest[escaped.len_utf8()..];
                    value.extend((is_quoted && !"\"\\$`".contains(escaped)).then_some('\\'));
                    value.push(escaped);
                }
                '$' | '`' => {
                    let substituted;
                    (substituted, rest) = self.substitute(c, rest)?;
                    value += substituted;
                }
                ' ' | '\t' | ';' if !is_quoted => {
                    return rest.trim_start().split('#').next()?.is_empty().then_some(value);
                }
                '&' | '|' | '<' | '>' | '(' | ')' if !is_quoted => return None,
                _ => value.push(c),
            }
        }
        (!is_quoted).then_some(value)
    }

    /// Evaluates the text after `$` or a backtick. Returns the value and the remaining text.
    fn substitute<'a>(&'a self, mark: char, text: &'a str) -> Option<(&'a str, &'a str)> {
        let command =
            if mark == '`' { text.split_once('`') } else { text.strip_prefix('(').and_then(|t| t.split_once(')')) };
        match command {
            Some(("hostname", rest)) => return Some((&self.hostname, rest)),
            Some(("hostname -s", rest)) => return Some((self.short_hostname(), rest)),
            None if mark == '$' => {}
            _ => return None,
        }
        let (name, default, rest) = match text.strip_prefix('{') {
            Some(braced) => {
                let (inner, rest) = braced.split_once('}')?;
                let (name, modifier) = split_name(inner);
                let default = if modifier.is_empty() { "" } else { modifier.strip_prefix(":-")? };
                (name, Some(default).filter(|text| !text.contains(['$', '`', '"', '\'']))?, rest)
            }
            None => (split_name(text).0, "", split_name(text).1),
        };
        let value = self.assigned.get(name).map(|(value, _)| value).or_else(|| self.process.get(name));
        let value = value.or((name == "HOSTNAME").then_some(&self.hostname)).filter(|value| !value.is_empty());
        (!name.is_empty()).then_some((value.map_or(default, String::as_str), rest))
    }
}

/// Splits a text after the variable name that it starts with.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}
