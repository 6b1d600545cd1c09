//! Bitnami's listeners, TLS, LDAP and clustering.

use super::super::translation::{Entry, Translation};
use super::{enabled, forward, offer, port, strict_switch, variable, words};

/// Erlang's TLS options that the management API inherits, each with its older variable.
const FILES: [(&str, &str); 4] =
    [("cacertfile", "CACERT_FILE"), ("certfile", "CERT_FILE"), ("keyfile", "KEY_FILE"), ("password", "PASSWORD")];

/// The values of `RABBITMQ_NODE_TYPE`, and whether such a node joins another one.
pub(super) const TYPES: [(&str, bool); 3] = [("stats", false), ("queue-disc", true), ("queue-ram", true)];

/// `is_likely` means that the setup is meant for Bitnami's image.
pub(super) fn translate(t: &mut Translation<'_>, is_likely: bool) {
    let amqp = files(t, "SSL");
    if let Some(cause) = tls(t, ("SSL", "ssl_options"), &amqp, is_likely.then_some(("verify_none", false))) {
        let port = port(t, &["NODE_SSL_PORT_NUMBER"]).unwrap_or(Entry { value: "5671".to_owned(), ..cause });
        if !t.has("listeners.ssl") {
            offer(t, "listeners.ssl.default", &port.value, &port);
        }
    }
    let mut management = files(t, "MANAGEMENT_SSL");
    let inherited: Vec<_> =
        amqp.into_iter().filter(|(name, _)| management.iter().all(|(own, _)| own != name)).collect();
    management.extend(inherited);
    let defaults = is_likely.then_some(("verify_peer", true));
    let ip = ["MANAGEMENT_BIND_IP", "MANAGER_BIND_IP"];
    let plain_port = port(t, &["MANAGEMENT_PORT_NUMBER", "MANAGER_PORT_NUMBER"]);
    // The variables adjust the listener of a file, and never open a plain one beside it.
    let written = ["management.tcp", "management.listener", "management.ssl"].into_iter().find(|prefix| t.has(prefix));
    if tls(t, ("MANAGEMENT_SSL", "management.ssl"), &management, defaults).is_some()
        || written == Some("management.ssl")
    {
        forward(t, &ip, "management.ssl.ip");
        forward(t, &["MANAGEMENT_SSL_PORT_NUMBER"], "management.ssl.port");
        plain_port.inspect(|entry| t.warn(entry, "no effect, as in Bitnami's image: the API uses TLS"));
    } else {
        let prefix = written.unwrap_or("management.tcp");
        forward(t, &ip, &format!("{prefix}.ip"));
        plain_port.inspect(|entry| offer(t, &format!("{prefix}.port"), &entry.value, entry));
    }
    for (name, key) in
        [("NODE_SSL_PORT_NUMBER", "listeners.ssl.default"), ("MANAGEMENT_SSL_PORT_NUMBER", "management.ssl.port")]
    {
        if let Some(entry) =
            t.environment.entry(name).filter(|it| t.entries.get(key).is_none_or(|set| set.value != it.value))
        {
            t.warn(&entry, "no effect: the port is opened only with a certificate from RABBITMQ_SSL_CERTFILE");
        }
    }
    if let Some(entry) = t.environment.entry("NODE_PORT_NUMBER").filter(|_| t.has("listeners.tcp")) {
        t.inform(&entry, "listeners.tcp in a file takes precedence");
    }
    ldap(t);
    cluster(t);
}

/// The variables for files and the key's password, by Erlang's option.
fn files(t: &mut Translation<'_>, group: &str) -> Vec<(&'static str, Entry)> {
    let names = |option: &str, older: &str| [format!("{group}_{}", option.to_uppercase()), format!("{group}_{older}")];
    let find = |(option, older): (&'static str, &str)| {
        let [current, older] = names(option, older);
        Some((option, variable(t, &[&current]).or_else(|| t.environment.entry(&older))?))
    };
    FILES.into_iter().filter_map(find).collect()
}

/// Offers one group of TLS variables below `prefix`. `defaults` are for `verify` and `fail_if_no_peer_cert`. Returns a
/// variable that enables TLS, if there is one.
fn tls(
    t: &mut Translation<'_>,
    (group, prefix): (&str, &str),
    files: &[(&str, Entry)],
    defaults: Option<(&str, bool)>,
) -> Option<Entry> {
    let key = |option: &str| format!("{prefix}.{option}");
    let [verify, depth] = ["VERIFY", "DEPTH"].map(|name| variable(t, &[&format!("{group}_{name}")]));
    let requirement = strict_switch(t, &format!("{group}_FAIL_IF_NO_PEER_CERT"));
    let cause = files.iter().find(|(option, _)| *option != "password").map(|(_, entry)| entry.clone());
    if cause.is_none() && !t.has(prefix) {
        let unused = verify.iter().chain(&depth).chain(requirement.iter().map(|(_, entry)| entry));
        for entry in unused.chain(files.iter().map(|(_, entry)| entry)) {
            match entry.value.as_str() {
                "verify_peer" => t.refuse(entry, format!("expected RABBITMQ_{group}_CERTFILE as well")),
                _ => t.warn(entry, "no effect without a certificate"),
            }
        }
        return None;
    }
    for (option, entry) in
        files.iter().map(|(option, entry)| (*option, entry)).chain(depth.iter().map(|it| ("depth", it)))
    {
        offer(t, &key(option), &entry.value, entry);
    }
    verify.inspect(|entry| offer(t, &key("verify"), &entry.value, entry));
    requirement.inspect(|(is_on, entry)| offer(t, &key("fail_if_no_peer_cert"), &is_on.to_string(), entry));
    let cause = cause?;
    match defaults {
        Some((verify, is_required)) => {
            for (option, value) in [("verify", verify.to_owned()), ("fail_if_no_peer_cert", is_required.to_string())] {
                let is_needed =
                    option == "verify" || t.entries.get(&key("verify")).is_some_and(|it| it.value == "verify_peer");
                if is_needed && !t.has(&key(option)) {
                    offer(t, &key(option), &value, &cause);
                }
            }
        }
        // Old versions of RabbitMQ's image have the same variables with the opposite defaults.
        None if t.has(&key("cacertfile")) && !t.has(&key("verify")) => {
            t.refuse(
                &cause,
                format!("set RABBITMQ_{group}_VERIFY to verify_peer or verify_none: images differ in its default"),
            );
        }
        None => {}
    }
    Some(cause)
}

fn ldap(t: &mut Translation<'_>) {
    let servers = variable(t, &["LDAP_SERVERS", "LDAP_SERVER"]);
    let pattern = variable(t, &["LDAP_USER_DN_PATTERN"]);
    let Some(cause) = enabled(t, "ENABLE_LDAP") else {
        for entry in servers.iter().chain(&pattern) {
            t.warn(entry, "no effect, as in Bitnami's image, unless RABBITMQ_ENABLE_LDAP is yes");
        }
        return;
    };
    let (Some(servers), Some(pattern)) = (servers, pattern) else {
        return t.warn(&cause, "no effect: expected RABBITMQ_LDAP_SERVERS and RABBITMQ_LDAP_USER_DN_PATTERN as well");
    };
    if t.has("auth_backends") {
        t.inform(&cause, "auth_backends in a file takes precedence");
    } else {
        offer(t, "auth_backends.1", "ldap", &cause);
        offer(t, "auth_backends.2", "internal", &cause);
    }
    for (number, server) in (1..).zip(words(&servers.value)) {
        offer(t, &format!("auth_ldap.servers.{number}"), server, &servers);
    }
    offer(t, "auth_ldap.user_dn_pattern", &pattern.value, &pattern);
    forward(t, &["LDAP_SERVERS_PORT", "LDAP_SERVER_PORT"], "auth_ldap.port");
    if let Some((true, entry)) = strict_switch(t, "LDAP_TLS") {
        offer(t, "auth_ldap.use_ssl", "true", &entry);
    }
}

fn cluster(t: &mut Translation<'_>) {
    let joins = variable(t, &["NODE_TYPE"]).and_then(|entry| t.tolerate(|t| t.choice(&entry, &TYPES))) == Some(true);
    let Some(entry) = variable(t, &["CLUSTER_NODE_NAME"]) else { return };
    if !joins {
        t.warn(&entry, "no effect, as in Bitnami's image, unless RABBITMQ_NODE_TYPE is queue-disc or queue-ram");
    } else if t.has("cluster_formation.peer_discovery_backend") || t.has("cluster_formation.classic_config") {
        t.warn(&entry, "no effect: peer discovery in a file takes precedence");
    } else {
        offer(t, "cluster_formation.classic_config.nodes.1", &entry.value, &entry);
        // The named node forms the cluster alone, and must not be preempted by one whose name sorts first.
        t.joining.joins_only = entry.value != t.environment.node_name();
    }
}
