//! Damage to the files of a stopped node, as faulty disks cause it.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use warren_local_cluster::Node;

use super::command::run;
use super::disk::{files, newest_log};
use crate::FaultError;

/// The size of a disk block in bytes.
const BLOCK: u64 = 4096;
/// How many bytes at the end of a write-ahead log count as its tail.
const TAIL: u64 = 32 << 10;

/// A kind of damage. If the node has no suitable file, nothing changes.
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
}

impl Damage {
    pub(super) fn inflict(self, node: &Node, seed: u64) -> Result<(), FaultError> {
        let (data, random) = (&node.config.node.data, &mut SmallRng::seed_from_u64(seed));
        let (database, copy) = (data.join("db"), node.directory.join("saved-db"));
        let mut segments = files(&data.join("segments"));
        segments.retain(|(_, length)| *length >= BLOCK);
        let done = match self {
            Self::FlipLogTail => newest_log(data)
                .map_or(Ok(()), |(log, length)| flip(&log, random.random_range(length.saturating_sub(TAIL)..length))),
            Self::FlipBit => {
                let has_entries = |path: &Path| path.extension().is_some_and(|it| it == "sst" || it == "log");
                segments.extend(files(&database).into_iter().filter(|(path, length)| *length > 0 && has_entries(path)));
                segments.choose(random).map_or(Ok(()), |(path, length)| flip(path, random.random_range(0..*length)))
            }
            Self::MisplaceBlock => misplace(&segments, random),
            Self::LoseSegments => {
                let count = if random.random() { segments.len() } else { 1 };
                segments.choose_multiple(random, count).try_for_each(|(path, _)| fs::remove_file(path))
            }
            Self::SaveDatabase => replace(&copy, &database).map(Ok)?,
            Self::RollBack => replace(&database, &copy).map(Ok)?,
        };
        // Otherwise a later power loss would undo a part of the damage, or add to it.
        done.and_then(|()| Ok(rustix::fs::syncfs(fs::File::open(data)?)?)).map_err(FaultError::file(data))
    }
}

fn flip(path: &Path, position: u64) -> io::Result<()> {
    let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, position)?;
    file.write_all_at(&[byte[0] ^ 1], position)
}

fn misplace(segments: &[(PathBuf, u64)], random: &mut SmallRng) -> io::Result<()> {
    let mut pick = || {
        let (path, length) = segments.choose(random)?;
        Some((path, random.random_range(0..length / BLOCK) * BLOCK))
    };
    let (Some((source, from)), Some((target, to))) = (pick(), pick()) else { return Ok(()) };
    let mut block = [0; BLOCK as usize];
    fs::File::open(source)?.read_exact_at(&mut block, from)?;
    OpenOptions::new().write(true).open(target)?.write_all_at(&block, to)
}

fn replace(directory: &Path, with: &Path) -> Result<(), FaultError> {
    if directory.exists() {
        fs::remove_dir_all(directory).map_err(FaultError::file(directory))?;
    }
    run("cp", &["-a", &with.to_string_lossy(), &directory.to_string_lossy()])
}
