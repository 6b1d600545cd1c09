//! Keeps the nodes of release 0.3.0 starting. That release ignored Bitnami's conventions, so their settings may be
//! invalid, or meant for an application.
//!
//! If they would stop such a node or separate it from its data or its cluster, the node ignores all of them and warns. It
//! then runs exactly as before the upgrade. This ends with its first start with the conventions in effect: from then on,
//! ignoring them could lift a restriction.

use std::fs::File;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

use super::super::storage::{has_read_bitnami, recorded_name};
use super::super::{Environment, Loaded, Note};
use crate::data_directory::entries;
use crate::{Config, ConfigError};

/// The variables that release 0.3.0 refused, besides `MANAGEMENT_SSL_*`.
const REFUSED: &str =
    "SSL_CACERTFILE SSL_CERTFILE SSL_DEPTH SSL_FAIL_IF_NO_PEER_CERT SSL_KEYFILE SSL_VERIFY VM_MEMORY_HIGH_WATERMARK";
const OTHER_NODE: &str = "they would change the node's name or data directory";

/// Chooses between the environments with and without the conventions. Commands must find the same node as the server.
pub(in crate::rabbitmq) fn environment(
    full: Result<Environment, ConfigError>,
    plain: impl FnOnce() -> Result<Environment, ConfigError>,
) -> Result<Environment, ConfigError> {
    let Ok(mut plain) = plain() else { return full };
    let identity = |it: &Environment| (it.node_name(), it.mnesia_base(), it.path("MNESIA_DIR"));
    let obstacle = match &full {
        Ok(full) if identity(full) == identity(&plain) => None,
        Ok(_) => Some(OTHER_NODE.to_owned()),
        Err(error) => Some(error.to_string()),
    };
    let is_upgraded = || {
        let all = plain.path("MNESIA_DIR").map_or_else(|| entries(&plain.mnesia_base()), |own| vec![own]);
        all.iter().any(|it| is_earlier(it)) && !all.iter().any(|it| has_read_bitnami(it))
    };
    if obstacle.is_none() || has_refused_variable(&plain) || !is_upgraded() {
        return full;
    }
    plain.bitnami_obstacle = obstacle;
    Ok(plain)
}

/// Chooses between the configurations with and without the conventions.
pub(in crate::rabbitmq) fn load(
    environment: &Environment,
    translate: impl Fn(&Environment) -> Result<Loaded, ConfigError>,
) -> Result<Loaded, ConfigError> {
    let full = translate(environment);
    let is_settled = full.as_ref().is_ok_and(|loaded| has_read_bitnami(&loaded.config.node.data));
    if is_settled || !environment.reads_bitnami || has_refused_variable(environment) {
        return full;
    }
    let plain = environment.without_bitnami().and_then(|plain| translate(&plain));
    let Some(mut plain) = plain.ok().filter(|plain| is_earlier(&plain.config.node.data)) else { return full };
    let obstacle = match &full {
        Ok(full) => obstacle(&full.config, &plain.config),
        Err(error) => Some(error.to_string()),
    };
    let Some(obstacle) = obstacle else { return full };
    plain.notes.push(warning(&obstacle));
    Ok(plain)
}

pub(super) fn warning(obstacle: &str) -> Note {
    Note::Warning(format!(
        "IGNORING ALL of Bitnami's variables and directories, including their restrictions, as the previous release did \
         on this node. Correct or remove the cause: {}",
        obstacle.replace('\n', "; ")
    ))
}

/// Whether a directory has the data of a node that has never applied the conventions.
fn is_earlier(directory: &Path) -> bool {
    recorded_name(directory).is_some() && !has_read_bitnami(directory)
}

/// Such a variable was added with the upgrade, so the operator expects it to apply.
fn has_refused_variable(environment: &Environment) -> bool {
    let was_refused = |name: &str| name.starts_with("MANAGEMENT_SSL_") || REFUSED.split(' ').any(|it| it == name);
    environment.names().any(|name| was_refused(name) && environment.get(name).is_some())
}

/// Why a node that has run with `plain` cannot continue with `full`, although that is valid.
fn obstacle(full: &Config, plain: &Config) -> Option<String> {
    if (&full.node.name, &full.node.data) != (&plain.node.name, &plain.node.data) {
        return Some(OTHER_NODE.to_owned());
    }
    if full.cluster.seeds != plain.cluster.seeds {
        return Some("they would change the node's peers; use `rabbitmqctl join_cluster` instead".to_owned());
    }
    if !plain.cluster.seeds.is_empty() && full.cluster.secret != plain.cluster.secret {
        return Some("their Erlang cookie differs from the one that the cluster uses".to_owned());
    }
    let known = files(plain);
    let mut added = files(full).into_iter().filter(|file| !known.contains(file));
    let unreadable = added.find_map(|file| Some(format!("{}: {}", file.display(), File::open(&file).err()?)));
    let foreign = || {
        let ip = full.http.listen.ip();
        let is_added = ip != plain.http.listen.ip() && !ip.is_unspecified();
        let error = is_added.then(|| UdpSocket::bind((ip, 0)).err())??;
        Some(format!("cannot listen on {ip}: {error}"))
    };
    unreadable.or_else(foreign)
}

/// The files that a node needs at its start.
fn files(config: &Config) -> Vec<PathBuf> {
    let sections = [config.tls.clone(), config.http.tls(), config.metrics.tls()];
    let tls = sections.into_iter().flat_map(|tls| [tls.certificate, tls.key, tls.authorities]);
    tls.chain([config.cluster.definitions.clone()]).flatten().collect()
}
