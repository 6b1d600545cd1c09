//! Maps `auth_ldap.*`.

use std::collections::BTreeMap;

use super::{flag, milliseconds, query, tls};
use crate::auth::Query;
use crate::rabbitmq::erlang::{self, Term};
use crate::rabbitmq::translation::{Entry, Translation};

pub(super) fn translate(t: &mut Translation<'_>) {
    servers(t);
    for name in ["user_dn_pattern", "user_bind_pattern", "dn_lookup_attribute", "dn_lookup_base", "group_lookup_base"] {
        if let Some(entry) = t.take(&format!("auth_ldap.{name}")).filter(|entry| entry.value != "none") {
            t.set(&format!("auth-ldap.{}", name.replace('_', "-")), &entry.value, &entry);
        }
    }
    if let Some(entry) = t.take("auth_ldap.timeout") {
        milliseconds(t, &entry, "auth-ldap.timeout");
    }
    // `anon_auth` only lets the plugin's own client send empty passwords. Users can never log in with one.
    for name in ["connection_pool_size", "pool_size", "idle_timeout", "log", "anon_auth"] {
        t.take(&format!("auth_ldap.{name}")).inspect(|entry| t.ignore(entry));
    }
    bind(t, "dn_lookup");
    bind(t, "other");
    for name in ["vhost", "resource", "topic"] {
        // The key of advanced.config overrides that of rabbitmq.conf.
        let conf = t.take(&format!("auth_ldap.queries.{name}_access"));
        if let Some(entry) = t.take(&format!("auth_ldap.{name}_access_query")).or(conf)
            && let Some(query) = term(t, &entry).and_then(|term| convert(t, &entry, &term))
        {
            t.set(&format!("auth-ldap.{name}-access"), query, &entry);
        }
    }
    tags(t);
}

fn servers(t: &mut Translation<'_>) {
    let use_ssl = t.take("auth_ldap.use_ssl").and_then(|entry| t.boolean(&entry)).unwrap_or(false);
    let starttls = t.take("auth_ldap.use_starttls").inspect(|entry| flag(t, entry, "auth-ldap.starttls"));
    // RabbitMQ's default port does not depend on `use_ssl`.
    let port: u16 = t.take("auth_ldap.port").and_then(|entry| t.number(&entry)).unwrap_or(389);
    let single = t.take("auth_ldap.servers").filter(|entry| !["", "none", "undefined"].contains(&entry.value.as_str()));
    let entries: Vec<Entry> =
        t.take_all("auth_ldap.servers").into_iter().map(|(_, entry)| entry).chain(single).collect();
    let hosts: Vec<String> = entries.iter().map(|entry| entry.value.clone()).collect();
    let scheme = if use_ssl { "ldaps" } else { "ldap" };
    let url = |host: &String| match host.parse::<std::net::Ipv6Addr>() {
        Ok(ip) => format!("{scheme}://[{ip}]:{port}"),
        Err(_) => format!("{scheme}://{host}:{port}"),
    };
    if let Some(first) = entries.first() {
        t.set("auth-ldap.servers", hosts.iter().map(url).collect::<Vec<_>>(), first);
    }
    let has_tls = use_ssl || starttls.is_some_and(|entry| entry.value == "true");
    tls(t, "ldap", if has_tls { &hosts } else { &[] });
}

/// Maps `NAME_bind`: `as_user`, `anon`, `{DN, Password}`, or the keys `user_dn` and `password` below it.
fn bind(t: &mut Translation<'_>, name: &str) {
    let key = format!("auth_ldap.{name}_bind");
    let option = format!("auth-ldap.{}", name.replace('_', "-"));
    let bind = format!("{option}-bind");
    let password = format!("{option}-password");
    if let Some(entry) = t.take(&key) {
        let parts = if let Some(Term::Tuple(parts)) = &entry.term { &parts[..] } else { &[] };
        match (entry.value.as_str(), parts) {
            ("as_user", _) => t.set(&bind, "as-user", &entry),
            ("anon", _) => t.set(&bind, "anonymous", &entry),
            (_, [Term::Text(dn), Term::Text(secret)]) => {
                t.set(&bind, dn, &entry);
                t.set(&password, secret, &entry);
            }
            // The value may contain a password.
            _ => t.refuse(&entry, "expected as_user, anon, or a DN with an unencrypted password"),
        }
        // As in RabbitMQ, a mode overrides the keys for an account.
        t.take_all(&key).iter().for_each(|(_, entry)| t.ignore(entry));
    }
    t.map_text(&format!("{key}.user_dn"), &bind);
    t.map(&format!("{key}.password"), &password, Translation::secret);
}

fn tags(t: &mut Translation<'_>) {
    let conf = t.take("auth_ldap.queries.tags");
    let empty = t.take("auth_ldap.tag_queries");
    let mut entries = t.take_all("auth_ldap.tag_queries");
    if let Some(entry) = empty.or(conf).filter(|_| entries.is_empty()) {
        let pair = |item: &Term| match item {
            Term::Tuple(pair) if pair.len() == 2 => {
                Some((pair[0].name()?.to_owned(), Entry { term: Some(pair[1].clone()), ..entry.clone() }))
            }
            _ => None,
        };
        let Some(list) = term(t, &entry) else { return };
        let pairs = if let Term::List(items) = list { items.iter().map(pair).collect() } else { None };
        entries = t.expect(&entry, pairs, "a list of {Tag, Query}").unwrap_or_default();
    }
    let mut tags = BTreeMap::new();
    for (tag, entry) in &entries {
        tags.extend(term(t, entry).and_then(|term| convert(t, entry, &term)).map(|query| (tag, query)));
    }
    if let Some((_, first)) = entries.first() {
        t.set("auth-ldap.tags", tags, first);
    }
}

/// An entry's term. In rabbitmq.conf, it is written as text.
fn term(t: &mut Translation<'_>, entry: &Entry) -> Option<Term> {
    let parse = || erlang::parse_term(entry.value.trim().trim_end_matches('.'));
    entry.term.clone().map_or_else(parse, Ok).map_err(|error| t.refuse(entry, error.to_string())).ok()
}

fn convert(t: &mut Translation<'_>, entry: &Entry, term: &Term) -> Option<Query> {
    query::condition(term).and_then(Query::try_from).map_err(|reason| t.refuse(entry, reason)).ok()
}
