//! Finds RabbitMQ's files and merges their settings. Later sources override earlier ones: rabbitmq.conf, conf.d in
//! alphabetical order, advanced.config or rabbitmq.config, and the arguments for the Erlang VM.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::conf::{self, Content};
use super::erlang::{self, Document, Term};
use super::translation::{Entry, Translation};
use super::{Note, advanced, bitnami};
use crate::error::Origin;
use crate::source::place;
use crate::text::is_pasted_space;
use crate::{ConfigError, Place, SourceError, read_text};

/// The deepest nesting of `include` lines.
const MAX_INCLUDE_DEPTH: usize = 8;
/// The maximum number of substitutions in one value, which also ends circular references.
const MAX_SUBSTITUTIONS: usize = 100;

/// Reads all settings into the translation.
pub(super) fn read(t: &mut Translation<'_>) -> Result<(), ConfigError> {
    let environment = t.environment;
    let mut advanced = Some(environment.file("ADVANCED_CONFIG_FILE", "advanced.config")).filter(|file| file.is_file());
    let mut files = Vec::new();
    match main_file(t) {
        Some(file) if is_erlang(&file)? => {
            if let Some(unread) = advanced.replace(file.clone()).filter(|unread| *unread != file) {
                t.notes.push(superseded(&unread, &file));
            }
        }
        main => files.extend(main),
    }
    let additional = environment.file("CONFIG_FILES", "conf.d");
    files.extend(matching(&if additional.is_dir() { additional.join("*.conf") } else { additional })?);
    if environment.reads_bitnami {
        files.extend(bitnami::additional_files(environment)?);
    }
    for file in &files {
        read_conf(t, file, 0)?;
    }
    interpolate(t);
    if let Some(file) = &advanced {
        read_advanced(t, file)?;
    }
    for variable in ["SERVER_ERL_ARGS", "SERVER_ADDITIONAL_ERL_ARGS", "SERVER_START_ARGS"] {
        if let Some(arguments) = environment.entry(variable) {
            read_arguments(t, &arguments);
        }
    }
    let names: Vec<String> = files.iter().chain(&advanced).map(|file| file.display().to_string()).collect();
    if !names.is_empty() {
        t.notes.push(Note::Info(format!("configuration files: {}", names.join(", "))));
    }
    Ok(())
}

/// Reads a file. Bytes that are not UTF-8 become U+FFFD, because RabbitMQ accepts them in comments.
pub(super) fn read_lossy(file: &Path) -> Result<String, SourceError> {
    read_text(file).or_else(|error| match std::fs::read(file) {
        Ok(bytes) if !bytes.contains(&0) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        _ => Err(error),
    })
}

/// Reads a file with one Erlang term, and also returns its text.
pub(super) fn read_term(file: &Path) -> Result<(Document, String), SourceError> {
    let text = read_lossy(file)?;
    match erlang::parse_file(&text) {
        Ok(document) => Ok((document, text)),
        Err(error) => Err(SourceError::Text { place: place(file, &text, error.offset), reason: error.to_string() }),
    }
}

fn superseded(unread: &Path, by: &Path) -> Note {
    Note::Warning(format!(
        "{} is not read, because {} takes precedence, as in RabbitMQ",
        unread.display(),
        by.display()
    ))
}

/// The main file, whose name may be given without the extension.
fn main_file(t: &mut Translation<'_>) -> Option<PathBuf> {
    let named = t.environment.file("CONFIG_FILE", "rabbitmq");
    let candidates = ["", ".config", ".conf"].map(|extension| {
        let mut name = named.clone().into_os_string();
        name.push(extension);
        PathBuf::from(name)
    });
    // Docker creates a directory when the source of a mounted file is missing.
    for directory in candidates[1..].iter().filter(|path| path.is_dir()) {
        t.notes.push(Note::Warning(format!("{} is a directory and is not read", directory.display())));
    }
    let mut found = candidates.into_iter().filter(|file| file.is_file());
    let main = found.next();
    match (&main, t.environment.entry("CONFIG_FILE")) {
        (Some(main), _) => t.notes.extend(found.map(|unread| superseded(&unread, main))),
        (None, Some(variable)) => t.warn(&variable, format!("there is no file {}", named.display())),
        (None, None) => {}
    }
    main
}

fn is_erlang(file: &Path) -> Result<bool, SourceError> {
    Ok(match file.extension().and_then(|extension| extension.to_str()) {
        Some("conf") => false,
        Some("config") => true,
        _ => read_lossy(file)?.trim_start().starts_with(['[', '%']),
    })
}

/// The files that match a path with `*` in its last part, in alphabetical order.
pub(super) fn matching(pattern: &Path) -> Result<Vec<PathBuf>, SourceError> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let (Some(directory), true) = (pattern.parent(), name.contains('*')) else {
        return Ok(Vec::from_iter(pattern.is_file().then(|| pattern.to_owned())));
    };
    let unreadable = |error| SourceError::Unreadable { path: directory.to_owned(), error };
    let mut files = Vec::new();
    if directory.is_dir() {
        for found in std::fs::read_dir(directory).map_err(unreadable)? {
            let found = found.map_err(unreadable)?;
            if is_match(&name, &found.file_name().to_string_lossy()) && found.path().is_file() {
                files.push(found.path());
            }
        }
    }
    files.sort();
    Ok(files)
}

fn is_match(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let last = parts.next_back().unwrap_or_default();
    let middle = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    middle.and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

fn read_conf(t: &mut Translation<'_>, file: &Path, depth: usize) -> Result<(), ConfigError> {
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    for line in conf::parse(&read_lossy(&file)?) {
        let origin = Origin::File(Place { file: file.clone(), line: line.number, column: line.column });
        match line.content {
            Content::Invalid { key, reason } => t.refuse(&Entry::new(key, "", origin), reason),
            Content::Setting { key, value, is_cut } => {
                let entry = Entry::new(key, value, origin);
                if is_cut {
                    t.warn(&entry, "the value ends at #, as in RabbitMQ; put it in 'single quotes' to include the #");
                }
                if entry.value.contains(is_pasted_space) {
                    t.warn(&entry, "the value contains a non-ASCII space, which is a part of it, as in RabbitMQ");
                }
                t.insert(entry);
            }
            Content::Include(pattern) => {
                let included = matching(&file.with_file_name("").join(&pattern))?;
                let entry = Entry::new("include", "", origin);
                if depth == MAX_INCLUDE_DEPTH {
                    return Err(ConfigError::Invalid(vec![entry.problem("the files include each other")]));
                }
                if included.is_empty() && !pattern.contains('*') {
                    t.warn(&entry, format!("there is no file {pattern}"));
                }
                included.iter().try_for_each(|file| read_conf(t, file, depth + 1))?;
            }
        }
    }
    Ok(())
}

/// Replaces `$(<file)`, `$(other.key)` and `$(VARIABLE)`.
fn interpolate(t: &mut Translation<'_>) {
    let written = t.entries.clone();
    for (key, entry) in &written {
        let mut budget = MAX_SUBSTITUTIONS;
        match substitute(t, &written, entry, &mut budget) {
            Ok(value) if !value.contains(char::REPLACEMENT_CHARACTER) => t.insert(Entry { value, ..entry.clone() }),
            failed => {
                t.take(key);
                t.refuse(entry, failed.err().unwrap_or_else(|| NOT_UTF8.to_owned()));
            }
        }
    }
}

const NOT_UTF8: &str = "the value is not valid UTF-8; save the file as UTF-8";

fn substitute(
    t: &Translation<'_>,
    written: &BTreeMap<String, Entry>,
    entry: &Entry,
    budget: &mut usize,
) -> Result<String, String> {
    let included = entry.value.strip_prefix("$(<").and_then(|rest| rest.strip_suffix(')'));
    if let (Some(name), Origin::File(place)) = (included, &entry.origin) {
        let text = read_text(&place.file.with_file_name("").join(name.trim())).map_err(|error| error.to_string())?;
        return Ok(text.trim_end_matches(['\r', '\n']).to_owned());
    }
    let mut value = String::new();
    let mut rest = entry.value.as_str();
    while let Some((before, (name, after))) = rest.split_once("$(").and_then(|(a, b)| Some((a, b.split_once(')')?))) {
        *budget = budget.checked_sub(1).ok_or("the value refers to itself, or has too many $(…) references")?;
        value += before;
        match (written.get(name.trim()), t.environment.raw(name.trim())) {
            (Some(other), _) => value += &substitute(t, written, other, budget)?,
            (None, Some(variable)) => value += variable,
            (None, None) => return Err(format!("$({name}) is neither a key nor an environment variable")),
        }
        rest = after;
    }
    Ok(value + rest)
}

fn read_advanced(t: &mut Translation<'_>, file: &Path) -> Result<(), SourceError> {
    let (Document { term, offsets }, text) = read_term(file)?;
    let locate = |path: &[String]| {
        let offset = (1..=path.len()).rev().find_map(|length| offsets.get(&path[..length]));
        place(file, &text, offset.copied().unwrap_or(0))
    };
    let malformed = |path: &[String]| SourceError::Text {
        place: locate(path),
        reason: "expected a list of the form [{application, [{key, Value}, …]}, …]".to_owned(),
    };
    for (application, settings) in pairs(&term).ok_or_else(|| malformed(&[]))? {
        for (key, value) in pairs(settings).ok_or_else(|| malformed(&[application.to_owned()]))? {
            if value.to_string().contains(char::REPLACEMENT_CHARACTER) {
                let place = locate(&[application.to_owned(), key.to_owned()]);
                return Err(SourceError::Text { place, reason: NOT_UTF8.to_owned() });
            }
            advanced::apply(t, [application, key], value, &|path| Origin::File(locate(path)));
        }
    }
    Ok(())
}

/// The items of `[{name, Value}, …]`.
fn pairs(term: &Term) -> Option<Vec<(&str, &Term)>> {
    let Term::List(items) = term else { return None };
    let pairs = items.iter().map(|item| match item {
        Term::Tuple(pair) if pair.len() == 2 => Some((pair[0].name()?, &pair[1])),
        _ => None,
    });
    pairs.collect()
}

/// Applies `-APPLICATION key Value …`, `-proto_dist` and `-setcookie`. The other arguments tune the Erlang VM.
fn read_arguments(t: &mut Translation<'_>, arguments: &Entry) {
    let words: Vec<&str> = arguments.value.split_whitespace().collect();
    let is_flag = |word: &str| word.strip_prefix(['-', '+']).is_some_and(|name| name.starts_with(char::is_alphabetic));
    for group in words.chunk_by(|_, next| !is_flag(next)) {
        match group {
            ["-setcookie", cookie] => t.insert(Entry::new("-setcookie", *cookie, arguments.origin.clone())),
            ["-proto_dist", name] => {
                t.insert(Entry::new("-proto_dist", name.trim_matches(['"', '\'']), arguments.origin.clone()))
            }
            ["-config", ..] => t.refuse(arguments, "-config is not supported; set RABBITMQ_CONFIG_FILE instead"),
            [flag, settings @ ..] if flag.starts_with("-rabbit") || *flag == "-kernel" => {
                let mut settings = settings;
                while let [key, rest @ ..] = settings {
                    // A term may contain spaces.
                    let term = |length| Some((erlang::parse_term(&rest[..length].join(" ")).ok()?, length));
                    let Some((value, length)) = (1..=rest.len()).find_map(term) else {
                        t.refuse(arguments, format!("expected an Erlang term after `{flag} {key}`"));
                        break;
                    };
                    advanced::apply(t, [&flag[1..], key], &value, &|_| arguments.origin.clone());
                    settings = &rest[length..];
                }
            }
            [flag, ..] => t.ignore(&Entry::new(*flag, "", arguments.origin.clone())),
            [] => {}
        }
    }
}
