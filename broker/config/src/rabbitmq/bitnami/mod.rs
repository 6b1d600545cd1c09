//! The conventions of Bitnami's image, whose scripts write RabbitMQ's files from variables of their own. Here the
//! variables become ordinary settings below all others, so RabbitMQ's own files and variables take precedence.
//!
//! - `layout.rs`: the directories, and the variables that RabbitMQ's commands need too
//! - `users.rs`: the administrator, virtual hosts and definitions
//! - `network.rs`: listeners, TLS, LDAP and the node to join
//! - `upgrade.rs`: nodes from release 0.3.0, which ignored all of this

mod layout;
mod network;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
pub(super) mod upgrade;
mod users;

pub(super) use layout::{additional_files, fallbacks};

use super::translation::{Entry, Translation};
use super::{Environment, Note, limits, plugins as known};
use crate::Secret;

/// Variables that only Bitnami's image has. Applications and old versions of RabbitMQ's image use some of the others.
const DISTINCTIVE: &str = "CLUSTER_NODE_NAME ENABLE_LDAP ERL_COOKIE FORCE_BOOT LOAD_DEFINITIONS \
    MANAGEMENT_ALLOW_WEB_ACCESS MANAGEMENT_BIND_IP MANAGEMENT_PORT_NUMBER MANAGER_BIND_IP MANAGER_PORT_NUMBER \
    NODE_PORT_NUMBER NODE_SSL_PORT_NUMBER SECURE_PASSWORD UPDATE_PASSWORD";

/// Parts of the names of the variables that protect the node, and therefore must not be ignored.
const PROTECTIVE: [&str; 7] = ["ACCESS", "BIND_IP", "COOKIE", "LDAP", "PASSWORD", "SSL", "USERNAME"];
const YES_OR_NO: [(&str, bool); 6] =
    [("yes", true), ("true", true), ("1", true), ("no", false), ("false", false), ("0", false)];

/// `RABBITMQ_{name}`, or the content of the file in `RABBITMQ_{name}_FILE`, which takes precedence.
///
/// # Errors
/// The setting that names an unreadable file, and the reason.
fn read(environment: &Environment, name: &str) -> Result<Option<Entry>, Box<(Entry, String)>> {
    let Some(file) = environment.entry(&format!("{name}_FILE")) else { return Ok(environment.entry(name)) };
    match Secret::read(&file.path()) {
        Ok(text) => Ok(Some(Entry { value: text.expose().to_owned(), ..file })),
        Err(error) => Err(Box::new((file, error.to_string()))),
    }
}

/// The first of these variables that is set. An unreadable file prevents the start if the variable is protective.
fn variable(t: &mut Translation<'_>, names: &[&str]) -> Option<Entry> {
    for name in names {
        match read(t.environment, name) {
            Ok(None) => {}
            Ok(entry) => return entry,
            Err(error) if PROTECTIVE.iter().any(|part| name.contains(part)) => t.refuse(&error.0, error.1),
            Err(error) => t.warn(&error.0, format!("no effect: {}", error.1)),
        }
    }
    None
}

/// Like [`variable`], for a port. Any other value causes a warning.
fn port(t: &mut Translation<'_>, names: &[&str]) -> Option<Entry> {
    variable(t, names).filter(|entry| t.tolerate(|t| t.number::<u16>(entry)).is_some())
}

/// A variable with `yes` or `no`, and whether it is on. Any other value causes a warning.
fn switch(t: &mut Translation<'_>, name: &str) -> Option<(bool, Entry)> {
    let entry = variable(t, &[name])?;
    Some((t.tolerate(|t| t.choice(&entry, &YES_OR_NO))?, entry))
}

/// Like [`switch`], for a variable that is unsafe to ignore. Any other value prevents the start.
fn strict_switch(t: &mut Translation<'_>, name: &str) -> Option<(bool, Entry)> {
    let entry = variable(t, &[name])?;
    Some((t.choice(&entry, &YES_OR_NO)?, entry))
}

/// The variable, if it is on.
fn enabled(t: &mut Translation<'_>, name: &str) -> Option<Entry> {
    switch(t, name).filter(|(is_on, _)| *is_on).map(|(_, entry)| entry)
}

/// Gives `key` a value that stems from a variable, unless a file has set the key.
fn offer(t: &mut Translation<'_>, key: &str, value: &str, from: &Entry) {
    match t.entries.get(key) {
        None => t.insert(Entry::new(key, value, from.origin.clone())),
        Some(written) if written.value != value => {
            let text = format!("no effect: {key} at {} takes precedence", written.origin);
            t.warn(from, text);
        }
        Some(_) => {}
    }
}

/// Offers the first of these variables that is set as `key`.
fn forward(t: &mut Translation<'_>, names: &[&str], key: &str) {
    if let Some(entry) = variable(t, names) {
        offer(t, key, &entry.value, &entry);
    }
}

/// The queue type that is part of a variable's value. An unknown one causes a warning.
fn queue_type(t: &mut Translation<'_>, name: &str, from: &Entry) -> Option<&'static str> {
    let entry = Entry { value: name.to_owned(), ..from.clone() };
    t.tolerate(|t| t.choice(&entry, &["classic", "quorum", "stream"].map(|kind| (kind, kind))))
}

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ';', ' ', '\t', '\n']).filter(|word| !word.is_empty())
}

/// The plugins of `RABBITMQ_PLUGINS`, as settings whose keys are the names.
pub(super) fn plugins(environment: &Environment) -> Vec<Entry> {
    let Some(list) = environment.entry("PLUGINS").filter(|_| environment.reads_bitnami) else { return Vec::new() };
    words(&list.value).map(|name| Entry::new(name, "", list.origin.clone())).collect()
}

/// Adds the settings of Bitnami's variables. Runs after RabbitMQ's files are read, and before the mappers.
pub(super) fn translate(t: &mut Translation<'_>) {
    let environment = t.environment;
    if !environment.reads_bitnami {
        return t.notes.extend(environment.bitnami_obstacle.as_deref().map(upgrade::warning));
    }
    let is_set = |name: &str| environment.get(name).or(environment.get(&format!("{name}_FILE"))).is_some();
    let has_type =
        environment.get("NODE_TYPE").is_some_and(|kind| network::TYPES.iter().any(|(name, _)| *name == kind));
    let is_certain = layout::is_present(environment) || has_type || DISTINCTIVE.split_whitespace().any(is_set);
    layout::translate(t);
    let is_likely = users::translate(t, is_certain);
    network::translate(t, is_likely);
    resources(t);
    forward(t, &["CLUSTER_PARTITION_HANDLING"], "cluster_partition_handling");
    if let Some(entry) = variable(t, &["NODE_DEFAULT_QUEUE_TYPE"])
        && let Some(kind) = queue_type(t, &entry.value, &entry)
    {
        offer(t, "default_queue_type", kind, &entry);
    }
    if let Some(entry) = enabled(t, "CLUSTER_REBALANCE") {
        t.set("balancing.automatic", true, &entry);
    }
    if let Some(entry) = enabled(t, "FORCE_BOOT") {
        t.warn(&entry, "no effect: nodes may start in any order, and serve as soon as a majority of them runs");
    }
    for name in ["CLUSTER_REBALANCE_ATTEMPTS", "COMBINED_CERT_PATH", "COMMUNITY_PLUGINS_SECURE", "ULIMIT_NOFILES"] {
        variable(t, &[name]).inspect(|entry| t.ignore(entry));
    }
    if let Some(entry) = variable(t, &["COMMUNITY_PLUGINS"]) {
        for file in words(&entry.value).filter_map(|url| url.rsplit('/').next()) {
            if known::support(file.split(['-', '.']).next().unwrap_or(file)) == Some(known::Support::BuiltIn) {
                t.inform(&entry, format!("{file} is not downloaded, because its features are built in"));
            } else {
                t.warn(&entry, format!("{file} is not downloaded: Warren cannot load Erlang code"));
            }
        }
    }
    let scripts = environment.system_path("docker-entrypoint-initdb.d");
    if is_likely && scripts.read_dir().is_ok_and(|mut files| files.next().is_some()) {
        let text =
            format!("the scripts in {} are not run; use definitions, or run them after the start", scripts.display());
        t.notes.push(Note::Warning(text));
    }
}

fn resources(t: &mut Translation<'_>) {
    if let Some(entry) = variable(t, &["VM_MEMORY_HIGH_WATERMARK"]) {
        let percent = entry.value.strip_suffix('%').and_then(|number| number.parse::<f64>().ok());
        let (kind, value) = match percent {
            Some(percent) => ("relative", (percent / 100.0).to_string()),
            None if entry.value.starts_with("0.") => ("relative", entry.value.clone()),
            None => ("absolute", entry.value.clone()),
        };
        offer_limit(t, "vm_memory_high_watermark", kind, &value, &entry);
    }
    // Old versions of the image take an Erlang term such as `{mem_relative, 1.0}`.
    let term = variable(t, &["DISK_FREE_LIMIT"]).map(|entry| match entry.value.split_once(',') {
        Some((_, factor)) => ("relative", Entry { value: factor.trim_matches([' ', '}']).to_owned(), ..entry.clone() }),
        None => ("absolute", entry.clone()),
    });
    let relative = variable(t, &["DISK_FREE_RELATIVE_LIMIT"]).map(|entry| ("relative", entry));
    let absolute = variable(t, &["DISK_FREE_ABSOLUTE_LIMIT"]).map(|entry| ("absolute", entry));
    let Some((kind, entry)) = absolute.or(relative).or(term) else { return };
    let is_valid = t.tolerate(|t| match kind {
        "relative" => limits::fraction(t, &entry, limits::MAX_DISK_FACTOR).is_some(),
        _ => limits::information(t, &entry).is_some(),
    });
    if is_valid {
        offer_limit(t, "disk_free_limit", kind, &entry.value, &entry);
    }
}

/// Like [`offer`], for a limit that a file may have set as either `absolute` or `relative`.
fn offer_limit(t: &mut Translation<'_>, prefix: &str, kind: &str, value: &str, from: &Entry) {
    let written = ["absolute", "relative"].into_iter().find(|kind| t.has(&format!("{prefix}.{kind}")));
    offer(t, &format!("{prefix}.{}", written.unwrap_or(kind)), value, from);
}
