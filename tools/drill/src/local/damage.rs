//! Damage to the files of a stopped node, as faulty disks cause it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use warren_local_cluster::ClusterError;

use super::command::run;
use super::disk::files;
use super::inject::{self, Check};
use crate::FaultError;
use crate::evidence::Observation;

/// The size of a disk block in bytes.
const BLOCK: u64 = 4096;
/// How many bytes at the end of a write-ahead log count as its tail.
const TAIL: u64 = 32 << 10;
/// How many bytes are cut off the end of a write-ahead log.
const TORN: u64 = 1000;
/// How many pairs of blocks are tried to find two that differ.
const BLOCK_ATTEMPTS: usize = 100;

/// A kind of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Flips a bit near the end of the newest write-ahead log.
    FlipLogTail,
    /// Flips a bit in a segment, a table or a write-ahead log.
    FlipBit,
    /// Overwrites a block of a segment with another one.
    MisplaceBlock,
    /// Deletes some or all segments.
    LoseSegments,
    /// Copies the database aside, for [`Damage::RollBack`].
    SaveDatabase,
    /// Replaces the database with its copy. The segments stay as they are.
    RollBack,
    /// Copies the whole data directory aside, for [`Damage::SwapDirectory`].
    SaveDirectory,
    /// Exchanges the data directory and its copy, so that a second swap undoes the first.
    SwapDirectory,
}

/// A part of a file as it was before the damage. Reading it again shows whether the damage took effect.
#[derive(Debug)]
pub(super) struct Sample {
    path: PathBuf,
    position: u64,
    length: u64,
    /// `None` if the file did not have this part.
    bytes: Option<Vec<u8>>,
}

impl Sample {
    fn take(path: &Path, position: u64, length: u64) -> Result<Self, FaultError> {
        let mut bytes = vec![0; length as usize];
        let bytes = match File::open(path).and_then(|file| file.read_exact_at(&mut bytes, position)) {
            Ok(()) => Some(bytes),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => None,
            Err(error) => return Err(FaultError::file(path)(error)),
        };
        Ok(Self { path: path.to_owned(), position, length, bytes })
    }

    /// A sample that changes only if the file appears or disappears.
    fn existence(path: &Path) -> Result<Self, FaultError> {
        Self::take(path, 0, 0)
    }

    fn observe(&self) -> Result<Observation, FaultError> {
        let now = Self::take(&self.path, self.position, self.length)?.bytes;
        let name = self.path.file_name().unwrap_or_default().display();
        let end = self.position + self.length;
        let part = if self.length == 0 { name.to_string() } else { format!("{name} at {}..{end}", self.position) };
        let state = match (&self.bytes, &now) {
            (before, now) if before == now => "is unchanged",
            (None, _) => "has been created",
            (_, None) => "is gone",
            _ => "has other bytes",
        };
        Ok(Observation::of_final(self.bytes != now, format!("{part} {state}")))
    }
}

/// Checks that all samples have changed.
pub(super) fn check(samples: Vec<Sample>) -> Check {
    inject::check(move |_| observe(&samples))
}

fn observe(samples: &[Sample]) -> Result<Observation, FaultError> {
    let mut changes = Vec::new();
    for sample in samples {
        match sample.observe()? {
            Observation::Effect(change) => changes.push(change),
            other => return Ok(other),
        }
    }
    Ok(match changes.as_slice() {
        [] => Observation::Missing("no file has changed".to_owned()),
        [only] => Observation::Effect(only.clone()),
        [first, rest @ ..] => Observation::Effect(format!("{first}, like {} more", rest.len())),
    })
}

impl Damage {
    /// The start of a phrase that ends with "of NODE".
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::FlipLogTail => "flip a bit in the log",
            Self::FlipBit => "flip a bit in a file",
            Self::MisplaceBlock => "misplace a block",
            Self::LoseSegments => "delete segments",
            Self::SaveDatabase => "copy the database",
            Self::RollBack => "roll back the database",
            Self::SaveDirectory => "take a snapshot",
            Self::SwapDirectory => "swap the data and the snapshot",
        }
    }

    /// Damages a data directory. `copy` is the place of the saved database or directory.
    pub(super) fn inflict(self, data: &Path, copy: &Path, seed: u64) -> Result<Vec<Sample>, FaultError> {
        let database = data.join("db");
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut segments = files(&data.join("segments"));
        segments.retain(|(_, length)| *length >= BLOCK);
        let samples = match self {
            Self::FlipLogTail => {
                let (log, length) = newest_log(data)?;
                vec![flip(&log, random.random_range(length.saturating_sub(TAIL)..length))?]
            }
            Self::FlipBit => {
                let has_entries = |path: &Path| path.extension().is_some_and(|it| it == "sst" || it == "log");
                segments.extend(files(&database).into_iter().filter(|(path, length)| *length > 0 && has_entries(path)));
                let (path, length) = segments.choose(random).ok_or_else(|| lacks(data, "entries"))?;
                vec![flip(path, random.random_range(0..*length))?]
            }
            Self::MisplaceBlock => vec![misplace(&segments, random)?.ok_or_else(|| lacks(data, "distinct blocks"))?],
            Self::LoseSegments if segments.is_empty() => return Err(lacks(data, "segments")),
            Self::LoseSegments => {
                let count = if random.random() { segments.len() } else { 1 };
                segments.choose_multiple(random, count).map(|(path, _)| remove(path)).collect::<Result<_, _>>()?
            }
            Self::SaveDatabase => vec![replace(copy, &database)?],
            Self::RollBack => vec![replace(&database, copy)?],
            Self::SaveDirectory => vec![copy_directory(data, copy)?],
            Self::SwapDirectory => {
                let next = copy.with_extension("next");
                copy_directory(data, &next)?;
                let sample = copy_directory(copy, data)?;
                fs::remove_dir_all(copy).and_then(|()| fs::rename(&next, copy)).map_err(FaultError::file(copy))?;
                vec![sample]
            }
        };
        // Otherwise a later power loss would undo a part of the damage, or add to it.
        File::open(data).and_then(|file| Ok(rustix::fs::syncfs(file)?)).map_err(FaultError::file(data))?;
        Ok(samples)
    }
}

/// Empties a data directory, as if the disk had been replaced.
pub(super) fn wipe(data: &Path) -> Result<Vec<Sample>, FaultError> {
    let samples = files(data).iter().map(|(path, _)| Sample::existence(path)).collect::<Result<_, _>>()?;
    for entry in fs::read_dir(data).map_err(FaultError::file(data))?.flatten() {
        let path = entry.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(ClusterError::file("remove", &path))?;
    }
    Ok(samples)
}

/// Cuts the end off the newest write-ahead log.
pub(super) fn tear(data: &Path) -> Result<Vec<Sample>, FaultError> {
    let (log, length) = newest_log(data)?;
    let kept = length.saturating_sub(TORN);
    let sample = Sample::take(&log, kept, length - kept)?;
    OpenOptions::new().write(true).open(&log).and_then(|file| file.set_len(kept)).map_err(FaultError::file(&log))?;
    Ok(vec![sample])
}

fn lacks(data: &Path, what: &'static str) -> FaultError {
    FaultError::NothingToDamage(data.to_owned(), what)
}

/// The newest write-ahead log that is not empty. RocksDB numbers them, so it has the greatest name.
fn newest_log(data: &Path) -> Result<(PathBuf, u64), FaultError> {
    let is_log = |(path, length): &(PathBuf, u64)| *length > 0 && path.extension().is_some_and(|it| it == "log");
    files(data).into_iter().rfind(is_log).ok_or_else(|| lacks(data, "write-ahead log"))
}

fn overwrite(sample: Sample, bytes: impl Iterator<Item = u8>) -> Result<Sample, FaultError> {
    let write = |file: File| -> io::Result<()> { file.write_all_at(&bytes.collect::<Vec<_>>(), sample.position) };
    OpenOptions::new().write(true).open(&sample.path).and_then(write).map_err(FaultError::file(&sample.path))?;
    Ok(sample)
}

fn flip(path: &Path, position: u64) -> Result<Sample, FaultError> {
    let sample = Sample::take(path, position, 1)?;
    let byte = sample.bytes.clone();
    overwrite(sample, byte.into_iter().flatten().map(|byte| byte ^ 1))
}

fn remove(path: &Path) -> Result<Sample, FaultError> {
    let sample = Sample::existence(path)?;
    fs::remove_file(path).map_err(FaultError::file(path))?;
    Ok(sample)
}

fn misplace(segments: &[(PathBuf, u64)], random: &mut SmallRng) -> Result<Option<Sample>, FaultError> {
    let mut pick = || {
        let (path, length) = segments.choose(random)?;
        Some(Sample::take(path, random.random_range(0..length / BLOCK) * BLOCK, BLOCK))
    };
    for _ in 0..BLOCK_ATTEMPTS {
        let Some(source) = pick().transpose()? else { break };
        let Some(target) = pick().transpose()? else { break };
        if source.bytes != target.bytes {
            return overwrite(target, source.bytes.into_iter().flatten()).map(Some);
        }
    }
    Ok(None)
}

/// A part of the database `to` that a copy of the database `from` changes, if any does. `None` if `from` has no files.
fn sample_before_copy(from: &Path, to: &Path) -> Result<Option<Sample>, FaultError> {
    // Two histories of a database can arrive at the same manifest number, so `CURRENT` alone proves too little.
    let mut sample = None;
    for (path, length) in files(from) {
        let position = length.saturating_sub(TAIL);
        let source = Sample::take(&path, position, length - position)?;
        let target = Sample::take(&to.join(path.file_name().unwrap_or_default()), position, source.length)?;
        if target.bytes != source.bytes {
            return Ok(Some(target));
        }
        sample = Some(target);
    }
    Ok(sample)
}

/// Replaces the contents of a data directory, which may be a mount point, with those of another.
fn copy_directory(from: &Path, to: &Path) -> Result<Sample, FaultError> {
    let sample = sample_before_copy(&from.join("db"), &to.join("db"))?.map_or_else(|| Sample::existence(to), Ok)?;
    fs::create_dir_all(to).map_err(FaultError::file(to))?;
    wipe(to)?;
    run("cp", &["--archive", &from.join(".").to_string_lossy(), &to.to_string_lossy()])?;
    // Its copy would be sparse, and reserve nothing. The node creates it again.
    let _ = fs::remove_file(to.join("reserve"));
    Ok(sample)
}

/// Replaces a database with a copy of another one.
fn replace(database: &Path, with: &Path) -> Result<Sample, FaultError> {
    let sample = sample_before_copy(with, database)?.ok_or_else(|| lacks(with, "database"))?;
    if database.exists() {
        fs::remove_dir_all(database).map_err(FaultError::file(database))?;
    }
    run("cp", &["-a", &with.to_string_lossy(), &database.to_string_lossy()])?;
    Ok(sample)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn directory(contents: &[(&str, Vec<u8>)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        ["db", "segments"].iter().for_each(|name| fs::create_dir(directory.path().join(name)).unwrap());
        contents.iter().for_each(|(name, bytes)| fs::write(directory.path().join(name), bytes).unwrap());
        directory
    }

    #[test]
    fn the_newest_nonempty_log_is_truncated() {
        let lengths = [("db/000004.log", 3000), ("db/000009.log", 2500), ("db/000011.log", 0), ("db/LOG", 9000)];
        let data = directory(&lengths.map(|(name, length)| (name, vec![7; length])));
        let samples = tear(data.path()).unwrap();
        assert_eq!(observe(&samples).unwrap(), Observation::Effect("000009.log at 1500..2500 is gone".into()));
        assert_eq!(files(data.path()).iter().map(|(_, length)| *length).collect::<Vec<_>>(), [3000, 1500, 0, 9000]);
    }

    #[test]
    fn damage_changes_a_file_or_fails() {
        for damage in [Damage::FlipLogTail, Damage::FlipBit, Damage::MisplaceBlock, Damage::LoseSegments] {
            let segment = [[1; BLOCK as usize], [2; BLOCK as usize]].concat();
            let data = directory(&[("db/000004.log", vec![7; 100]), ("segments/1", segment)]);
            let samples = damage.inflict(data.path(), Path::new("unused"), 1).unwrap();
            assert!(matches!(observe(&samples), Ok(Observation::Effect(_))), "{damage:?}");
            let result = damage.inflict(directory(&[]).path(), Path::new("unused"), 1);
            assert!(matches!(result, Err(FaultError::NothingToDamage(..))), "{damage:?}");
        }
    }

    #[test]
    fn a_copy_of_another_history_has_an_effect() {
        let history =
            |log| directory(&[("db/CURRENT", b"MANIFEST-000005\n".to_vec()), ("db/000009.log", vec![log; 9])]);
        for (damage, place) in [(Damage::SaveDirectory, "."), (Damage::SaveDatabase, "db")] {
            let copy = history(1);
            let save =
                |data: tempfile::TempDir| observe(&damage.inflict(data.path(), &copy.path().join(place), 1).unwrap());
            assert!(matches!(save(history(1)), Ok(Observation::Missing(_))), "{damage:?}");
            assert!(matches!(save(history(2)), Ok(Observation::Effect(_))), "{damage:?}");
        }
    }

    #[test]
    fn a_rollback_to_the_same_state_has_no_effect() {
        let data = directory(&[("db/CURRENT", b"MANIFEST-000005\n".to_vec())]);
        let inflict = |damage: Damage| observe(&damage.inflict(data.path(), &data.path().join("copy"), 1).unwrap());
        assert!(matches!(inflict(Damage::SaveDatabase), Ok(Observation::Effect(_))));
        assert_eq!(inflict(Damage::RollBack).unwrap(), Observation::Missing("CURRENT at 0..16 is unchanged".into()));
        fs::write(data.path().join("db/CURRENT"), "MANIFEST-000009\n").unwrap();
        assert!(matches!(inflict(Damage::RollBack), Ok(Observation::Effect(_))));
    }
}
