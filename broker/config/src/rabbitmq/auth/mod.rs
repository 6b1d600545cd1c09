//! Maps the keys of the authentication backends: `auth_backends`, `auth_cache.*` and `auth_http.*`.
//!
//! - `ldap.rs`: `auth_ldap.*`; `query.rs`: its queries

mod ldap;
mod query;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::erlang::Term;
use super::translation::{Entry, Translation};
use crate::auth::{AuthStep, Backend};

pub(super) fn translate(t: &mut Translation<'_>) {
    let steps = chain(t);
    let uses = |backend| steps.iter().any(|step| step.authn == backend || step.authz == backend);
    match uses(Backend::Ldap) {
        true => ldap::translate(t),
        false => unused(t, "auth_ldap"),
    }
    match uses(Backend::Http) {
        true => http(t),
        false => unused(t, "auth_http"),
    }
}

/// Takes the keys of a backend that is not in the chain. They have no effect in RabbitMQ either.
fn unused(t: &mut Translation<'_>, prefix: &str) {
    if let Some((_, first)) = t.take_all(prefix).first() {
        t.warn(first, format!("all {prefix}.* settings are ignored, because auth_backends does not list that backend"));
    }
}

/// A backend's name or module. `None` stands for the cache.
fn backend(t: &mut Translation<'_>, entry: &Entry, name: &str) -> Option<Option<Backend>> {
    match name.strip_prefix("rabbit_auth_backend_").unwrap_or(name) {
        "internal" => Some(Some(Backend::Internal)),
        "ldap" => Some(Some(Backend::Ldap)),
        "http" => Some(Some(Backend::Http)),
        "oauth" | "oauth2" => Some(Some(Backend::Oauth)),
        "cache" => Some(None),
        _ => {
            t.refuse(entry, format!("the backend {name} is not supported; use internal, ldap, http, oauth2 or cache"));
            None
        }
    }
}

/// The entries for the roles `authn` and `authz` of one step, each with the backend's name.
#[derive(Default)]
struct Roles([Option<(Entry, String)>; 2]);

impl Roles {
    /// Adds the entry for one role, or for both if `role` is empty.
    fn add(&mut self, t: &mut Translation<'_>, role: &str, entry: &Entry) {
        let name = |term: &Term| match term {
            Term::List(only) if only.len() == 1 => only[0].to_string(),
            other => other.to_string(),
        };
        let value = || Some(entry.term.as_ref().map_or_else(|| entry.value.clone(), name));
        let names = match (role, &entry.term) {
            ("", Some(Term::Tuple(pair))) if pair.len() == 2 => [Some(name(&pair[0])), Some(name(&pair[1]))],
            ("", _) => [value(), value()],
            ("authn", _) => [value(), None],
            ("authz", _) => [None, value()],
            _ => return t.refuse(entry, "unknown key, expected it to end in authn or authz"),
        };
        for (slot, name) in self.0.iter_mut().zip(names) {
            if name.is_some_and(|name| slot.replace((entry.clone(), name)).is_some()) {
                return t.refuse(entry, "another key already sets the backend for this position");
            }
        }
    }

    /// The two backends, with `None` for the cache. As in RabbitMQ, a missing role gets the other's backend.
    fn backends(&self, t: &mut Translation<'_>) -> Option<[Option<Backend>; 2]> {
        let [authn, authz] = self.0.each_ref().map(Option::as_ref);
        let (authn_entry, authn_name) = authn.or(authz)?;
        let (authz_entry, authz_name) = authz.or(authn)?;
        Some([backend(t, authn_entry, authn_name)?, backend(t, authz_entry, authz_name)?])
    }
}

fn chain(t: &mut Translation<'_>) -> Vec<AuthStep> {
    let entries = t.take_all("auth_backends");
    let mut positions: BTreeMap<u64, Roles> = BTreeMap::new();
    for (rest, entry) in &entries {
        let (position, role) = rest.split_once('.').unwrap_or((rest, ""));
        match position.parse() {
            Ok(position) => positions.entry(position).or_default().add(t, role, entry),
            Err(_) => t.refuse(entry, "expected a number as the backend's position"),
        }
    }
    let pairs: Vec<_> = positions.values().filter_map(|roles| roles.backends(t)).collect();
    let cached = pairs.iter().flatten().any(Option::is_none).then(|| cache(t));
    if cached.is_none() {
        unused(t, "auth_cache");
    }
    let Some((_, first)) = entries.first() else {
        // RabbitMQ accepts no tokens unless the backend is listed.
        if t.has("auth_oauth2") {
            t.set_default("auth.backends", [Backend::Internal]);
        }
        return Vec::new();
    };
    let is_uncached = |backend: &Backend| {
        pairs.iter().flatten().any(|listed| *listed == Some(*backend))
            && !cached.is_some_and(|pair| pair.contains(backend))
    };
    let uncached: Vec<_> = [Backend::Ldap, Backend::Http].into_iter().filter(is_uncached).collect();
    if !uncached.is_empty() {
        t.set("auth.uncached-backends", uncached, first);
    }
    let [authn, authz] = cached.unwrap_or([Backend::Internal; 2]);
    let step =
        |pair: &[Option<Backend>; 2]| AuthStep { authn: pair[0].unwrap_or(authn), authz: pair[1].unwrap_or(authz) };
    let steps: Vec<_> = pairs.iter().map(step).collect();
    t.set("auth.backends", &steps, first);
    steps
}

/// Maps `auth_cache.*`, and returns the backends behind the cache.
fn cache(t: &mut Translation<'_>) -> [Backend; 2] {
    let mut roles = Roles::default();
    for (rest, entry) in t.take_all("auth_cache") {
        match rest.split_once('.').unwrap_or((&rest, "")) {
            ("cached_backend", role) => roles.add(t, role, &entry),
            ("cache_ttl", "") => milliseconds(t, &entry, "auth.cache-ttl"),
            ("cache_refusals", "") => flag(t, &entry, "auth.cache-refusals"),
            ("cache_module" | "cache_module_args", _) => t.ignore(&entry),
            _ => t.insert(entry),
        }
    }
    let backends = roles.backends(t).unwrap_or([Some(Backend::Internal); 2]);
    if let Some((entry, _)) = roles.0.iter().flatten().next().filter(|_| backends.contains(&None)) {
        t.refuse(entry, "the cache cannot be its own cached backend");
    }
    backends.map(|backend| backend.unwrap_or(Backend::Internal))
}

fn http(t: &mut Translation<'_>) {
    let mut hosts = Vec::new();
    for name in ["user", "vhost", "resource", "topic"] {
        let option = format!("auth-http.{name}-url");
        let Some(entry) = t.take(&format!("auth_http.{name}_path")) else {
            t.set_default(&option, format!("http://localhost:8000/auth/{name}"));
            continue;
        };
        t.set(&option, &entry.value, &entry);
        hosts.extend(
            entry.value.strip_prefix("https://").and_then(|rest| rest.split(['/', ':']).next()).map(str::to_owned),
        );
    }
    t.set_default("auth-http.method", "get");
    t.map("auth_http.http_method", "auth-http.method", |t, entry| t.choice(entry, &[("get", "get"), ("post", "post")]));
    for (key, option) in [("request_timeout", "timeout"), ("connection_timeout", "connect-timeout")] {
        if let Some(entry) = t.take(&format!("auth_http.{key}")) {
            milliseconds(t, &entry, &format!("auth-http.{option}"));
        }
    }
    tls(t, "http", &hosts);
}

/// Maps the `ssl_options` of a backend. `hosts` are the servers that it reaches with TLS.
fn tls(t: &mut Translation<'_>, backend: &str, hosts: &[String]) {
    let prefix = format!("auth_{backend}.ssl_options");
    let section = format!("auth-{backend}");
    // Wildcard certificates are always accepted.
    for key in [prefix.clone(), format!("auth_{backend}.ssl_hostname_verification")] {
        t.take(&key).inspect(|entry| t.ignore(entry));
    }
    let versions = t.take_all(&format!("{prefix}.versions"));
    let allows = |version: &str| versions.iter().any(|(_, entry)| entry.value == version);
    for (_, entry) in versions.iter().take(1) {
        match hosts.is_empty() || allows("tlsv1.2") {
            true => t.ignore(entry),
            false => t.refuse(entry, "backends are reached with TLS 1.2 or 1.3; restrict the versions on the server"),
        }
    }
    for (rest, entry) in t.take_all(&prefix) {
        let value = entry.value.as_str();
        match rest.as_str() {
            _ if hosts.is_empty() => t.ignore(&entry),
            "cacertfile" => t.set(&format!("{section}.authorities"), entry.path(), &entry),
            "certfile" => t.set(&format!("{section}.certificate"), entry.path(), &entry),
            "keyfile" => t.set(&format!("{section}.key"), entry.path(), &entry),
            "verify" => {
                if let Some(verify) = t.choice(&entry, &[("verify_peer", true), ("verify_none", false)]) {
                    t.set(&format!("{section}.verify"), verify, &entry);
                }
            }
            "sni" | "server_name_indication" if matches!(value, "none" | "disable") => {
                t.warn(&entry, "the server's name is always sent, and its certificate must have that name");
            }
            "sni" | "server_name_indication" if hosts.iter().all(|host| host == value) => t.ignore(&entry),
            "sni" | "server_name_indication" => {
                t.refuse(
                    &entry,
                    "the certificate is checked against the server's address; use this name as the address",
                );
            }
            "crl_check" if value == "false" => t.ignore(&entry),
            "crl_check" => t.refuse(&entry, "certificate revocation lists are not supported"),
            "password" => {
                t.refuse(&entry, "a backend's client key must not be encrypted; decrypt it with `openssl pkey`")
            }
            "client_renegotiation"
            | "depth"
            | "dh"
            | "dhfile"
            | "fail_if_no_peer_cert"
            | "honor_cipher_order"
            | "honor_ecc_order"
            | "hostname_verification"
            | "log_alert"
            | "log_level"
            | "reuse_sessions"
            | "secure_renegotiate" => t.ignore(&entry),
            _ => t.insert(entry),
        }
    }
}

fn milliseconds(t: &mut Translation<'_>, entry: &Entry, option: &str) {
    if entry.value == "infinity" {
        t.set(option, "24h", entry);
    } else if let Some(milliseconds) = t.number::<u32>(entry) {
        t.set(option, format!("{milliseconds}ms"), entry);
    }
}

fn flag(t: &mut Translation<'_>, entry: &Entry, option: &str) {
    if let Some(value) = t.boolean(entry) {
        t.set(option, value, entry);
    }
}
