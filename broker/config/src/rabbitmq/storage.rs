//! The node's name and data directory below /var/lib/rabbitmq.

use std::io;
use std::path::{Path, PathBuf};

use super::translation::Translation;
use super::{Environment, Note, cluster};
use crate::Config;

/// The file in a data directory that holds the name of its node.
const NAME_FILE: &str = "node-name";
/// The file in a data directory whose node has been started with Bitnami's conventions in effect.
const BITNAMI_FILE: &str = "reads-bitnami";
/// Entries that only a data directory of RabbitMQ has.
const RABBITMQ_FILES: [&str; 5] = ["msg_stores", "schema.DAT", "quorum", "coordination", "cluster_nodes.config"];

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// RabbitMQ has written to it.
    #[error(
        "{} contains RabbitMQ's data, which Warren cannot read. Start Warren on an empty volume or directory \
         (RABBITMQ_MNESIA_BASE or node.data), and move the definitions and messages from the running RabbitMQ with \
         `warren migrate`",
        .0.display()
    )]
    RabbitMq(PathBuf),
    /// It is not writable.
    #[error("cannot write {}: {error}", path.display())]
    Unwritable {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// Checks that RabbitMQ has not written to a directory.
///
/// # Errors
/// [`StorageError::RabbitMq`]
pub fn check(directory: &Path) -> Result<(), StorageError> {
    let is_foreign = RABBITMQ_FILES.iter().any(|name| directory.join(name).exists());
    if is_foreign { Err(StorageError::RabbitMq(directory.to_owned())) } else { Ok(()) }
}

/// Creates the data directory and records the node's name in it, for a later start under another hostname.
/// `environment` must be the [one in effect](super::Loaded::environment).
///
/// # Errors
/// The directory is not writable, or the node would start empty on a volume with RabbitMQ's data.
pub fn prepare(environment: &Environment, config: &Config) -> Result<(), StorageError> {
    let (data, base) = (&config.node.data, environment.mnesia_base());
    check(data)?;
    let is_new = recorded_name(data).is_none();
    if is_new {
        // RabbitMQ's directory has the name of the previous container.
        if data.parent() == Some(&base) {
            subdirectories(&base).iter().try_for_each(|directory| check(directory))?;
        }
        std::fs::create_dir_all(data).map_err(|error| StorageError::Unwritable { path: data.clone(), error })?;
    }
    // The name comes last, because a directory with only a name counts as one of an earlier release.
    if environment.reads_bitnami && !has_read_bitnami(data) {
        write(data.join(BITNAMI_FILE), "")?;
    }
    if is_new { write(data.join(NAME_FILE), &config.node.name) } else { Ok(()) }
}

fn write(path: PathBuf, text: &str) -> Result<(), StorageError> {
    let fill = |mut out: std::fs::File| io::Write::write_all(&mut out, text.as_bytes()).and(out.sync_all());
    std::fs::File::create(&path).and_then(fill).map_err(|error| StorageError::Unwritable { path, error })
}

/// Whether the node of a data directory has ever been started with Bitnami's conventions in effect.
pub(super) fn has_read_bitnami(directory: &Path) -> bool {
    directory.join(BITNAMI_FILE).exists()
}

pub(super) fn subdirectories(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

pub(super) fn recorded_name(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(NAME_FILE)).ok().filter(|name| !name.is_empty())
}

pub(super) fn translate(t: &mut Translation<'_>) {
    let environment = t.environment;
    let (name, base) = (environment.node_name(), environment.mnesia_base());
    let own = environment.path("MNESIA_DIR").unwrap_or_else(|| base.join(&name));
    let mut pid_file = own.clone().into_os_string();
    pid_file.push(".pid");
    t.set_default("node.pid-file", environment.path("PID_FILE").unwrap_or_else(|| pid_file.into()));
    match environment.entry("NODENAME") {
        Some(variable) => t.set("node.name", &name, &variable),
        None => t.set_default("node.name", &name),
    }
    t.set_default("node.data", &own);
    t.set_default("control.socket", environment.control_socket(&name));
    if let Some((directory, previous)) = previous_node(t, &name, &own) {
        let text =
            format!("the hostname has changed; continuing as {previous} with the data in {}", directory.display());
        t.notes.push(Note::Info(text));
        t.set_default("node.name", previous);
        t.set_default("node.data", directory);
    }
}

/// The directory and name that this node had under another hostname. The nodes of a cluster may share a volume, so
/// only a single node looks in other directories than its own.
fn previous_node(t: &mut Translation<'_>, name: &str, own: &Path) -> Option<(PathBuf, String)> {
    let environment = t.environment;
    if environment.get("NODENAME").is_some_and(|name| name.contains('@')) || t.is_overridden("node.name") {
        return None;
    }
    let own: PathBuf = t.get("node.data").unwrap_or_else(|| own.to_owned());
    if let Some(recorded) = recorded_name(&own) {
        return (recorded != name).then_some((own, recorded));
    }
    if environment.get("MNESIA_DIR").is_some() || t.is_overridden("node.data") || cluster::is_configured(t) {
        return None;
    }
    let directories = subdirectories(&environment.mnesia_base()).into_iter();
    let mut found: Vec<_> = directories.filter_map(|path| recorded_name(&path).map(|name| (path, name))).collect();
    found.retain(|(_, other)| other.split('@').next() == name.split('@').next());
    if found.len() > 1 {
        let names: Vec<&str> = found.iter().map(|(_, name)| name.as_str()).collect();
        t.notes.push(Note::Warning(format!(
            "starting empty as {name}; to use the data of {}, set RABBITMQ_NODENAME",
            names.join(" or ")
        )));
        return None;
    }
    found.pop()
}
