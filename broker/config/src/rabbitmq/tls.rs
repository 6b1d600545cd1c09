//! Maps the keys of the TLS options, for AMQP, the management API and the metrics.

use std::net::{Ipv4Addr, SocketAddr};

use super::listeners::{all_interfaces, take_address};
use super::translation::{Entry, Translation, is_under};
use crate::error::Origin;
use crate::{CIPHER_SUITES, ClientCertificates, LoginFrom, TlsVersion};

/// Erlang's options that have no counterpart, because Warren has no renegotiation, no finite-field Diffie-Hellman and
/// no such caches or pools.
const WITHOUT_EFFECT: &str = "backlog bypass_pem_cache client_renegotiation compress dh dhfile honor_ecc_order \
    idle_timeout inactivity_timeout log_alert log_level max_keepalive request_timeout secure_renegotiate \
    shutdown_timeout";

pub(super) fn translate(t: &mut Translation<'_>) {
    if let Some(entry) = t.take("ssl_options") {
        t.choice(&entry, &[("none", ()), ("", ())]);
    }
    // The management API may inherit `ssl_options`, so it comes first.
    management(t);
    listener(t, "ssl_options", "tls");
    login(t);
    if let Some(first) = first_below(t, "prometheus.ssl") {
        let mut address = SocketAddr::new(all_interfaces(), 15691);
        let entry = take_address(t, "prometheus.ssl", &mut address).unwrap_or(first);
        t.set("metrics.tls-listen", address, &entry);
        listener(t, "prometheus.ssl", "metrics");
    }
    if let Some(entry) = t.take("ssl_handshake_timeout") {
        t.warn(&entry, "handshake_timeout also limits the TLS handshake");
    }
    if let Some(entry) = t.take("ssl_allow_poodle_attack") {
        t.ignore(&entry);
    }
}

/// Whether the management API has a TLS listener in the form of RabbitMQ 3.7.
pub(super) fn has_legacy_listener(t: &Translation<'_>) -> bool {
    t.entries.get("management.listener.ssl").is_some_and(|entry| entry.value == "true")
}

fn first_below(t: &Translation<'_>, prefix: &str) -> Option<Entry> {
    t.entries.iter().find(|(key, _)| is_under(key, prefix)).map(|(_, entry)| entry.clone())
}

/// Maps the TLS listener of `management.ssl`, and that of `management.listener`. They share their options.
fn management(t: &mut Translation<'_>) {
    let switch = if has_legacy_listener(t) { t.take("management.listener.ssl") } else { None };
    let current = first_below(t, "management.ssl");
    for (name, entry) in t.take_all("management.ssl.ssl_opts") {
        t.entries.insert(format!("management.ssl.{name}"), entry);
    }
    if let Some(switch) = &switch {
        add_legacy_options(t, switch);
    }
    let mut addresses: Vec<(SocketAddr, Entry)> = Vec::new();
    for (cause, prefix, port) in [(switch, "management.listener", 15672), (current, "management.ssl", 15671)] {
        let Some(cause) = cause else { continue };
        let mut address = SocketAddr::new(all_interfaces(), port);
        let written = take_address(t, prefix, &mut address);
        if let Some((legacy, _)) = addresses.first() {
            // A default listener stays on the interface of the one that was configured.
            address.set_ip(if written.is_none() { legacy.ip() } else { address.ip() });
        }
        if addresses.iter().all(|(known, _)| *known != address) {
            addresses.push((address, written.unwrap_or(cause)));
        }
    }
    let Some((first, origin)) = addresses.first() else { return };
    t.set("http.tls-listen", first, origin);
    if let Some((second, entry)) = addresses.get(1) {
        t.set("http.tls-also-listen", [second].as_slice(), entry);
    }
    // RabbitMQ's plain management and Prometheus listeners are independent of these.
    t.set("http.admit-without-tls", true, origin);
    let plain = t.get::<SocketAddr>("http.listen");
    if addresses.iter().any(|(address, _)| plain == Some(SocketAddr::from((Ipv4Addr::LOCALHOST, address.port())))) {
        t.set("http.listen", SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), origin);
    }
    listener(t, "management.ssl", "http");
}

/// Adds the options of `management.listener` to those of `management.ssl`. As in RabbitMQ, a listener without options
/// has those of AMQP, except that it does not ask for client certificates.
fn add_legacy_options(t: &mut Translation<'_>, switch: &Entry) {
    let mut options = t.take_all("management.listener.ssl_opts");
    let is_inherited = options.is_empty();
    if is_inherited {
        let named = t.entries.iter().filter_map(|(key, entry)| Some((key.strip_prefix("ssl_options.")?, entry)));
        let inherited = named.filter(|(name, _)| is_inheritable(name));
        options = inherited.map(|(name, entry)| (name.to_owned(), entry.clone())).collect();
    }
    let has_certificate = t.has("management.ssl.certfile");
    for (name, entry) in options {
        let key = format!("management.ssl.{name}");
        match t.entries.get(&key).map(|other| other.value == entry.value) {
            None if is_inherited && has_certificate && ["keyfile", "password"].contains(&name.as_str()) => {}
            None => drop(t.entries.insert(key, entry)),
            Some(true) => {}
            Some(false) if is_inherited => t.warn(switch, format!("this listener uses {key} instead of {}", entry.key)),
            Some(false) => t.refuse(&entry, format!("expected the value of {key}: both listeners share their options")),
        }
    }
}

fn is_inheritable(name: &str) -> bool {
    let names = ["certfile", "keyfile", "cacertfile", "password", "versions", "ciphers", "honor_cipher_order"];
    names.iter().any(|inherited| is_under(name, inherited))
}

/// Maps Erlang's TLS options below `prefix` to a native section.
fn listener(t: &mut Translation<'_>, prefix: &str, section: &str) {
    let option = |name: &str| format!("{section}.{name}");
    let take = |t: &mut Translation<'_>, name: &str| t.take(&format!("{prefix}.{name}"));
    for (name, native) in [("certfile", "certificate"), ("keyfile", "key"), ("cacertfile", "authorities")] {
        t.trace(&option(native), &Entry::new(format!("{prefix}.{name}"), "", Origin::Default));
    }
    if let Some(entry) = take(t, "certfile") {
        t.set(&option("certificate"), entry.path(), &entry);
        // Erlang looks for the key in the certificate's file unless `keyfile` is set.
        t.set(&option("key"), entry.path(), &entry);
    }
    for (name, native) in [("keyfile", "key"), ("cacertfile", "authorities")] {
        if let Some(entry) = take(t, name) {
            t.set(&option(native), entry.path(), &entry);
        }
    }
    if let Some(entry) = take(t, "password")
        && let Some(password) = t.secret(&entry)
    {
        t.set(&option("key-password"), password, &entry);
    }
    if let Some(entry) = take(t, "depth")
        && let Some(depth) = t.number::<u8>(&entry)
    {
        t.set(&option("depth"), depth, &entry);
    }
    if let Some(entry) = take(t, "honor_cipher_order")
        && let Some(is_on) = t.boolean(&entry)
    {
        t.set(&option("honor-cipher-order"), is_on, &entry);
    }
    let verify = take(t, "verify");
    let requirement = take(t, "fail_if_no_peer_cert");
    if let Some((mode, entry)) = client_certificates(t, verify, requirement) {
        t.set(&option("client-certificates"), mode, &entry);
    }
    supported(t, &format!("{prefix}.versions"), &option("versions"), "tlsv1.2 and tlsv1.3", |name| match name {
        "tlsv1.2" => Some(TlsVersion::Tls12),
        "tlsv1.3" => Some(TlsVersion::Tls13),
        _ => None,
    });
    supported(t, &format!("{prefix}.ciphers"), &option("ciphers"), "ECDHE with AES-GCM or ChaCha20", |name| {
        CIPHER_SUITES.into_iter().find(|(iana, openssl)| name == *iana || name == *openssl).map(|(iana, _)| iana)
    });
    if let Some(entry) = take(t, "crl_check").filter(|entry| entry.value != "false") {
        t.refuse(&entry, "revocation lists are not supported; use short-lived certificates, or delete their users");
    }
    if let Some(entry) = take(t, "reuse_sessions").filter(|entry| entry.value != "true") {
        t.warn(&entry, "session resumption cannot be disabled; sessions end when the certificates are reloaded");
    }
    for name in WITHOUT_EFFECT.split_whitespace() {
        if let Some(entry) = take(t, name) {
            t.ignore(&entry);
        }
    }
}

fn client_certificates(
    t: &mut Translation<'_>,
    verify: Option<Entry>,
    requirement: Option<Entry>,
) -> Option<(ClientCertificates, Entry)> {
    let is_required = requirement.as_ref().and_then(|entry| t.boolean(entry));
    let choices = [("verify_peer", true), ("verify_none", false)];
    if let Some(entry) = verify.filter(|entry| t.choice(entry, &choices) == Some(true)) {
        // Certificates are required by default since Erlang 26.
        let mode = if is_required == Some(false) { ClientCertificates::Optional } else { ClientCertificates::Required };
        return Some((mode, entry));
    }
    if let Some(entry) = requirement.filter(|_| is_required == Some(true)) {
        t.warn(&entry, "as in RabbitMQ, clients are not asked for a certificate unless verify is verify_peer");
    }
    None
}

/// Sets a list to the supported ones among the values below `key`. That only narrows what clients may negotiate.
fn supported<T: serde::Serialize>(
    t: &mut Translation<'_>,
    key: &str,
    option: &str,
    known: &str,
    parse: impl Fn(&str) -> Option<T>,
) {
    let listed = t.take_all(key);
    let Some((_, first)) = listed.first() else { return };
    let names = || listed.iter().map(|(_, entry)| entry.value.as_str());
    let values: Vec<T> = names().filter_map(&parse).collect();
    let others = names().filter(|name| parse(name).is_none()).collect::<Vec<_>>().join(", ");
    if values.is_empty() {
        return t.refuse(first, format!("none of {others} is supported; Warren has {known}"));
    }
    if !others.is_empty() {
        t.warn(first, format!("clients cannot use {others}; Warren has {known}"));
    }
    t.set(option, values, first);
}

/// Maps the source of the user name for `EXTERNAL` logins.
fn login(t: &mut Translation<'_>) {
    let kind = t.take("ssl_cert_login_san_type");
    let index = t.take("ssl_cert_login_san_index");
    let Some(entry) = t.take("ssl_cert_login_from") else { return };
    let choices = [
        ("distinguished_name", LoginFrom::DistinguishedName),
        ("common_name", LoginFrom::CommonName),
        ("subject_alternative_name", LoginFrom::SanDns),
        ("subject_alt_name", LoginFrom::SanDns),
    ];
    let kinds = [("dns", LoginFrom::SanDns), ("email", LoginFrom::SanEmail), ("uri", LoginFrom::SanUri)];
    let from = match (t.choice(&entry, &choices), kind) {
        (Some(LoginFrom::SanDns), Some(kind)) => t.choice(&kind, &kinds),
        (from, _) => from,
    };
    if let Some(from) = from {
        t.set("tls.login-from", from, &entry);
    }
    if let Some(entry) = index
        && let Some(index) = t.number::<u16>(&entry)
    {
        t.set("tls.login-index", index, &entry);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::testing::{error, load};
    use super::*;
    use crate::Config;

    const FILES: &str =
        "listeners.ssl.default = 5671\nssl_options.certfile = /c.pem\nssl_options.cacertfile = /ca.pem\n";

    fn config(text: &str) -> Config {
        load(&[("rabbitmq.conf", text)], &[]).config
    }

    #[test]
    fn ordinary_options_are_honoured_in_both_syntaxes() {
        let text = format!(
            "{FILES}ssl_options.keyfile = /k.pem\nssl_options.password = 123\nssl_options.verify = verify_peer\n\
             ssl_options.fail_if_no_peer_cert = false\nssl_options.depth = 2\nssl_options.honor_cipher_order = true\n\
             ssl_options.honor_ecc_order = true\nssl_options.versions.1 = tlsv1.2\nssl_options.versions.2 = tlsv1.1\n\
             ssl_options.ciphers.10 = ECDHE-RSA-AES128-GCM-SHA256\nssl_options.ciphers.2 = AES256-SHA\n\
             ssl_options.ciphers.3 = TLS_AES_256_GCM_SHA384\n\
             ssl_cert_login_from = subject_alternative_name\nssl_cert_login_san_type = uri\nssl_cert_login_san_index = 1\n"
        );
        let loaded = load(&[("rabbitmq.conf", &text)], &[]);
        let tls = loaded.config.tls;
        assert_eq!((tls.key.as_deref(), &tls.key_password), (Some("/k.pem".as_ref()), &Some("123".into())));
        assert_eq!((tls.client_certificates, tls.depth), (ClientCertificates::Optional, Some(2)));
        assert_eq!((&tls.versions[..], tls.honor_cipher_order), (&[TlsVersion::Tls12][..], true));
        assert_eq!(tls.ciphers, ["TLS_AES_256_GCM_SHA384", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
        assert_eq!((tls.login_from, tls.login_index), (LoginFrom::SanUri, 1));
        assert!(format!("{:?}", loaded.notes).contains("clients cannot use tlsv1.1"), "{:?}", loaded.notes);

        let terms = r#"[{rabbit, [{ssl_listeners, [5671]}, {ssl_cert_login_from, subject_alternative_name},
            {ssl_cert_login_san_type, uri}, {ssl_cert_login_san_index, 1},
            {ssl_options, [{certfile, "/c.pem"}, {keyfile, "/k.pem"}, {cacertfile, "/ca.pem"}, {password, "123"},
                {verify, verify_peer}, {fail_if_no_peer_cert, false}, {depth, 2}, {honor_cipher_order, true},
                {versions, ['tlsv1.2']}, {ciphers, ["TLS_AES_256_GCM_SHA384", "ECDHE-RSA-AES128-GCM-SHA256"]}]}]}]."#;
        assert_eq!(load(&[("advanced.config", terms)], &[]).config.tls, tls);
    }

    #[test]
    fn defaults_are_those_of_erlang() {
        let tls = config(&format!("{FILES}ssl_options.fail_if_no_peer_cert = true")).tls;
        assert_eq!((tls.client_certificates, tls.key), (ClientCertificates::Ignored, tls.certificate));
        let verified = config(&format!("{FILES}ssl_options.verify = verify_peer")).tls;
        assert_eq!(verified.client_certificates, ClientCertificates::Required);
    }

    #[test]
    fn security_keys_that_cannot_be_honoured_stop_the_start() {
        for (line, reason) in [
            ("ssl_options.crl_check = true", "revocation lists"),
            ("ssl_options.versions.1 = tlsv1.1", "none of tlsv1.1 is supported"),
            ("ssl_options.ciphers.1 = AES256-SHA", "none of AES256-SHA"),
            ("ssl_options.verify = yes", "expected one of verify_peer"),
            ("ssl_options.psk_identity = a", "not supported"),
            ("ssl_cert_login_san_type = ip\nssl_cert_login_from = subject_alt_name", "expected one of dns"),
            ("prometheus.ssl.port = 15691", "prometheus.ssl.certfile"),
            ("management.ssl.port = 15671", "management.ssl.certfile"),
        ] {
            let error = error(&[("rabbitmq.conf", &format!("{FILES}{line}"))], &[]);
            assert!(error.contains("rabbitmq.conf:4") && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn the_legacy_listener_inherits_options_and_coexists_with_the_current_one() {
        let legacy =
            "management.listener.ssl = true\nmanagement.listener.ip = 192.0.2.1\nssl_options.verify = verify_peer\n";
        let http = config(&format!("{FILES}{legacy}")).http;
        assert_eq!((http.certificate, http.client_certificates), (Some("/c.pem".into()), ClientCertificates::Ignored));
        let both = format!("{FILES}{legacy}management.ssl.certfile = /m.pem\n");
        let http = config(&both).http;
        assert_eq!(
            format!("{:?} {:?}", http.tls_listen, http.tls_also_listen),
            "Some(192.0.2.1:15672) [192.0.2.1:15671]"
        );
        let error = error(&[("rabbitmq.conf", &format!("{both}management.listener.ssl_opts.certfile = /o.pem"))], &[]);
        assert!(error.starts_with("rabbitmq.conf:8:1: management.listener.ssl_opts.certfile: "), "{error}");
    }

    #[test]
    fn plain_metrics_are_public_only_if_they_have_a_listener_of_their_own() {
        for (text, plain) in [("", 0), ("prometheus.tcp.port = 15692", 15692)] {
            let config = config(&format!("prometheus.ssl.certfile = /c.pem\n{text}"));
            let ports = [config.http.metrics_listen, config.metrics.tls_listen].map(|it| it.unwrap().port());
            assert_eq!((ports, config.metrics.key), ([plain, 15691], Some("/c.pem".into())));
        }
    }

    #[test]
    fn plain_management_is_public_only_if_it_has_a_listener_of_its_own() {
        let secured = "management.ssl.port = 15671\nmanagement.ssl.certfile = /c.pem\nmanagement.ssl.cacertfile = /ca.pem\n\
                       management.ssl.verify = verify_peer\n";
        let legacy = "management.listener.ssl = true\nmanagement.listener.ssl_opts.certfile = /c.pem\n";
        for (text, plain, tls) in [
            (secured.to_owned(), "127.0.0.1:15672", "[::]:15671"),
            (format!("{secured}management.tcp.port = 15672"), "[::]:15672", "[::]:15671"),
            (legacy.to_owned(), "127.0.0.1:0", "[::]:15672"),
            (format!("{legacy}management.listener.port = 443"), "127.0.0.1:15672", "[::]:443"),
        ] {
            let http = config(&text).http;
            assert_eq!((http.listen, http.tls_listen), (plain.parse().unwrap(), tls.parse().ok()), "{text}");
            assert_eq!(http.certificate, Some("/c.pem".into()));
        }
        assert_eq!(config(secured).http.client_certificates, ClientCertificates::Required);
    }
}
