//! The directories of Bitnami's image, and its names for RabbitMQ's variables.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::super::sources::matching;
use super::super::storage::recorded_name;
use super::super::translation::{Entry, Translation};
use super::super::{Environment, Note};
use super::{port, read, variable};
use crate::data_directory::entries;
use crate::error::Origin;
use crate::{Place, Secret, SourceError};

/// The directory for mounted configuration files, which the image copies into the next one.
const MOUNTED: &str = "bitnami/rabbitmq/conf";
const INSTALLED: &str = "opt/bitnami/rabbitmq/etc/rabbitmq";
const DATA: &str = "bitnami/rabbitmq/mnesia";
/// Where Bitnami's Helm chart and old images mount the data.
const OTHER_DATA: [&str; 2] = ["opt/bitnami/rabbitmq/.rabbitmq/mnesia", "opt/bitnami/rabbitmq/var/lib/rabbitmq/mnesia"];

/// RabbitMQ's variables, and Bitnami's names for them.
const ALIASES: [(&str, &str); 4] = [
    ("NODENAME", "NODE_NAME"),
    ("NODE_PORT", "NODE_PORT_NUMBER"),
    ("ERLANG_COOKIE", "ERL_COOKIE"),
    ("CONFIG_FILE", "CONF_FILE"),
];

/// RabbitMQ's variables, and the files that they name.
const FILES: [(&str, &str); 5] = [
    ("CONFIG_FILE", "rabbitmq.conf"),
    ("CONFIG_FILE", "rabbitmq.config"),
    ("ADVANCED_CONFIG_FILE", "advanced.config"),
    ("CONF_ENV_FILE", "rabbitmq-env.conf"),
    ("ENABLED_PLUGINS_FILE", "enabled_plugins"),
];

/// Whether anything is mounted at the paths of Bitnami's image.
pub(super) fn is_present(environment: &Environment) -> bool {
    // Warren's image has the directory of plugins, because Bitnami's chart copies it.
    let installed = entries(&environment.system_path("opt/bitnami/rabbitmq"));
    installed.iter().any(|path| !path.ends_with("plugins") || is_mount_point(path))
        || environment.system_path("bitnami/rabbitmq").is_dir()
        || is_mount_point(&environment.system_path("bitnami"))
}

fn is_mount_point(directory: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    device(directory).is_some() && device(directory) != device(&directory.join(".."))
}

/// The directory for data on a volume at one of Bitnami's paths.
fn volume(environment: &Environment) -> Option<PathBuf> {
    let is_mounted = ["bitnami", "bitnami/rabbitmq"].iter().any(|path| is_mount_point(&environment.system_path(path)));
    let directories = [DATA].into_iter().chain(OTHER_DATA).map(|path| environment.system_path(path));
    let existing = directories.into_iter().find(|directory| directory.is_dir());
    existing.or_else(|| is_mounted.then(|| environment.system_path(DATA)))
}

/// The names of the nodes that have data below a directory.
fn nodes_in(base: &Path) -> Vec<String> {
    entries(base).iter().filter_map(|directory| recorded_name(directory)).collect()
}

/// The values of RabbitMQ's variables that follow from Bitnami's variables and directories. Unreadable files are
/// skipped, because commands may run as a user who cannot read secrets; [`translate`] reports them.
pub(in crate::rabbitmq) fn fallbacks(environment: &Environment) -> BTreeMap<&'static str, Entry> {
    let mut found = BTreeMap::new();
    let path_entry = |path: &Path| Entry::new("path", path.to_string_lossy(), Origin::Default);
    for (name, alias) in ALIASES {
        let entry = read(environment, alias).ok().flatten();
        found.extend(entry.filter(|it| name != "NODE_PORT" || it.value.parse::<u16>().is_ok()).map(|it| (name, it)));
    }
    for (name, file) in mounted_files(environment).filter(|(name, _)| own_file(environment, name).is_none()) {
        found.entry(name).or_insert_with(|| path_entry(&file));
    }
    let file = environment.system_path("opt/bitnami/rabbitmq/.rabbitmq/.erlang.cookie");
    if let Ok(cookie) = Secret::read(&file) {
        let origin = Origin::File(Place { file, line: 1, column: 1 });
        found.entry("ERLANG_COOKIE").or_insert(Entry::new("Erlang cookie", cookie.expose().trim(), origin));
    }
    // Releases before 0.4.0 ignored the volume and the name. A node that has data from them must not start empty.
    let earlier = nodes_in(&environment.mnesia_base());
    if earlier.is_empty() {
        found.extend(volume(environment).map(|directory| ("MNESIA_BASE", path_entry(&directory))));
    } else {
        found.retain(|name, entry| *name != "NODENAME" || earlier.iter().any(|node| is_named(node, &entry.value)));
    }
    found
}

/// The files in Bitnami's directories, each with RabbitMQ's variable for it.
fn mounted_files(environment: &Environment) -> impl Iterator<Item = (&'static str, PathBuf)> {
    let directories = [MOUNTED, INSTALLED].map(|path| environment.system_path(path));
    let files = directories.into_iter().flat_map(|directory| FILES.map(|(name, file)| (name, directory.join(file))));
    files.filter(|(_, file)| file.is_file())
}

/// The file in RabbitMQ's directory for one of its variables. Replacing it could drop restrictions. The list of plugins
/// does not count, because the image always has one.
fn own_file(environment: &Environment, variable: &str) -> Option<PathBuf> {
    let files = FILES.into_iter().filter(|(name, _)| *name == variable && *name != "ENABLED_PLUGINS_FILE");
    files.map(|(_, file)| environment.default_file(file)).find(|file| file.is_file())
}

/// Whether a node has a name, which may lack the host.
fn is_named(node: &str, name: &str) -> bool {
    node == name || node.split('@').next() == Some(name)
}

/// The files that override rabbitmq.conf, in order.
///
/// # Errors
/// A directory is unreadable.
pub(in crate::rabbitmq) fn additional_files(environment: &Environment) -> Result<Vec<PathBuf>, SourceError> {
    let mut files = Vec::new();
    for pattern in ["custom.conf", "conf.d/*.conf"] {
        for directory in [INSTALLED, MOUNTED] {
            files.extend(matching(&environment.system_path(directory).join(pattern))?);
        }
    }
    Ok(files)
}

/// Reports the conventions that [`fallbacks`] could not apply, and redirects paths to files that are not copied.
pub(super) fn translate(t: &mut Translation<'_>) {
    let environment = t.environment;
    for (name, alias) in ALIASES {
        let entry = if name == "NODE_PORT" { port(t, &[alias]) } else { variable(t, &[alias]) };
        let Some(entry) = entry else { continue };
        match environment.entry(name) {
            Some(own) if own.value == entry.value => {}
            Some(own) => t.warn(&entry, format!("no effect: {} takes precedence", own.key)),
            None => t.warn(&entry, "no effect: the data directory belongs to a node with another name"),
        }
    }
    for (name, unused) in mounted_files(environment).filter(|(name, _)| environment.get(name).is_none()) {
        if let Some(own) = own_file(environment, name) {
            t.notes.push(Note::Warning(format!("{} is not used, because {} exists", unused.display(), own.display())));
        }
    }
    let base = environment.mnesia_base();
    if let Some(unused) =
        volume(environment).filter(|volume| *volume != base && environment.get("MNESIA_BASE").is_none())
    {
        let unused = unused.display();
        let base = base.display();
        t.notes.push(Note::Warning(format!("{unused} is not used, because {base} already has a node's data")));
    }
    let mounted = environment.system_path(MOUNTED);
    let installed = environment.system_path(INSTALLED);
    for entry in t.entries.values_mut() {
        let path = Path::new(&entry.value);
        let original = path.strip_prefix(&installed).ok().map(|name| mounted.join(name));
        if let Some(original) = original.filter(|original| original.exists()) {
            entry.value = original.to_string_lossy().into_owned();
        }
    }
}
