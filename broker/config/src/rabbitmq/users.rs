//! Maps the initial content of a cluster (the default user and virtual host, or definitions), and the login rules.

use super::Note;
use super::translation::{Entry, Translation};
use crate::{ImportDefinitions, Mechanism, Secret};

pub(super) fn translate(t: &mut Translation<'_>) {
    default_user(t);
    loopback_users(t);
    mechanisms(t);
    definitions(t);
}

/// A key, or the variable that overrides it.
fn take_either(t: &mut Translation<'_>, key: &str, variable: &str) -> Option<Entry> {
    let written = t.take(key);
    let entry = t.environment.entry(variable).or(written)?;
    if entry.term.as_ref().is_some_and(|term| term.name().is_none()) {
        t.refuse(&entry, "expected a binary such as <<\"text\">>");
    }
    if entry.value.len() > 1 && entry.value.starts_with('"') && entry.value.ends_with('"') {
        t.warn(&entry, "the double quotes are part of the value, as in RabbitMQ");
    }
    Some(entry)
}

fn default_user(t: &mut Translation<'_>) {
    for (key, variable, option) in [
        ("default_user", "DEFAULT_USER", "users.default-user"),
        ("default_vhost", "DEFAULT_VHOST", "users.default-vhost"),
    ] {
        if let Some(entry) = take_either(t, key, variable) {
            t.set(option, &entry.value, &entry);
        }
    }
    if let Some(entry) = take_either(t, "default_pass", "DEFAULT_PASS")
        && let Some(password) = t.secret(&entry)
    {
        t.set("users.default-password", password, &entry);
    }
    if let Some(entry) = t.environment.entry("DEFAULT_USER_FILE") {
        match Secret::read(&entry.path()) {
            Ok(name) => t.set("users.default-user", name, &entry),
            Err(error) => t.refuse(&entry, error.to_string()),
        }
    }
    if let Some(entry) = t.environment.entry("DEFAULT_PASS_FILE") {
        t.set("users.default-password-file", entry.path(), &entry);
    }
    if let Some((tags, entry)) = enabled_names(t, "default_user_tags") {
        t.set("users.default-tags", tags, &entry);
    }
    for verb in ["configure", "write", "read"] {
        t.map_text(&format!("default_permissions.{verb}"), &format!("users.default-{verb}"));
    }
}

/// The names with `PREFIX.NAME = true`. Any such key, even a false one, replaces the default list.
fn enabled_names(t: &mut Translation<'_>, prefix: &str) -> Option<(Vec<String>, Entry)> {
    let listed = t.take_all(prefix);
    let enabled = listed.iter().filter(|(_, entry)| t.boolean(entry) == Some(true));
    let names = enabled.map(|(name, _)| name.clone()).collect();
    Some((names, listed.into_iter().next()?.1))
}

fn loopback_users(t: &mut Translation<'_>) {
    let listed = enabled_names(t, "loopback_users");
    if let Some(entry) = t.take("loopback_users") {
        if t.choice(&entry, &[("none", ())]).is_some() {
            t.set("users.loopback-only", Vec::<String>::new(), &entry);
        }
    } else if let Some((names, entry)) = listed {
        t.set("users.loopback-only", names, &entry);
    }
}

fn mechanisms(t: &mut Translation<'_>) {
    let listed = t.take_all("auth_mechanisms");
    let mut mechanisms = Vec::new();
    for (_, entry) in &listed {
        match Mechanism::ALL.into_iter().find(|mechanism| mechanism.name() == entry.value) {
            Some(mechanism) => mechanisms.push(mechanism),
            None => t.warn(entry, format!("the mechanism {} is not supported and is not offered", entry.value)),
        }
    }
    let user = t.take("anonymous_login_user");
    let password = t.take("anonymous_login_pass");
    let is_off = user.as_ref().is_some_and(|user| user.value == "none");
    match (listed.first(), &user) {
        (Some((_, entry)), _) => {
            mechanisms.retain(|mechanism| *mechanism != Mechanism::Anonymous || !is_off);
            t.set("amqp.mechanisms", mechanisms, entry);
        }
        // Only a file for RabbitMQ 4 has this key, and that version offers ANONYMOUS by default.
        (None, Some(user)) if !is_off => t.set("amqp.mechanisms", Mechanism::ALL, user),
        (None, _) => {}
    }
    if let Some(user) = user.filter(|_| !is_off) {
        t.set("users.anonymous-user", &user.value, &user);
    }
    if let Some(entry) = password
        && let Some(password) = t.secret(&entry)
    {
        t.set("users.anonymous-password", password, &entry);
    }
}

fn definitions(t: &mut Translation<'_>) {
    if let Some(entry) = t.take("definitions.import_backend")
        && !entry.value.contains("local")
    {
        t.refuse(&entry, "only local_filesystem is supported; download the file and set definitions.local.path");
    }
    let keys = ["definitions.local.path", "load_definitions", "management.load_definitions"];
    let is_disabled = t.entries.get("load_definitions").is_some_and(|entry| entry.value == "none");
    let mut named: Vec<Entry> = keys.iter().filter_map(|key| t.take(key)).filter(|it| it.value != "none").collect();
    // RabbitMQ has no such variable, but set-ups use it to name their file.
    if let Some(variable) = t.environment.entry("DEFINITIONS_FILE").filter(|_| named.is_empty() && !is_disabled) {
        match variable.path().exists() {
            true => named.push(variable),
            false => t.warn(&variable, format!("there is no file {}", variable.value)),
        }
    }
    let skips = t.take("definitions.skip_if_unchanged").and_then(|entry| t.boolean(&entry)) == Some(true);
    let Some((first, others)) = named.split_first() else { return };
    for other in others.iter().filter(|other| other.path() != first.path()) {
        t.refuse(other, format!("{} names other definitions; put all files in one directory and name that", first.key));
    }
    t.set("cluster.definitions", first.path(), first);
    let when = if skips { ImportDefinitions::WhenChanged } else { ImportDefinitions::EveryStart };
    t.set("cluster.import-definitions", when, first);
    let is_skipped = t.get("users.default-with-definitions") != Some(true);
    if is_skipped && t.get::<String>("users.default-user").is_some_and(|user| user != "guest") {
        let text = "as in RabbitMQ, the default user is not created when definitions are imported";
        t.notes.push(Note::Info(text.to_owned()));
    }
}
