//! Maps the keys of the OAuth 2 backend.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::erlang::Term;
use super::translation::{Entry, Translation};
use crate::oauth::ALGORITHMS;

const PREFIX: &str = "auth_oauth2";

/// The names in advanced.config and in provider sections, with those of rabbitmq.conf. Several may apply in turn.
const RENAMED: [(&str, &str); 7] = [
    ("key_config.", ""),
    ("extra_scopes_source", "additional_scopes_key"),
    ("jwks_url", "jwks_uri"),
    ("peer_verification", "https.verify"),
    ("https.peer_verification", "https.verify"),
    ("cacertfile", "https.cacertfile"),
    ("hostname_verification", "https.hostname_verification"),
];

/// Settings for the single sign-on of RabbitMQ's management page, and settings that Warren does not need: it tries
/// every key for a token without a key ID, and always verifies the key server's chain and name.
const WITHOUT_EFFECT: [&str; 8] = [
    "authorization_endpoint",
    "end_session_endpoint",
    "token_endpoint",
    "default_key",
    "default_oauth_provider",
    "oauth_provider_id",
    "https.fail_if_no_peer_cert",
    "https.hostname_verification",
];

/// The settings of the one resource server and its provider, by their key without the prefix.
struct Settings(Vec<(String, Entry)>);

impl Settings {
    fn take(&mut self, key: &str) -> Option<Entry> {
        self.0.extract_if(.., |(known, _)| known == key).last().map(|(_, entry)| entry)
    }

    /// Takes the settings below a key, each with the rest of its key. Numbered keys are in numeric order.
    fn take_all(&mut self, key: &str) -> Vec<(String, Entry)> {
        let prefix = format!("{key}.");
        let taken = self.0.extract_if(.., |(known, _)| known.starts_with(&prefix));
        let mut taken: Vec<_> = taken.map(|(known, entry)| (known[prefix.len()..].to_owned(), entry)).collect();
        taken.sort_by_key(|(rest, _)| rest.parse::<u64>().ok());
        taken
    }
}

pub(super) fn translate(t: &mut Translation<'_>) {
    let mut settings = collect(t);
    for (key, option) in [
        ("resource_server_id", "oauth.resource-server-id"),
        ("additional_scopes_key", "oauth.additional-scopes-key"),
        ("jwks_uri", "oauth.jwks-url"),
    ] {
        if let Some(entry) = settings.take(key) {
            t.set(option, &entry.value, &entry);
        }
    }
    if let Some(entry) = settings.take("scope_prefix") {
        // RabbitMQ documents two quotes as the empty prefix.
        t.set("oauth.scope-prefix", if matches!(&*entry.value, "''" | "\"\"") { "" } else { &entry.value }, &entry);
    }
    if let Some(entry) = settings.take("verify_aud")
        && let Some(is_on) = t.boolean(&entry)
    {
        t.set("oauth.verify-aud", is_on, &entry);
    }
    if let Some(entry) = settings.take("require_exp")
        && t.boolean(&entry) == Some(false)
    {
        t.warn(&entry, "no effect: tokens without an expiry time are always rejected");
    }
    let claims = settings.take_all("preferred_username_claims");
    if let Some((_, first)) = claims.first() {
        t.set("oauth.preferred-username-claims", values(&claims), first);
    }
    issuer(t, &mut settings);
    keys(t, &mut settings);
    aliases(t, &mut settings);
    key_server(t, &mut settings);
    for (key, entry) in settings.0 {
        match key.as_str() {
            key if WITHOUT_EFFECT.contains(&key) => t.ignore(&entry),
            "resource_server_type" => t.warn(&entry, "permissions in `authorization_details` are not granted"),
            // The table of classes refuses it, or reports a misspelling.
            _ => t.insert(entry),
        }
    }
}

fn values(entries: &[(String, Entry)]) -> Vec<&str> {
    entries.iter().map(|(_, entry)| entry.value.as_str()).collect()
}

/// Takes all keys. Those of a single named resource server or provider override the general ones.
fn collect(t: &mut Translation<'_>) -> Settings {
    let servers = only_section(t, "resource_servers");
    let providers = only_section(t, "oauth_providers");
    let mut all = t.take_all(PREFIX);
    if let Some((name, settings)) = servers {
        let explicit = settings.iter().find(|(key, _)| key == "id").or(settings.first());
        if let Some((key, entry)) = explicit {
            let value = if key == "id" { entry.value.clone() } else { name };
            if all.iter().any(|(key, general)| key == "resource_server_id" && general.value != value) {
                t.refuse(entry, "several resource servers are not supported; remove resource_server_id or this one");
            }
            all.push(("resource_server_id".to_owned(), Entry { value, ..entry.clone() }));
        }
        all.extend(settings.into_iter().filter(|(key, _)| key != "id"));
    }
    if let Some((name, settings)) = providers {
        let selects = |key: &str| key == "default_oauth_provider" || key == "oauth_provider_id";
        // The keys of a provider that nothing selects must not be trusted.
        match all.iter().any(|(key, entry)| selects(key) && entry.value == name) {
            true => all.extend(settings),
            false => settings.iter().for_each(|(_, entry)| t.warn(entry, "no resource server uses this provider")),
        }
    }
    for (key, _) in &mut all {
        for (from, to) in RENAMED {
            if let Some(rest) = key.strip_prefix(from) {
                *key = format!("{to}{rest}");
            }
        }
    }
    Settings(all)
}

/// Takes the sections `KIND.NAME.*`, and returns the name and the settings of the only one.
fn only_section(t: &mut Translation<'_>, kind: &str) -> Option<(String, Vec<(String, Entry)>)> {
    let mut sections: BTreeMap<String, Vec<(String, Entry)>> = BTreeMap::new();
    for (rest, entry) in t.take_all(&format!("{PREFIX}.{kind}")) {
        let (name, key) = rest.split_once('.').unwrap_or((&rest, ""));
        sections.entry(name.to_owned()).or_default().push((key.to_owned(), entry));
    }
    let only = sections.pop_first();
    for (_, entry) in sections.values().filter_map(|settings| settings.first()) {
        t.refuse(entry, format!("only one of {PREFIX}.{kind} is supported"));
    }
    only
}

fn issuer(t: &mut Translation<'_>, settings: &mut Settings) {
    let path = settings.take("discovery_endpoint_path");
    let parameters = settings.take_all("discovery_endpoint_params");
    let Some(issuer) = settings.take("issuer") else { return };
    t.set("oauth.issuer", &issuer.value, &issuer);
    // RabbitMQ only finds the keys there. Tokens often name another issuer, such as Keycloak's public address.
    t.set("oauth.verify-issuer", false, &issuer);
    if path.is_some() || !parameters.is_empty() {
        let path = path.as_ref().map_or(".well-known/openid-configuration", |path| path.value.trim_start_matches('/'));
        let mut url = format!("{}/{path}", issuer.value.trim_end_matches('/'));
        for (index, (name, entry)) in parameters.iter().enumerate() {
            url += &format!("{}{}={}", if index == 0 { '?' } else { '&' }, encoded(name), encoded(&entry.value));
        }
        t.set("oauth.discovery-url", url, &issuer);
    }
}

fn encoded(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

fn keys(t: &mut Translation<'_>, settings: &mut Settings) {
    let listed = settings.take_all("signing_keys");
    let mut files: BTreeMap<&str, PathBuf> = BTreeMap::new();
    for (id, entry) in &listed {
        match &entry.term {
            None => drop(files.insert(id, entry.path())),
            Some(_) => t.refuse(entry, format!(
                "inline keys are not supported; name a PEM file with {PREFIX}.signing_keys.ID in rabbitmq.conf, or a JWK \
                 set with WARREN_OAUTH__JWKS_FILE"
            )),
        }
    }
    if let Some((_, first)) = listed.first() {
        t.set("oauth.signing-keys", files, first);
    }
    let listed = settings.take_all("algorithms");
    let Some((_, first)) = listed.first() else { return };
    let (known, others): (Vec<&str>, Vec<&str>) =
        values(&listed).into_iter().partition(|name| ALGORITHMS.contains(name));
    match (known.is_empty(), others.join(", ")) {
        (true, others) => {
            t.refuse(first, format!("none of {others} is supported; Warren has {}", ALGORITHMS.join(", ")))
        }
        (false, others) if !others.is_empty() => t.warn(first, format!("tokens signed with {others} are rejected")),
        _ => {}
    }
    t.set("oauth.algorithms", known, first);
}

/// Maps `ALIAS = SCOPES`, the pairs `N.alias` and `N.scope`, and the lists of advanced.config.
fn aliases(t: &mut Translation<'_>, settings: &mut Settings) {
    let listed = settings.take_all("scope_aliases");
    let Some((_, first)) = listed.first() else { return };
    let find = |key: String| listed.iter().find(|(known, _)| *known == key).map(|(_, entry)| entry.value.as_str());
    let mut aliases: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (key, entry) in &listed {
        let alias = match (key.rsplit_once('.'), &entry.term) {
            (Some((alias, position)), Some(Term::Text(_))) if position.parse::<u64>().is_ok() => Some(alias),
            (Some((index, "alias")), None) if find(format!("{index}.scope")).is_some() => continue,
            (Some((_, "alias")), None) => None,
            (Some((index, "scope")), None) => find(format!("{index}.alias")),
            _ => Some(key.as_str()),
        };
        match alias {
            Some(alias) => aliases.entry(alias).or_default().extend(entry.value.split_whitespace()),
            None => t.refuse(entry, "expected both .alias and .scope"),
        }
    }
    t.set("oauth.scope-aliases", aliases, first);
}

/// Maps the TLS options for fetching keys.
fn key_server(t: &mut Translation<'_>, settings: &mut Settings) {
    let authorities = settings.take("https.cacertfile");
    if let Some(entry) = &authorities {
        t.set("oauth.authorities", entry.path(), entry);
    }
    if let Some(entry) = settings.take("https.verify")
        && t.choice(&entry, &[("verify_peer", true), ("verify_none", false)]) == Some(false)
    {
        let fix = if authorities.is_some() { "" } else { "; for a private CA, set auth_oauth2.https.cacertfile" };
        t.warn(&entry, format!("the key server's certificate is always verified{fix}"));
    }
    if let Some(entry) = settings.take("https.crl_check").filter(|entry| entry.value != "false") {
        t.refuse(&entry, "revocation lists are not supported");
    }
    // rustls never accepts more than six intermediate certificates.
    if let Some(entry) = settings.take("https.depth")
        && t.number::<u8>(&entry).is_some_and(|depth| depth < 6)
    {
        t.warn(&entry, "the key server's chain may have up to six intermediate certificates");
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{error, load};
    use crate::OauthConfig;

    fn conf(lines: &[&str]) -> String {
        lines.iter().map(|line| format!("auth_oauth2.{line}\n")).collect()
    }

    fn oauth(lines: &[&str]) -> OauthConfig {
        load(&[("rabbitmq.conf", &conf(lines))], &[]).config.oauth
    }

    #[test]
    fn the_keys_of_rabbitmq_conf_are_mapped() {
        let mapped = oauth(&[
            "resource_server_id = shop",
            "issuer = https://login.example/t/v2.0/",
            "discovery_endpoint_params.appid = a b",
            "additional_scopes_key = roles",
            "scope_prefix = ''",
            "verify_aud = false",
            "preferred_username_claims.10 = email",
            "preferred_username_claims.9 = name",
            "scope_aliases.admin = tag:administrator read:*/*",
            "scope_aliases.1.alias = api://reader",
            "scope_aliases.1.scope = read:*/*",
            "signing_keys.main = /key.pem",
            "default_key = main",
            "algorithms.1 = RS256",
            "algorithms.2 = ES512",
            "https.cacertfile = /ca.pem",
            "https.peer_verification = verify_peer",
        ]);
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let aliases = [("admin", texts(&["tag:administrator", "read:*/*"])), ("api://reader", texts(&["read:*/*"]))];
        let expected = OauthConfig {
            resource_server_id: "shop".into(),
            issuer: Some("https://login.example/t/v2.0/".into()),
            verify_issuer: false,
            discovery_url: Some("https://login.example/t/v2.0/.well-known/openid-configuration?appid=a%20b".into()),
            additional_scopes_key: "roles".into(),
            scope_prefix: Some(String::new()),
            verify_aud: false,
            preferred_username_claims: texts(&["name", "email"]),
            scope_aliases: aliases.map(|(alias, scopes)| (alias.to_owned(), scopes)).into(),
            signing_keys: [("main".to_owned(), "/key.pem".into())].into(),
            algorithms: texts(&["RS256"]),
            authorities: Some("/ca.pem".into()),
            ..OauthConfig::default()
        };
        assert_eq!(mapped, expected);
    }

    #[test]
    fn named_sections_and_erlang_terms_mean_the_same() {
        let general = ["resource_server_id = shop", "jwks_url = https://a/keys", "scope_aliases.admin = a b"];
        let expected = oauth(&general);
        let server = "resource_servers.1.id = shop";
        let provider = "oauth_providers.p.jwks_uri = https://a/keys";
        assert_eq!(oauth(&[server, provider, "resource_servers.1.oauth_provider_id = p", general[2]]), expected);
        assert_eq!(oauth(&[server, provider]).jwks_url, None);
        let terms = r#"[{rabbitmq_auth_backend_oauth2, [{resource_server_id, <<"shop">>},
            {key_config, [{jwks_url, <<"https://a/keys">>}]}, {scope_aliases, #{<<"admin">> => [<<"a">>, <<"b">>]}}]}]."#;
        assert_eq!(load(&[("advanced.config", terms)], &[]).config.oauth, expected);
    }

    #[test]
    fn security_keys_that_cannot_be_honoured_stop_the_start() {
        for (line, reason) in [
            ("resource_servers.b.id = b", "only one of"),
            ("https.crl_check = true", "revocation lists"),
            ("algorithms.1 = ES512", "none of ES512"),
            ("jwks_uri = http://keys.example", "expected an https:// URL"),
            ("scope_aliases.1.alias = a", "expected both"),
            ("isuer = https://a", "isuer"),
        ] {
            let error = error(&[("rabbitmq.conf", &conf(&["resource_servers.a.id = a", line]))], &[]);
            assert!(error.contains("rabbitmq.conf:2") && error.contains(reason), "{error}");
        }
    }
}
