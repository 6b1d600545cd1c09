//! The node's name and data directory below /var/lib/rabbitmq.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::translation::Translation;
use super::{Environment, Note, cluster};
use crate::Config;
use crate::data_directory::{self, StorageError, entries, rabbitmq_entries};

/// The file in a data directory that holds the name of its node.
const NAME_FILE: &str = "node-name";
/// The file in a data directory whose node has been started with Bitnami's conventions in effect.
const BITNAMI_FILE: &str = "reads-bitnami";
/// The file in a data directory that holds the name which the hostname implied at the last start.
const STARTED_AS_FILE: &str = "started-as";

/// Checks the data that a node would find on its volume, and changes nothing. `environment` must be the
/// [one in effect](super::Loaded::environment).
///
/// # Errors
/// The directory has RabbitMQ's data or another running node, or the node would start empty beside RabbitMQ's data.
pub fn check(environment: &Environment, config: &Config) -> Result<(), StorageError> {
    let data = &config.node.data;
    let base = environment.mnesia_base();
    // RabbitMQ's directory may have the name of the previous container.
    if data.parent() == Some(&base) && (recorded_name(data).is_none() || !rabbitmq_entries(data).is_empty()) {
        data_directory::refuse_rabbitmq(&entries(&base))?;
    }
    if is_used_by_other_host(environment, data) {
        return Err(StorageError::InUse(data.clone()));
    }
    data_directory::check_contents(data)
}

/// Creates the data directory and records the node's name in it, for a later start under another hostname.
///
/// # Errors
/// The [`check`] fails, or the directory is not writable.
pub fn prepare(environment: &Environment, config: &Config) -> Result<(), StorageError> {
    let data = &config.node.data;
    check(environment, config)?;
    data_directory::check_access(data)?;
    data_directory::create(data).map_err(|error| StorageError::Unwritable { path: data.clone(), error })?;
    // The name comes afterwards, because a directory with only a name counts as one of an earlier release.
    if environment.reads_bitnami && !has_read_bitnami(data) {
        write(data.join(BITNAMI_FILE), "")?;
    }
    if recorded_name(data).is_none() {
        write(data.join(NAME_FILE), &config.node.name)?;
    }
    let name = environment.node_name();
    if recorded_name(data).as_ref() == Some(&config.node.name) && started_as(data).as_ref() != Some(&name) {
        // A full disk must not prevent the start.
        let _ = write(data.join(STARTED_AS_FILE), &name);
    }
    Ok(())
}

fn write(path: PathBuf, text: &str) -> Result<(), StorageError> {
    let fill = |mut out: std::fs::File| io::Write::write_all(&mut out, text.as_bytes()).and(out.sync_all());
    std::fs::File::create(&path).and_then(fill).map_err(|error| StorageError::Unwritable { path, error })
}

/// Whether the node of a data directory has ever been started with Bitnami's conventions in effect.
pub(super) fn has_read_bitnami(directory: &Path) -> bool {
    directory.join(BITNAMI_FILE).exists()
}

fn started_as(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(STARTED_AS_FILE)).ok().filter(|name| !name.is_empty())
}

/// Whether a node with another hostname runs in a directory. Testing the store's lock would release it in a process
/// that holds it, so this tests the control socket.
fn is_used_by_other_host(environment: &Environment, directory: &Path) -> bool {
    let user = started_as(directory).or_else(|| recorded_name(directory));
    user.is_some_and(|user| {
        user != environment.node_name() && UnixStream::connect(environment.control_socket(&user)).is_ok()
    })
}

/// Whether the node of a directory has peers, which know it by its hostname.
pub(super) fn has_peers(directory: &Path) -> bool {
    let record = std::fs::read(directory.join("cluster.json")).unwrap_or_default();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap_or_default();
    record["joined"].is_string() || record["members"].as_array().is_some_and(|members| !members.is_empty())
}

/// Whether a node's directory may have been this node's under another hostname.
fn is_adoptable(environment: &Environment, directory: &Path) -> bool {
    // Earlier releases did not record an adoption, so a member without the file may be this node.
    let is_other_member = started_as(directory).is_some() && has_peers(directory);
    // The successor of a container may start before the container has stopped, and must then not start empty.
    environment.has_generated_hostname() || !(is_other_member || is_used_by_other_host(environment, directory))
}

pub(super) fn recorded_name(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(NAME_FILE)).ok().filter(|name| !name.is_empty())
}

pub(super) fn translate(t: &mut Translation<'_>) {
    let environment = t.environment;
    let name = environment.node_name();
    let base = environment.mnesia_base();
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
    for unused in entries(&base).iter().filter(|directory| !rabbitmq_entries(directory).is_empty()) {
        t.notes
            .push(Note::Warning(format!("{} contains RabbitMQ's data, which Warren does not serve", unused.display())));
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
    let directories = entries(&environment.mnesia_base()).into_iter();
    let mut found: Vec<_> = directories.filter_map(|path| recorded_name(&path).map(|name| (path, name))).collect();
    found.retain(|(_, other)| other.split('@').next() == name.split('@').next());
    // A directory with another name than its node's is a copy, or was moved aside.
    let originals: Vec<_> = found.iter().filter(|(path, other)| path.ends_with(other)).collect();
    if let Some(&adopted) = originals.iter().find(|(path, _)| started_as(path).as_deref() == Some(name)) {
        return Some(adopted.clone());
    }
    if let [only] = originals[..]
        && is_adoptable(environment, &only.0)
    {
        return Some(only.clone());
    }
    if !found.is_empty() {
        let others: Vec<String> = found.iter().map(|(path, other)| format!("{other} in {}", path.display())).collect();
        t.notes.push(Note::Warning(format!(
            "starting empty as {name}; to use the data of {}, set RABBITMQ_NODENAME and RABBITMQ_MNESIA_DIR",
            others.join(" or ")
        )));
    }
    None
}
