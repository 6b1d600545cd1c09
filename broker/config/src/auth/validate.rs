//! Checks between the options of the authentication backends.

use super::query::is_attribute;
use super::{Backend, HttpAuthConfig, LdapBind, LdapConfig};
use crate::{Config, Period, Problem};

/// Records a problem with an option unless the condition holds.
type Expect<'a> = &'a mut dyn FnMut(bool, &str, &str);

/// The problems of the sections `[auth]`, `[auth-ldap]` and `[auth-http]`.
pub(crate) fn problems(config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    let expect: Expect<'_> = &mut |holds, key, reason| {
        if !holds {
            problems.push(Problem::new(key, reason));
        }
    };
    let Config { auth, auth_ldap, auth_http, oauth, .. } = config;
    expect(auth.cache_ttl <= Period::secs(86_400), "auth.cache-ttl", "expected at most 24h");
    let intervals = Period::secs(1)..=Period::secs(86_400);
    expect(intervals.contains(&auth.recheck_interval), "auth.recheck-interval", "expected 1s to 24h");
    let has_keys = oauth.jwks_file.is_some()
        || oauth.jwks_url.is_some()
        || oauth.issuer.is_some()
        || oauth.discovery_url.is_some()
        || !oauth.signing_keys.is_empty();
    let reason = "the backend oauth needs oauth.jwks-file, oauth.jwks-url, oauth.issuer or oauth.signing-keys";
    expect(has_keys || !auth.uses(Backend::Oauth), "auth.backends", reason);
    if auth.uses(Backend::Ldap) {
        expect(!auth_ldap.servers.is_empty(), "auth.backends", "the backend ldap needs auth-ldap.servers");
        ldap(auth_ldap, expect);
    } else {
        expect(auth_ldap.servers.is_empty(), "auth-ldap.servers", "has no effect: add \"ldap\" to auth.backends");
    }
    if auth.uses(Backend::Http) {
        expect(auth_http.user_url.is_some(), "auth.backends", "the backend http needs auth-http.user-url");
        let authorizes = auth.backends.iter().any(|step| step.authz == Backend::Http);
        let has_urls = auth_http.vhost_url.is_some() && auth_http.resource_url.is_some();
        let reason = "the backend http needs auth-http.vhost-url and auth-http.resource-url to authorize";
        expect(has_urls || !authorizes, "auth.backends", reason);
        http(auth_http, expect);
    } else {
        expect(auth_http.user_url.is_none(), "auth-http.user-url", "has no effect: add \"http\" to auth.backends");
    }
    problems
}

fn ldap(config: &LdapConfig, expect: Expect<'_>) {
    for server in &config.servers {
        let address = server.strip_prefix("ldap://").or_else(|| server.strip_prefix("ldaps://"));
        let is_valid = address.is_some_and(|address| is_address(address.trim_end_matches('/')));
        expect(is_valid, "auth-ldap.servers", "expected ldap://HOST[:PORT] or ldaps://HOST[:PORT]");
    }
    expect(config.timeout > Period::secs(0), "auth-ldap.timeout", "expected more than 0s");
    let attribute = config.dn_lookup_attribute.as_deref();
    expect(attribute.is_none_or(is_attribute), "auth-ldap.dn-lookup-attribute", "expected an attribute name");
    let has_base = config.dn_lookup_base.is_some();
    expect(attribute.is_none() || has_base, "auth-ldap.dn-lookup-attribute", "needs auth-ldap.dn-lookup-base");
    for (name, bind, password, file) in [
        ("dn-lookup", &config.dn_lookup_bind, &config.dn_lookup_password, &config.dn_lookup_password_file),
        ("other", &config.other_bind, &config.other_password, &config.other_password_file),
    ] {
        let key = format!("auth-ldap.{name}-bind");
        let has_password = !password.expose().is_empty() || file.is_some();
        // A server treats a bind with an empty name or password as anonymous.
        match bind {
            LdapBind::Account(dn) => expect(
                has_password && !dn.is_empty(),
                &key,
                &format!("expected \"as-user\", \"anonymous\", or a DN together with auth-ldap.{name}-password"),
            ),
            _ => expect(!has_password, &key, &format!("expected a DN, since auth-ldap.{name}-password is set")),
        }
    }
    let access =
        [("vhost", &config.vhost_access), ("resource", &config.resource_access), ("topic", &config.topic_access)];
    let access = access.into_iter().filter_map(|(name, query)| Some((format!("{name}-access"), query.as_ref()?)));
    for (key, query) in access.chain(config.tags.iter().map(|(tag, query)| (format!("tags.{tag}"), query))) {
        expect(
            has_base || config.group_lookup_base.is_some() || !query.condition().searches_groups(),
            &format!("auth-ldap.{key}"),
            "nested groups need auth-ldap.group-lookup-base",
        );
    }
    let has_certificate = config.certificate.is_some();
    expect(has_certificate || config.key.is_none(), "auth-ldap.key", "needs auth-ldap.certificate");
    expect(!has_certificate || config.key.is_some(), "auth-ldap.certificate", "needs auth-ldap.key");
    let reason = "a client certificate is only sent to verified servers: enable auth-ldap.verify";
    expect(!has_certificate || config.verify, "auth-ldap.certificate", reason);
}

fn http(config: &HttpAuthConfig, expect: Expect<'_>) {
    let HttpAuthConfig { user_url, vhost_url, resource_url, topic_url, certificate, key, .. } = config;
    for (name, url) in [("user", user_url), ("vhost", vhost_url), ("resource", resource_url), ("topic", topic_url)] {
        let reason = "expected an http:// or https:// URL";
        expect(url.as_deref().is_none_or(is_url), &format!("auth-http.{name}-url"), reason);
    }
    expect(config.timeout > Period::secs(0), "auth-http.timeout", "expected more than 0s");
    expect(config.connect_timeout != Some(Period::secs(0)), "auth-http.connect-timeout", "expected more than 0s");
    expect(certificate.is_some() || key.is_none(), "auth-http.key", "needs auth-http.certificate");
    expect(certificate.is_none() || key.is_some(), "auth-http.certificate", "needs auth-http.key");
}

/// Whether this is a host with an optional port.
fn is_address(address: &str) -> bool {
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "1"));
    let is_ipv6 = |host: &str| host.strip_suffix(']').is_some_and(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
    let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    (is_name || host.strip_prefix('[').is_some_and(is_ipv6)) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

fn is_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let address = rest.and_then(|rest| rest.split(['/', '?']).next()?.rsplit('@').next());
    address.is_some_and(is_address) && url.chars().all(|c| c.is_ascii_graphic() && !"#<>`\"".contains(c))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const LDAP: &str = "auth.backends = ['ldap']\n[auth-ldap]\nservers = ['ldap://[::1]', 'ldaps://a.example:636']\n";

    fn load(text: &str) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        crate::load(Some(file.path()), [], &[]).map_err(|error| error.to_string())
    }

    #[test]
    fn incomplete_backends_are_rejected() {
        load(LDAP).unwrap();
        for (text, expected) in [
            ("auth.backends = ['ldap']", "needs auth-ldap.servers"),
            ("auth.backends = ['oauth']", "needs oauth.jwks-file"),
            ("auth.backends = ['kerberos']", "expected \"internal\", \"ldap\""),
            ("auth.backends = [{ authn = 'internal', authz = 'oauth' }]", "oauth can only authorize"),
            ("auth.backends = ['http']\nauth-http.user-url = 'http://a/u'", "needs auth-http.vhost-url"),
            ("auth.backends = ['http']\nauth-http.user-url = 'a/u'", "expected an http:// or https:// URL"),
            ("auth-ldap.servers = ['ldap://a']", "has no effect"),
            ("auth.backends = ['ldap']\nauth-ldap.servers = ['a:389']", "expected ldap://HOST"),
            (&format!("{LDAP}other-bind = 'cn=reader'"), "together with auth-ldap.other-password"),
            (&format!("{LDAP}dn-lookup-attribute = 'uid'"), "needs auth-ldap.dn-lookup-base"),
            (&format!("{LDAP}tags.a = {{ not = {{ in-group-nested = 'cn=a' }} }}"), "nested groups need"),
            (&format!("{LDAP}vhost-access = {{ in-grop = 'cn=a' }}"), ":4:"),
        ] {
            let error = load(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn the_shown_configuration_has_no_secrets() {
        let mut config = Config::default();
        config.auth_ldap.other_password = "hidden".into();
        config.auth_http.user_url = Some("https://me:hidden@a/user?key=hidden".to_owned());
        config.hide_backend_secrets();
        let shown = toml::to_string(&config).unwrap();
        assert!(!shown.contains("hidden") && shown.contains("@a/user?"), "{shown}");
    }
}
