//! Checks that the node's ports are free, or held by the node itself.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use procfs::net::TcpState;
use procfs::process::{FDTarget, all_processes};
use warren_config::{Config, Secret};
use warren_http_client::model::HealthView;
use warren_http_client::{Client, ClientError, Target};
use warren_sockets::{bind_tcp, bind_udp};
use warren_types::plural;

use super::Finding;

const ABOUT: &str = "ports";
/// The timeout for detecting a running node.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses, with the options that set them and whether they are for UDP, too.
fn listeners(config: &Config) -> Vec<(String, SocketAddr, bool)> {
    let always = [
        ("amqp.listen", config.amqp.plaintext.then_some(config.amqp.listen), false),
        ("tls.listen", config.tls.listen, false),
        ("http.listen", Some(config.http.listen), false),
        ("http.metrics-listen", config.http.metrics_listen, false),
        ("http.tls-listen", config.http.tls_listen, false),
        ("metrics.tls-listen", config.metrics.tls_listen, false),
        ("peer.listen", Some(config.peer.listen), false),
        ("membership.listen", Some(config.membership.listen), true),
    ];
    let [plain, secured] = config.amqp_addresses().map(|addresses| addresses.into_iter().skip(1));
    let further =
        plain.map(|it| ("amqp.also-listen", it, false)).chain(secured.map(|it| ("tls.also-listen", it, false)));
    let always = always.into_iter().filter_map(|(option, address, udp)| Some((option, address?, udp)));
    let optional = config.protocol_listeners().into_iter().map(|it| (it.option, it.address, false));
    always.chain(further).map(|(option, address, udp)| (option.to_owned(), address, udp)).chain(optional).collect()
}

/// Also returns the node's process, if it runs and can be seen.
pub(super) fn check(config: &Config) -> (Vec<Finding>, Option<i32>) {
    let mut findings = Vec::new();
    let mut free = 0;
    let mut own = Vec::new();
    let serving = serving(config);
    for (option, address, udp) in listeners(config) {
        let place = format!("{option} = {address}");
        let tried = bind_tcp(address).map(drop);
        let tried = if udp { tried.and_then(|()| bind_udp(address).map(drop)) } else { tried };
        match tried {
            Ok(()) => free += 1,
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                let owner = owner(address);
                if serving.as_ref() == Some(&config.node.name) {
                    own.push(owner.map(|(process, _)| process));
                    continue;
                }
                let by = match &owner {
                    Some((process, name)) => format!("{name} (process {process})"),
                    None => "a process of another user".to_owned(),
                };
                let advice = format!("stop that process, or change {option}");
                findings.push(Finding::problem(ABOUT, format!("{place} is in use by {by}"), advice));
            }
            Err(error) => {
                let advice = match error.kind() {
                    ErrorKind::AddrNotAvailable => "this machine has no such address: see `ip address`",
                    ErrorKind::PermissionDenied => "ports below 1024 require root: use a higher port",
                    _ => "use another address",
                };
                findings.push(Finding::problem(ABOUT, format!("cannot listen on {place}: {error}"), advice));
            }
        }
    }
    if !own.is_empty() {
        findings.push(Finding::ok(
            ABOUT,
            format!("{} is running and listens on its {}", config.node.name, plural(own.len(), "port")),
        ));
    } else if findings.is_empty() {
        findings.push(Finding::ok(ABOUT, format!("all {free} ports are free")));
    }
    (findings, own.into_iter().flatten().next())
}

/// Requests `/health` at this node's HTTP address.
pub(super) fn health(config: &Config) -> Result<HealthView, ClientError> {
    local_client(config, "", Secret::default()).get("/health", &[])
}

/// A client for this node's HTTP address.
pub(crate) fn local_client(config: &Config, username: &str, password: Secret) -> Client {
    let mut address = config.http.listen;
    if address.ip().is_unspecified() {
        // `[::]` includes IPv4, and a machine that has disabled IPv6 lacks `::1`.
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let target =
        Target { node: format!("http://{address}"), authorities: None, username: username.to_owned(), password };
    Client::with_timeout(target, TIMEOUT)
}

/// The name of the node that answers at this node's HTTP address.
fn serving(config: &Config) -> Option<String> {
    match health(config) {
        Ok(health) => Some(health.node),
        // A node that does not serve yet says its name first.
        Err(ClientError::Refused { status: 503, .. }) => Some(config.node.name.clone()),
        Err(_) => None,
    }
}

/// The process that listens at this address, and its name. Only root sees those of other users.
fn owner(address: SocketAddr) -> Option<(i32, String)> {
    let entries = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    let takes = |other: &SocketAddr| {
        other.port() == address.port()
            && (other.ip() == address.ip() || other.ip().is_unspecified() || address.ip().is_unspecified())
    };
    let inodes: Vec<u64> = entries
        .filter(|entry| entry.state == TcpState::Listen && takes(&entry.local_address))
        .map(|entry| entry.inode)
        .collect();
    all_processes().ok()?.flatten().find_map(|process| {
        let has = |target: &FDTarget| matches!(target, FDTarget::Socket(inode) if inodes.contains(inode));
        process.fd().ok()?.flatten().find(|open| has(&open.target))?;
        Some((process.pid, process.stat().ok()?.comm))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::super::Grade;
    use super::*;

    #[test]
    fn a_port_in_use_is_reported_with_its_owner() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let mut config = Config::default();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        config.http.listen = any;
        config.peer.listen = any;
        config.membership.listen = any;
        config.amqp.listen = any;
        assert_eq!(check(&config).0, [Finding::ok("ports", "all 4 ports are free")]);
        config.amqp.listen = address;
        // No machine has an address of this range, which is for documentation.
        config.peer.listen = SocketAddr::from(([192, 0, 2, 1], 7100));
        let (found, process) = check(&config);
        assert_eq!((found.len(), process), (2, None), "{found:?}");
        let expected = format!("(process {})", std::process::id());
        assert!(found[0].says.starts_with(&format!("amqp.listen = {address} is in use by ")), "{found:?}");
        assert!(found[0].says.ends_with(&expected) && found[0].grade == Grade::Problem, "{found:?}");
        assert!(found[1].advice.as_ref().unwrap().contains("no such address"), "{found:?}");
    }
}
