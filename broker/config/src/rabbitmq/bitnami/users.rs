//! Bitnami's administrator, virtual hosts and definitions.

use std::collections::BTreeMap;

use super::super::Note;
use super::super::translation::{Entry, Translation};
use super::{YES_OR_NO, enabled, offer, queue_type, read, switch, variable};
use crate::error::Origin;

/// The administrator of Bitnami's image.
const USER: &str = "user";
const PASSWORD: &str = "bitnami";

/// Variables whose meaning is the same for Bitnami's image, for applications and for old versions of RabbitMQ's image.
const AMBIGUOUS: [&str; 6] = ["NODE_NAME", "PLUGINS", "SSL_CERTFILE", "VHOST", "VHOSTS", "VM_MEMORY_HIGH_WATERMARK"];

/// Returns whether the setup is meant for Bitnami's image, which its credentials may show even without `is_certain`.
pub(super) fn translate(t: &mut Translation<'_>, is_certain: bool) -> bool {
    let is_likely = administrator(t, is_certain);
    credential(t, "VHOST", "DEFAULT_VHOST", "default_vhost");
    if let Some(entry) = variable(t, &["VHOSTS"]) {
        let typed = entry.value.split_whitespace().map(|vhost| vhost.split_once(':').unwrap_or((vhost, "")));
        let mut vhosts = BTreeMap::new();
        for (name, kind) in typed {
            match (name, kind) {
                ("", _) => t.warn(&entry, format!("skipping :{kind}, which has no name")),
                (_, "") => vhosts.extend([(name, "")]),
                _ => vhosts.extend([(name, queue_type(t, kind, &entry).unwrap_or_default())]),
            }
        }
        t.set("users.additional-vhosts", vhosts, &entry);
    }
    if let Some(entry) = variable(t, &["HASHED_PASSWORD"]) {
        t.refuse(&entry, "not supported; set RABBITMQ_PASSWORD, or put the hash into definitions");
    }
    // The password is never written to a file, so both values are honoured.
    switch(t, "SECURE_PASSWORD");
    definitions(t);
    is_likely
}

/// Whether one of RabbitMQ's own sources sets a key that has a variable too.
fn is_set(t: &Translation<'_>, own: &str, key: &str) -> bool {
    t.has(key) || t.environment.get(own).or(t.environment.get(&format!("{own}_FILE"))).is_some()
}

/// Offers a variable as `key`, unless RabbitMQ's `own` variable is set. Returns it if it takes effect.
fn credential(t: &mut Translation<'_>, name: &str, own: &str, key: &str) -> Option<Entry> {
    let entry = variable(t, &[name])?;
    let is_overridden = is_set(t, own, key);
    match t.environment.entry(own).or_else(|| t.environment.entry(&format!("{own}_FILE"))) {
        Some(own) if own.value != entry.value => t.warn(&entry, format!("no effect: {} takes precedence", own.key)),
        Some(_) => {}
        None => offer(t, key, &entry.value, &entry),
    }
    (!is_overridden).then_some(entry)
}

fn administrator(t: &mut Translation<'_>, is_certain: bool) -> bool {
    let has_own_user = is_set(t, "DEFAULT_USER", "default_user") || t.is_overridden("users.default-user");
    let user = credential(t, "USERNAME", "DEFAULT_USER", "default_user");
    let password = credential(t, "PASSWORD", "DEFAULT_PASS", "default_pass");
    // Applications often share RABBITMQ_PASSWORD=guest with RabbitMQ's image, whose user is guest.
    let is_likely = is_certain || user.is_some() || password.as_ref().is_some_and(|entry| entry.value != "guest");
    let has_definitions = has_definitions(t);
    if !is_likely {
        let hint = AMBIGUOUS.iter().find_map(|name| t.environment.entry(name));
        if let Some(entry) = hint.filter(|_| !has_own_user && !has_definitions) {
            t.warn(&entry, "the administrator is guest, as in RabbitMQ's image; set RABBITMQ_USERNAME for another one");
        }
        return false;
    }
    let is_native = ["users.default-password", "users.default-password-file"].iter().any(|it| t.is_overridden(it));
    let has_password = is_native || is_set(t, "DEFAULT_PASS", "default_pass");
    match enabled(t, "UPDATE_PASSWORD") {
        Some(entry) if has_password => t.set("users.update-default-password", true, &entry),
        Some(entry) => t.warn(&entry, "no effect without RABBITMQ_PASSWORD: the stored password stays"),
        None => {}
    }
    let has_default_password = !has_own_user && !has_password;
    if !has_own_user {
        t.entries.entry("default_user".to_owned()).or_insert(Entry::new("default_user", USER, Origin::Default));
    }
    let name = t.environment.entry("DEFAULT_USER").or_else(|| t.entries.get("default_user").cloned());
    let name = name.map(|entry| entry.value);
    if has_default_password {
        t.insert(Entry::new("default_pass", PASSWORD, Origin::Default));
    }
    if let Some(name) = name.as_ref().filter(|_| !has_own_user && !has_definitions) {
        let text = format!("as in Bitnami's image, the administrator of a new cluster is {name:?}");
        t.notes.push(match has_default_password {
            true => Note::Warning(format!("{text}, with that image's default password; set RABBITMQ_PASSWORD")),
            false => Note::Info(text),
        });
    }
    let is_named = !has_own_user || read(t.environment, "USERNAME").ok().flatten().map(|entry| entry.value) == name;
    remote_access(t, name, is_named, has_default_password);
    true
}

/// Without the variable, old images admit the administrator from anywhere and new ones do not. Warren does, unless the
/// password is publicly known. `is_named` means that Bitnami's conventions have chosen the name: they never lift the
/// restriction of any other user.
fn remote_access(t: &mut Translation<'_>, name: Option<String>, is_named: bool, has_default_password: bool) {
    let allowed = variable(t, &["MANAGEMENT_ALLOW_WEB_ACCESS"]).map(|entry| {
        let known = YES_OR_NO.iter().find(|(word, _)| word.eq_ignore_ascii_case(&entry.value));
        if known.is_none() {
            t.warn(&entry, format!("invalid value {:?}, expected true or false; assuming false", entry.value));
        }
        (known.is_some_and(|(_, is_allowed)| *is_allowed), entry)
    });
    let Some(name) = name else {
        if let Some((false, entry)) = allowed {
            t.refuse(&entry, "expected RABBITMQ_USERNAME as well, or loopback_users.NAME = true in rabbitmq.conf");
        }
        return;
    };
    let key = format!("loopback_users.{}", name.replace('.', "\\."));
    match allowed {
        Some((true, entry)) if !is_named => {
            t.inform(&entry, format!("no effect on {name:?}, which is not RABBITMQ_USERNAME; see loopback_users"));
        }
        // This overrides files, because the image's own defaults have a key for `guest`.
        Some((is_allowed, entry)) => add_loopback_user(t, Entry::new(key, (!is_allowed).to_string(), entry.origin)),
        None if has_default_password && !t.has(&key) && !t.entries.contains_key("loopback_users") => {
            add_loopback_user(t, Entry::new(key, "true", Origin::Default));
            t.notes.push(Note::Warning(format!(
                "{name:?} can log in only from this machine; set RABBITMQ_PASSWORD or RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS"
            )));
        }
        None => {}
    }
}

/// Any key below `loopback_users` replaces the default list, so `guest` is listed too: the data may contain that user.
fn add_loopback_user(t: &mut Translation<'_>, entry: Entry) {
    if !t.has("loopback_users") {
        t.insert(Entry::new("loopback_users.guest", "true", Origin::Default));
    }
    t.insert(entry);
}

fn has_definitions(t: &Translation<'_>) -> bool {
    ["load_definitions", "management.load_definitions", "definitions.local"].iter().any(|key| t.has(key))
}

fn definitions(t: &mut Translation<'_>) {
    match switch(t, "LOAD_DEFINITIONS") {
        Some((true, entry)) => {
            let default = t.environment.system_path("app/load_definition.json");
            let file = t.environment.path("DEFINITIONS_FILE").unwrap_or(default);
            if !file.exists() && !has_definitions(t) {
                return t.warn(&entry, format!("no effect: there is no file {}", file.display()));
            }
            if !t.has("management.load_definitions") && !t.has("definitions.local") {
                offer(t, "load_definitions", &file.to_string_lossy(), &entry);
            }
            t.set("users.default-with-definitions", true, &entry);
            if let Some(vhosts) = t.environment.entry("VHOSTS") {
                t.warn(&vhosts, "these virtual hosts are created only if the definitions contain no user");
            }
        }
        Some((false, entry)) if !t.has("load_definitions") => offer(t, "load_definitions", "none", &entry),
        _ => {}
    }
}
