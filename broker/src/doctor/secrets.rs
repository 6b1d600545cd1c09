//! The cluster's secret and the certificates for clients, of AMQP and of HTTP.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use warren_client_layer::tls;
use warren_config::{Config, TlsConfig};
use warren_types::plural;

use super::{Finding, Grade};

const SECRET: &str = "secret";
const CERTIFICATE: &str = "certificate";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Certificates should be renewed when they have no more days than this.
const RENEWAL_DAYS: u64 = 21;

pub(super) fn check(config: &Config) -> Vec<Finding> {
    // A weak secret is not reported as good for its permissions.
    let weak = strength(config);
    let stored = secret(config).filter(|finding| weak.is_none() || finding.grade != Grade::Ok);
    weak.into_iter().chain(stored).chain(amqp(config)).chain(https(config)).collect()
}

fn strength(config: &Config) -> Option<Finding> {
    let advice = "replace it with the output of `warren secret`; a secret file can be rotated without a restart";
    let is_guessable = warren_node::trust(config).is_ok_and(|trust| trust.is_guessable());
    is_guessable.then(|| Finding::warning(SECRET, "the cluster secret is easy to guess", advice))
}

/// `peers.rs` says whether the file can be used.
fn secret(config: &Config) -> Option<Finding> {
    let Some(file) = &config.cluster.secret_file else {
        return Some(match config.is_reachable() {
            _ if config.cluster.secret.is_some() => Finding::ok(SECRET, "cluster.secret is set"),
            false => Finding::ok(SECRET, "not needed: the inter-node ports are only reachable from this machine"),
            true => {
                let says = "not set: anyone who can reach peer.listen and membership.listen can join the cluster";
                Finding::warning(SECRET, says, "set cluster.secret-file; `warren init` does it for a new node")
            }
        });
    };
    let mode = file.metadata().ok()?.permissions().mode();
    Some(match mode & 0o007 {
        0 if config.cluster.admit_without_secret => {
            let says = "nodes without the secret are also accepted (cluster.admit-without-secret)";
            Finding::warning(SECRET, says, "remove that option as soon as all nodes have the secret")
        }
        0 => Finding::ok(SECRET, format!("{} is not readable by other users", file.display())),
        _ => {
            let says = format!("all local users can read {} and use it to join the cluster", file.display());
            Finding::problem(SECRET, says, format!("chmod o= {}", file.display()))
        }
    })
}

fn amqp(config: &Config) -> Vec<Finding> {
    config.tls.listen.map_or_else(Vec::new, |_| certificates(config.tls.clone()))
}

fn https(config: &Config) -> Vec<Finding> {
    let listeners = [config.http.tls(), config.metrics.tls()];
    listeners.into_iter().filter(|listener| listener.certificate.is_some()).flat_map(certificates).collect()
}

/// Loads a listener's files as the node does, and reports the earliest expiry in each.
fn certificates(listener: TlsConfig) -> Vec<Finding> {
    let expiry = match tls::load(listener) {
        Ok(server) => server.expiry(),
        Err(error) => {
            return vec![Finding::problem(CERTIFICATE, error.to_string(), "the node does not start with these files")];
        }
    };
    expiry.earliest().map(|(file, time)| left(file, time.duration_since(SystemTime::now()).ok())).collect()
}

/// Grades a certificate by its remaining validity.
fn left(file: &Path, left: Option<Duration>) -> Finding {
    let file = file.display();
    let advice = "renew it: the node reloads the file within seconds";
    match left.map(|left| left.as_secs() / DAY.as_secs()) {
        None => Finding::problem(CERTIFICATE, format!("{file} has expired: handshakes that need it fail"), advice),
        Some(days) if days <= RENEWAL_DAYS => {
            Finding::warning(CERTIFICATE, format!("{file} expires in {}", plural(days, "day")), advice)
        }
        Some(days) => Finding::ok(CERTIFICATE, format!("{file} expires in {}", plural(days, "day"))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_file_must_be_private() {
        let mut config = Config::default();
        let grade = |config: &Config| secret(config).unwrap().grade;
        assert_eq!(grade(&config), Grade::Ok);
        config.peer.listen = ([0, 0, 0, 0], 7100).into();
        assert_eq!(grade(&config), Grade::Warning);
        let file = tempfile::NamedTempFile::new().unwrap();
        config.cluster.secret_file = Some(file.path().to_owned());
        for (mode, expected) in [(0o640, Grade::Ok), (0o644, Grade::Problem)] {
            std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(grade(&config), expected);
        }
    }

    #[test]
    fn certificates_are_reported_before_they_expire() {
        let grade = |days: Option<u32>| left(Path::new("c"), days.map(|days| DAY * days)).grade;
        assert_eq!([Some(90), Some(7), None].map(grade), [Grade::Ok, Grade::Warning, Grade::Problem]);
        let mut config = Config::default();
        assert_eq!((amqp(&config), https(&config)), (Vec::new(), Vec::new()));
        let file = Some("/nowhere/c.pem".into());
        let key = Some("/nowhere/k.pem".into());
        config.tls.listen = Some(([127, 0, 0, 1], 5671).into());
        config.tls.certificate = file.clone();
        config.tls.key = key.clone();
        config.http.certificate = file;
        config.http.key = key;
        for found in [amqp(&config), https(&config)] {
            assert!(found[0].says.starts_with("/nowhere/"));
        }
    }

    #[test]
    fn an_expired_ca_for_clients_is_a_problem() {
        let fixture =
            |name: &str| Some(Path::new(env!("CARGO_MANIFEST_DIR")).join("../security/tls/fixtures").join(name));
        let found = certificates(TlsConfig {
            certificate: fixture("leaf.pem"),
            key: fixture("pkcs8-aes.key"),
            key_password: Some("sesame".into()),
            authorities: fixture("v1-expired.pem"),
            client_certificates: warren_config::ClientCertificates::Optional,
            ..TlsConfig::default()
        });
        assert_eq!(found.iter().map(|finding| finding.grade).collect::<Vec<_>>(), [Grade::Ok, Grade::Problem]);
    }
}
