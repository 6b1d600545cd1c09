#![allow(clippy::unwrap_used)]

use crate::Config;
use crate::rabbitmq::testing::{error, load};

const LDAP: &str = "auth_backends.1 = ldap\nauth_ldap.servers.1 = a\n";

/// Asserts that RabbitMQ's files give the same backends as a TOML text.
fn assert_maps(conf: &str, advanced: &str, native: &str) {
    let found = load(&[("rabbitmq.conf", conf), ("advanced.config", advanced)], &[]).config;
    let expected: Config = toml::from_str(native).unwrap();
    assert_eq!((found.auth, found.auth_ldap, found.auth_http), (expected.auth, expected.auth_ldap, expected.auth_http));
}

#[test]
fn a_cached_http_backend_keeps_rabbitmqs_defaults() {
    assert_maps(
        "auth_backends.10 = internal\nauth_backends.2 = cache\nauth_cache.cached_backend.authn = http\n\
         auth_cache.cached_backend.authz = rabbit_auth_backend_internal\nauth_cache.cache_ttl = 5000\n\
         auth_http.user_path = https://a/u\nauth_http.ssl_options.cacertfile = /ca.pem\nauth_http.request_timeout = 900\n\
         auth_ldap.servers.1 = unused\n",
        "[].",
        "[auth]\nbackends = [{ authn = 'http', authz = 'internal' }, 'internal']\ncache-ttl = '5s'\n\
         [auth-http]\nmethod = 'get'\nuser-url = 'https://a/u'\nauthorities = '/ca.pem'\ntimeout = '900ms'\n\
         vhost-url = 'http://localhost:8000/auth/vhost'\nresource-url = 'http://localhost:8000/auth/resource'\n\
         topic-url = 'http://localhost:8000/auth/topic'",
    );
}

#[test]
fn ldap_settings_of_both_files_are_combined() {
    assert_maps(
        "auth_ldap.servers.1 = a\nauth_ldap.servers.2 = ::1\nauth_ldap.use_ssl = true\nauth_ldap.port = 636\n\
         auth_ldap.ssl_options.verify = verify_none\nauth_ldap.dn_lookup_attribute = uid\nauth_ldap.dn_lookup_base = dc=a\n\
         auth_ldap.dn_lookup_bind.user_dn = cn=b\nauth_ldap.dn_lookup_bind.password = 123\nauth_ldap.log = network\n\
         auth_ldap.queries.tags = [{monitoring, {in_group_nested, \"cn=m\", \"uniqueMember\", one_level}}]\n\
         auth_ldap.queries.vhost_access = {constant, true}\n",
        r#"[{rabbit, [{auth_backends, [{rabbit_auth_backend_ldap, [rabbit_auth_backend_internal]}, rabbit_auth_backend_ldap]}]},
            {rabbitmq_auth_backend_ldap, [{other_bind, {"cn=c", "secret"}},
              {vhost_access_query, {for, [{vhost, <<"v">>, {'not', {match, {attribute, "${user_dn}", "l"}, "^x"}}}]}}]}]."#,
        "[auth]\nbackends = [{ authn = 'ldap', authz = 'internal' }, 'ldap']\nuncached-backends = ['ldap']\n\
         [auth-ldap]\nservers = ['ldaps://a:636', 'ldaps://[::1]:636']\nverify = false\ndn-lookup-attribute = 'uid'\n\
         dn-lookup-base = 'dc=a'\ndn-lookup-bind = 'cn=b'\ndn-lookup-password = '123'\nother-bind = 'cn=c'\n\
         other-password = 'secret'\n\
         tags.monitoring = { in-group-nested = 'cn=m', attribute = 'uniqueMember', scope = 'one-level' }\n\
         vhost-access.for = [{ vhost = 'v', then.not.match = [{ dn = '${user_dn}', attribute = 'l' }, '^x'] }]",
    );
}

#[test]
fn settings_that_cannot_be_honoured_name_their_line() {
    for (line, expected) in [
        ("auth_backends.2 = amqp", "the backend amqp is not supported"),
        ("auth_backends.1.authz = internal", "already sets the backend"),
        ("auth_ldap.queries.vhost_access = {in_groups, \"a\"}", "is not a valid query"),
        ("auth_ldap.queries.topic_access = {exists, \"cn=${client_id}\"}", "unknown variable"),
        ("auth_ldap.other_bind.user_dn = cn=a", "auth-ldap.other-password"),
        ("auth_ldap.ssl_options.crl_check = true\nauth_ldap.use_starttls = true", "revocation"),
        ("auth_ldap.ssl_options.sni = b\nauth_ldap.use_ssl = true", "use this name"),
    ] {
        let found = error(&[("rabbitmq.conf", &format!("{LDAP}{line}\n"))], &[]);
        assert!(found.contains("rabbitmq.conf:3") && found.contains(expected), "{line}: {found}");
    }
    let advanced = "[{rabbitmq_auth_backend_ldap,\n[{other_bind, {cn, \"hidden\"}}]}].";
    let found = error(&[("rabbitmq.conf", LDAP), ("advanced.config", advanced)], &[]);
    assert!(found.contains("advanced.config:2") && !found.contains("hidden"), "{found}");
}
