//! Stores a backup in a directory, or in a tar archive of the same files. An archive may also be a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::BackupError;
use super::earlier::Earlier;
use super::lock::Lock;
use super::manifest::{FORMAT, Manifest, SavedQueue, Scope};

/// The manifest.
pub(super) const MANIFEST: &str = "backup.json";
/// The definitions, for `warren definitions import`, too.
const DEFINITIONS: &str = "definitions.json";
/// The directory with the messages.
pub(super) const QUEUES: &str = "queues";
/// The extension of a file that is being written.
const UNFINISHED: &str = "part";
/// The extension of the lock file, which is named after the archive or the manifest.
const LOCK: &str = "lock";

fn file_error(path: &Path, reason: impl std::fmt::Display) -> BackupError {
    BackupError::File { path: path.to_owned(), reason: reason.to_string() }
}

/// Whether the path names an archive.
#[must_use]
pub fn is_archive(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "tar")
}

/// The destination of a backup.
pub struct Target {
    path: PathBuf,
    /// Set if the destination is an archive.
    archive: Option<tar::Builder<BufWriter<File>>>,
    /// The previous backup of the same scope.
    earlier: Option<Earlier>,
    /// Whether the destination is an archive with a backup that cannot fill the gaps of the new one.
    has_unrelated: bool,
    /// How many files are new, and how many are unchanged.
    pub(super) files: [u64; 2],
    /// A stream has no lock, and no file that it replaces.
    lock: Option<Lock>,
}

impl Target {
    /// Opens a directory or a new file for a backup. A directory may have an earlier backup of the same scope.
    ///
    /// # Errors
    /// It cannot be written, contains other files, or is in use by another backup.
    pub fn open(path: &Path, scope: &Scope) -> Result<Self, BackupError> {
        let failed = |error: io::Error| file_error(path, error);
        if !is_archive(path) {
            prepare_directory(path)?;
        }
        let locked = if is_archive(path) { path.to_owned() } else { path.join(MANIFEST) };
        let lock = Some(Lock::take(locked.with_added_extension(LOCK)).map_err(failed)?);
        let mut target =
            Self { path: path.to_owned(), archive: None, earlier: None, has_unrelated: false, files: [0; 2], lock };
        let read = || Source::open(path).and_then(|source| Ok(Earlier { manifest: source.manifest()?, source }));
        if is_archive(path) {
            // Any other file with this name is replaced.
            target.earlier = read().ok();
            target.has_unrelated = target.earlier.take_if(|earlier| earlier.manifest.scope != *scope).is_some();
            target.archive = Some(tar::Builder::new(BufWriter::new(create(&target.unfinished()).map_err(failed)?)));
        } else if locked.exists() {
            let before = &target.earlier.insert(read()?).manifest.scope;
            if before != scope {
                return Err(file_error(
                    path,
                    format!("contains a backup of {before}: use another directory for {scope}"),
                ));
            }
        }
        Ok(target)
    }

    /// Writes an archive to a stream, such as a pipe. `name` stands for it in errors.
    #[must_use]
    pub fn stream(stream: File, name: &str) -> Self {
        let archive = Some(tar::Builder::new(BufWriter::new(stream)));
        Self { path: name.into(), archive, earlier: None, has_unrelated: false, files: [0; 2], lock: None }
    }

    const fn is_stream(&self) -> bool {
        self.lock.is_none()
    }

    /// Returns the previous backup if it is of this cluster.
    ///
    /// # Errors
    /// The directory has a backup of another cluster.
    pub(super) fn take_earlier(&mut self, name: &str, number: u64) -> Result<Option<Earlier>, BackupError> {
        match self.earlier.take_if(|earlier| earlier.manifest.number != number) {
            Some(other) if self.archive.is_none() => {
                let reason = format!(
                    "contains a backup of another cluster, '{}'. Keep it, and use another directory for '{name}'",
                    other.manifest.cluster
                );
                Err(file_error(&self.path, reason))
            }
            other => {
                self.has_unrelated |= other.is_some();
                Ok(self.earlier.take())
            }
        }
    }

    /// Adds a file of the previous backup. If that lacks the file, so does the new one, and a restore reports it.
    pub(super) fn keep(&mut self, previous: &Source, name: &str) -> Result<(), BackupError> {
        if self.archive.is_none() {
            return Ok(());
        }
        match previous.read(name) {
            Ok(bytes) => self.put(name, &bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(file_error(&self.path, error)),
        }
    }

    /// Reads a file that was added to this backup.
    pub(super) fn read_back(&mut self, name: &str) -> Result<Vec<u8>, BackupError> {
        let mut path = self.path.clone();
        if let Some(archive) = &mut self.archive {
            archive.get_mut().flush().map_err(|error| file_error(&path, error))?;
            path = self.unfinished();
        }
        Source::open(&path)?.read(name).map_err(|error| file_error(&path, error))
    }

    /// Where an archive is written until it is complete.
    fn unfinished(&self) -> PathBuf {
        self.path.with_added_extension(UNFINISHED)
    }

    /// Adds a file to the backup. An existing file with the same content is not rewritten.
    pub(super) fn put(&mut self, name: &str, bytes: &[u8]) -> Result<(), BackupError> {
        let path = self.path.join(name);
        if let Some(archive) = &mut self.archive {
            self.files[0] += 1;
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o600);
            return archive.append_data(&mut header, name, bytes).map_err(|error| file_error(&self.path, error));
        }
        // Comparing the content repairs damage on the backup's disk.
        if fs::read(&path).is_ok_and(|existing| existing == bytes) {
            self.files[1] += 1;
            return Ok(());
        }
        self.files[0] += 1;
        let unfinished = path.with_added_extension(UNFINISHED);
        let written = fs::create_dir_all(path.parent().unwrap_or(&self.path))
            .and_then(|()| create(&unfinished)?.write_all(bytes))
            .and_then(|()| fs::rename(&unfinished, &path));
        written.map_err(|error| file_error(&path, error))
    }

    /// Completes the backup. Files that only the previous backup used are removed.
    pub(super) fn finish(mut self, manifest: &Manifest, definitions: &Value) -> Result<(), BackupError> {
        let text = |value: serde_json::Result<Vec<u8>>| value.map_err(|error| file_error(&self.path, error));
        let definitions = text(serde_json::to_vec_pretty(definitions))?;
        let list = text(serde_json::to_vec_pretty(manifest))?;
        if self.has_unrelated && !manifest.unread.is_empty() {
            return Err(BackupError::Broken("some queues could not be read".to_owned()));
        }
        let files = [(DEFINITIONS, definitions), (MANIFEST, list)];
        if self.archive.is_some() {
            files.iter().try_for_each(|(name, bytes)| self.put(name, bytes))?;
        }
        let failed = |error: io::Error| file_error(&self.path, error);
        if let Some(archive) = self.archive.take() {
            let file = archive.into_inner().and_then(|file| file.into_inner().map_err(io::IntoInnerError::into_error));
            let file = file.map_err(failed)?;
            if file.metadata().map_err(failed)?.is_file() {
                file.sync_all().map_err(failed)?;
            }
            if self.is_stream() {
                return Ok(());
            }
            fs::rename(self.unfinished(), &self.path).map_err(failed)?;
            return rustix::fs::syncfs(file).map_err(|error| failed(error.into()));
        }
        // Both files, and all that the manifest names, are on disk before either replaces its predecessor.
        let files = files.map(|(name, bytes)| (self.path.join(name), bytes));
        for (path, bytes) in &files {
            create(&path.with_added_extension(UNFINISHED))
                .and_then(|mut file| file.write_all(bytes))
                .map_err(failed)?;
        }
        sync(&self.path).map_err(failed)?;
        for (path, _) in &files {
            fs::rename(path.with_added_extension(UNFINISHED), path).map_err(failed)?;
        }
        sync(&self.path).map_err(failed)?;
        let named = manifest.queues.iter().flat_map(SavedQueue::all_files).map(|file| self.path.join(&file.name));
        sweep(&self.path.join(QUEUES), &named.collect()).map_err(failed)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if self.archive.take().is_some() && !self.is_stream() {
            // Nothing was finished. If this fails, a `.part` file is left behind.
            let _ = fs::remove_file(self.unfinished());
        }
    }
}

/// Creates a backup directory, or checks that an existing one has no other files.
fn prepare_directory(path: &Path) -> Result<(), BackupError> {
    fs::create_dir_all(path.join(QUEUES)).map_err(|error| file_error(path, error))?;
    let known = [MANIFEST, DEFINITIONS, QUEUES].map(|name| path.join(name));
    for entry in fs::read_dir(path).map_err(|error| file_error(path, error))? {
        let found = entry.map_err(|error| file_error(path, error))?.path();
        if !known.contains(&found) && !known.contains(&found.with_extension("")) {
            let name = found.file_name().unwrap_or_default().display().to_string();
            return Err(file_error(path, format!("not a backup directory: it contains {name}")));
        }
    }
    Ok(())
}

/// Creates a file that only its owner can read: it has messages, and hashes of passwords.
fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Waits until everything in this file system is on disk. That is quicker than file by file.
fn sync(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

/// Removes the files that no backup names, and directories without any.
fn sweep(queues: &Path, named: &BTreeSet<PathBuf>) -> io::Result<()> {
    for directory in fs::read_dir(queues)? {
        let directory = directory?.path();
        let mut is_used = false;
        for file in fs::read_dir(&directory)? {
            let file = file?.path();
            if named.contains(&file) {
                is_used = true;
            } else {
                fs::remove_file(file)?;
            }
        }
        if !is_used {
            fs::remove_dir(directory)?;
        }
    }
    Ok(())
}

/// The position and length of each file in an archive.
type Listing = BTreeMap<String, (u64, u64)>;

/// A backup to read.
#[derive(Debug)]
pub struct Source {
    path: PathBuf,
    /// An archive stays open, because the next backup may replace it.
    archive: Option<(File, Listing)>,
}

impl Source {
    /// Opens a directory or a file.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        if path.is_dir() {
            return Ok(Self { path: path.to_owned(), archive: None });
        }
        Self::archive(File::open(path).map_err(|error| file_error(path, error))?, path)
    }

    /// Reads an archive from a stream. `name` stands for it in errors. The manifest comes last, so a stream that is not
    /// a file is first copied to a temporary one, which has no name and ends with the process.
    ///
    /// # Errors
    /// The stream cannot be read or is no archive, or the temporary directory has no room for it.
    pub fn stream(mut stream: File, name: &str) -> Result<Self, BackupError> {
        let path = Path::new(name);
        let is_file = stream.metadata().is_ok_and(|metadata| metadata.is_file());
        if is_file && stream.stream_position().is_ok_and(|position| position == 0) {
            return Self::archive(stream, path);
        }
        let copy = tempfile::tempfile().and_then(|mut copy| {
            io::copy(&mut stream, &mut copy)?;
            copy.rewind().map(|()| copy)
        });
        let directory = std::env::temp_dir();
        let failed =
            |error| format!("cannot be copied to {} (TMPDIR selects the directory): {error}", directory.display());
        Self::archive(copy.map_err(|error| file_error(path, failed(error)))?, path)
    }

    fn archive(file: File, path: &Path) -> Result<Self, BackupError> {
        let listing = list(&file).map_err(|error| file_error(path, format!("not a backup: {error}")))?;
        Ok(Self { path: path.to_owned(), archive: Some((file, listing)) })
    }

    pub(super) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let Some((file, listing)) = &self.archive else { return fs::read(self.path.join(name)) };
        let (start, length) = *listing.get(name).ok_or(ErrorKind::NotFound)?;
        // A truncated archive still has a part of the file.
        let length = length.min(file.metadata()?.len().saturating_sub(start));
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, start)?;
        Ok(bytes)
    }

    fn json<T: serde::de::DeserializeOwned>(&self, name: &str) -> Result<T, BackupError> {
        let bytes = self.read(name).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                file_error(&self.path, format!("not a backup, or an incomplete one: {name} is missing"))
            }
            _ => file_error(&self.path.join(name), error),
        })?;
        serde_json::from_slice(&bytes).map_err(|error| file_error(&self.path.join(name), error))
    }

    /// Reads the manifest.
    ///
    /// # Errors
    /// The manifest is missing or damaged, or of a later version.
    pub fn manifest(&self) -> Result<Manifest, BackupError> {
        let manifest: Value = self.json(MANIFEST)?;
        match manifest["format"].as_u64() {
            Some(format) if format <= u64::from(FORMAT) => {
                serde_json::from_value(manifest).map_err(|error| file_error(&self.path.join(MANIFEST), error))
            }
            Some(_) => Err(file_error(
                &self.path,
                "this backup was created by a newer version of Warren: restore it with that version",
            )),
            None => Err(file_error(&self.path.join(MANIFEST), "not a backup manifest")),
        }
    }

    /// The definitions in the backup.
    ///
    /// # Errors
    /// They are missing or damaged.
    pub fn definitions(&self) -> Result<Value, BackupError> {
        self.json(DEFINITIONS)
    }
}

fn list(file: &File) -> io::Result<Listing> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let entry = entry?;
        files.insert(entry.path()?.display().to_string(), (entry.raw_file_position(), entry.size()));
    }
    Ok(files)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::manifest::SavedFile;
    use super::super::parts::Part;
    use super::*;

    /// Writes a backup with these messages of queue 1, and returns its files.
    fn write(path: &Path, messages: &[&str]) -> Vec<SavedFile> {
        let mut target = Target::open(path, &Scope::default()).unwrap();
        let files: Vec<SavedFile> = (0..)
            .zip(messages)
            .map(|(number, message)| {
                let mut part = Part::default();
                part.add(number..number + 1, message.as_bytes());
                let file = part.file(1).unwrap();
                target.put(&file.name, message.as_bytes()).unwrap();
                file
            })
            .collect();
        let queue = SavedQueue {
            vhost: "/".to_owned(),
            name: "q".to_owned(),
            id: 1,
            time: 0,
            next: 9,
            missing: Vec::new(),
            files: files.clone(),
            state: None,
            saved_state: None,
        };
        let manifest = Manifest { format: FORMAT, number: 7, queues: vec![queue], ..Manifest::default() };
        target.finish(&manifest, &serde_json::json!({"queues": []})).unwrap();
        assert_eq!(Source::open(path).unwrap().manifest().unwrap(), manifest);
        files
    }

    #[test]
    fn only_changed_files_are_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        let first = write(&path, &["a", "b", "c"]);
        let changed = |file: &SavedFile| fs::metadata(path.join(&file.name)).unwrap().modified().unwrap();
        let before = changed(&first[1]);
        // Of an interrupted run, and of a bad disk.
        fs::write(path.join("queues/1/left.messages.part"), "x").unwrap();
        fs::write(path.join(&first[2].name), "?").unwrap();
        let second = write(&path, &["A", "b", "c"]);
        assert_eq!((&second[1..], changed(&second[1])), (&first[1..], before));
        let mut existing: Vec<String> = fs::read_dir(path.join("queues/1"))
            .unwrap()
            .map(|file| format!("queues/1/{}", file.unwrap().file_name().display()))
            .collect();
        existing.sort();
        assert_eq!(existing, second.iter().map(|file| file.name.clone()).collect::<Vec<_>>());
        assert_eq!(Source::open(&path).unwrap().read(&second[2].name).unwrap(), b"c");
    }

    #[test]
    fn an_archive_has_the_same_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("all.tar");
        let files = write(&path, &["a", "b"]);
        let source = Source::open(&path).unwrap();
        assert_eq!(source.read(&files[1].name).unwrap(), b"b");
        assert!(source.definitions().unwrap()["queues"].is_array());
        assert_eq!(source.read("queues/2").unwrap_err().kind(), ErrorKind::NotFound);
        // A backup that is not finished leaves the one before.
        drop(Target::open(&path, &Scope::default()).unwrap());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        assert_eq!(Source::open(&path).unwrap().manifest().unwrap().number, 7);
    }

    #[test]
    fn a_destination_takes_one_backup_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["directory", "archive.tar"] {
            let open = || Target::open(&directory.path().join(name), &Scope::default());
            let first = open().unwrap();
            assert!(open().err().unwrap().to_string().ends_with("another backup is writing to it"), "{name}");
            drop(first);
            assert!(open().is_ok(), "{name}");
        }
    }

    #[test]
    fn an_incomplete_backup_does_not_replace_the_archive_of_another_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("all.tar");
        write(&path, &["a"]);
        let mut target = Target::open(&path, &Scope::default()).unwrap();
        assert!(target.take_earlier("new", 8).unwrap().is_none());
        let (vhost, name, why) = Default::default();
        let unread = vec![crate::Unread { vhost, name, why, earlier: None }];
        assert!(target.finish(&Manifest { number: 8, unread, ..Manifest::default() }, &Value::Null).is_err());
        assert_eq!(Source::open(&path).unwrap().manifest().unwrap().number, 7);
    }

    #[test]
    fn other_files_and_other_backups_are_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let open = |scope: &Scope| Target::open(directory.path(), scope).err().map(|error| error.to_string());
        fs::write(directory.path().join("thesis.txt"), "").unwrap();
        assert!(open(&Scope::default()).unwrap().ends_with("not a backup directory: it contains thesis.txt"));
        fs::remove_file(directory.path().join("thesis.txt")).unwrap();
        write(directory.path(), &["a"]);
        let scope = Scope { vhost: Some("/".to_owned()), queue: None };
        assert!(
            open(&scope).unwrap().ends_with("contains a backup of everything: use another directory for vhost '/'")
        );
        let earlier = |number| Target::open(directory.path(), &Scope::default()).unwrap().take_earlier("new", number);
        assert!(earlier(7).unwrap().is_some() && earlier(8).is_err());
        let manifest = directory.path().join(MANIFEST);
        fs::write(&manifest, r#"{"format": 2}"#).unwrap();
        assert!(open(&Scope::default()).unwrap().contains("a newer version of Warren"));
        fs::write(&manifest, "{").unwrap();
        assert!(open(&Scope::default()).unwrap().contains("backup.json: EOF"));
        let nothing = Source::open(&directory.path().join(QUEUES)).unwrap().manifest().unwrap_err().to_string();
        assert!(nothing.ends_with("backup.json is missing"), "{nothing}");
    }
}
