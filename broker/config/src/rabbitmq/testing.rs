//! Loads configurations from files in a temporary directory.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use super::{Environment, Loaded, Note};
use crate::ConfigError;

/// Writes `files` below `ROOT/etc/rabbitmq`. `ROOT` in the files and variables stands for `root`.
pub(super) fn environment(
    root: &Path,
    files: &[(&str, &str)],
    variables: &[(&str, &str)],
) -> Result<Environment, ConfigError> {
    let rooted = |text: &str| text.replace("ROOT", root.to_str().unwrap());
    for (name, text) in files {
        let file = root.join("etc/rabbitmq").join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, rooted(text)).unwrap();
    }
    let variables = [("SYS_PREFIX", "ROOT")].iter().chain(variables);
    Environment::read(variables.map(|(name, value)| ((*name).to_owned(), rooted(value))))
}

/// The configuration, or the error with paths relative to the configuration directory.
pub(super) fn try_load(files: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<Loaded, String> {
    let root = tempfile::tempdir().unwrap();
    let shorten = |text: &str| text.replace(&format!("{}/etc/rabbitmq/", root.path().display()), "");
    let loaded = environment(root.path(), files, variables).and_then(|it| super::load(&it, None, &[]));
    let mut loaded = loaded.map_err(|error| shorten(&error.to_string()))?;
    for Note::Info(text) | Note::Warning(text) in &mut loaded.notes {
        *text = shorten(text);
    }
    Ok(loaded)
}

#[track_caller]
pub(super) fn load(files: &[(&str, &str)], variables: &[(&str, &str)]) -> Loaded {
    try_load(files, variables).unwrap()
}

#[track_caller]
pub(super) fn error(files: &[(&str, &str)], variables: &[(&str, &str)]) -> String {
    try_load(files, variables).unwrap_err()
}
