//! The objects of the drill's bucket, and its faults. Objects are files, which a failed run keeps.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::{Bound, Range};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use warren_types::WallTime;

use crate::chaos::ledger::now;
use crate::evidence::Observation;

/// A part of the keys of all objects with entries.
const ENTRIES: &str = "/entries/";

/// How a request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Error,
    Disconnect,
}

/// A fault that lasts until [`Bucket::heal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BucketFault {
    /// Requests fail without an effect.
    Outage(Failure),
    /// Requests wait before they take effect.
    Delay(Duration),
    /// Writes take effect, and then fail.
    AmbiguousWrite(Failure),
    /// The next object whose entries a reader requests disappears.
    Lose,
    /// A bit flips in the next range that a reader requests. The number selects the byte.
    Damage(usize),
}

struct OpenFault {
    fault: BucketFault,
    victim: Option<Victim>,
    /// Describes a request that it has affected.
    effect: Option<String>,
}

/// The object that a fault has lost or damaged.
struct Victim {
    key: String,
    /// The position of the damaged byte.
    position: usize,
}

pub(super) struct Object {
    pub(super) size: usize,
    pub(super) written_at: WallTime,
}

#[derive(Default)]
pub(super) struct Bucket {
    directory: PathBuf,
    objects: BTreeMap<String, Object>,
    /// The newest one is first, and takes precedence.
    faults: Vec<OpenFault>,
    /// Whether writes and deletions are refused.
    pub(super) is_read_only: bool,
    /// Whether uploads need a checksum, as under Object Lock.
    pub(super) requires_checksums: bool,
    /// The keys of all objects that were ever lost or damaged.
    pub(super) victims: Vec<String>,
    /// The key of an object with entries that was written with two contents.
    pub(super) overwritten: Option<String>,
    /// The number of successful writes of entries.
    pub(super) uploads: usize,
    /// The number of reads of entries, without those that verify an upload.
    pub(super) reads: usize,
    /// The number of deleted objects with entries.
    pub(super) deletions: usize,
}

impl Bucket {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, ..Self::default() }
    }

    pub(super) fn inject(&mut self, fault: BucketFault) {
        self.faults.insert(0, OpenFault { fault, victim: None, effect: None });
    }

    /// Observes whether the newest fault has affected a node's request.
    pub(super) fn observe(&self) -> Observation {
        let effect = self.faults.first().and_then(|open| open.effect.clone());
        effect.map_or_else(|| Observation::Pending("it has affected no request".to_owned()), Observation::Effect)
    }

    /// Ends all faults, which puts lost and damaged objects back. Returns whether there were any.
    pub(super) fn heal(&mut self) -> bool {
        !std::mem::take(&mut self.faults).is_empty()
    }

    /// The delay or the failure of a new request.
    pub(super) fn admit(&mut self) -> Result<Duration, Failure> {
        for open in &mut self.faults {
            let (effect, result) = match open.fault {
                BucketFault::Outage(failure) => (format!("a request {}", failure.describe()), Err(failure)),
                BucketFault::Delay(delay) => (format!("a request is held for {} ms", delay.as_millis()), Ok(delay)),
                _ => continue,
            };
            open.effect = Some(effect);
            return result;
        }
        Ok(Duration::ZERO)
    }

    /// Stores an object, and returns how the request fails nevertheless. The key must be a relative path.
    pub(super) fn put(&mut self, key: &str, bytes: &[u8]) -> io::Result<Option<Failure>> {
        let path = self.directory.join(key);
        let has_entries = key.contains(ENTRIES);
        if has_entries && self.objects.contains_key(key) && fs::read(&path)? != bytes {
            self.overwritten = Some(key.to_owned());
        }
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(path, bytes)?;
        self.objects.insert(key.to_owned(), Object { size: bytes.len(), written_at: now() });
        for open in &mut self.faults {
            if let BucketFault::AmbiguousWrite(failure) = open.fault {
                if has_entries {
                    open.effect = Some(format!("{key} is stored, but its upload {}", failure.describe()));
                }
                return Ok(Some(failure));
            }
        }
        self.uploads += usize::from(has_entries);
        Ok(None)
    }

    pub(super) fn size(&self, key: &str) -> Option<usize> {
        self.objects.get(key).map(|object| object.size)
    }

    /// Reads a range within an object's [size](Self::size). `None` if the object is lost.
    pub(super) fn get(&mut self, key: &str, range: Range<usize>) -> io::Result<Option<Vec<u8>>> {
        // The verification of an upload reads the whole object.
        if key.contains(ENTRIES) && Some(range.len()) < self.size(key) && !range.is_empty() {
            self.reads += 1;
            self.choose_victim(key, &range);
        }
        let mut bytes = vec![0; range.len()];
        File::open(self.directory.join(key))?.read_exact_at(&mut bytes, range.start as u64)?;
        match self.fault_of(key) {
            Some((BucketFault::Lose, _)) => return Ok(None),
            Some((_, position)) if range.contains(&position) => bytes[position - range.start] ^= 1,
            _ => {}
        }
        Ok(Some(bytes))
    }

    /// An object that was chosen in advance might never be read.
    fn choose_victim(&mut self, key: &str, range: &Range<usize>) {
        let Some(open) = self.faults.first_mut().filter(|open| open.victim.is_none()) else { return };
        let (position, effect) = match open.fault {
            BucketFault::Lose => (0, format!("a reader does not find {key}")),
            BucketFault::Damage(choice) => {
                let position = range.start + choice % range.len();
                (position, format!("a reader receives a flipped bit in byte {position} of {key}"))
            }
            _ => return,
        };
        open.victim = Some(Victim { key: key.to_owned(), position });
        open.effect = Some(effect);
        self.victims.push(key.to_owned());
    }

    /// The fault whose victim this object is, and the position of the damaged byte.
    fn fault_of(&self, key: &str) -> Option<(BucketFault, usize)> {
        for open in &self.faults {
            if let Some(victim) = &open.victim
                && victim.key == key
            {
                return Some((open.fault, victim.position));
            }
        }
        None
    }

    /// The objects with a prefix whose keys follow `after`, in ascending order.
    pub(super) fn list(&self, prefix: &str, after: &str) -> impl Iterator<Item = (&str, &Object)> {
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        (self.objects.range::<str, _>((start, Bound::Unbounded)))
            .map(|(key, object)| (key.as_str(), object))
            .take_while(move |(key, _)| key.starts_with(prefix))
            .filter(|(key, _)| !matches!(self.fault_of(key), Some((BucketFault::Lose, _))))
    }

    /// Copies all objects into a directory that does not exist yet.
    pub(super) fn copy_to(&mut self, directory: &str) -> io::Result<()> {
        for key in Vec::from_iter(self.objects.keys().cloned()) {
            let bytes = fs::read(self.directory.join(&key))?;
            self.put(&format!("{directory}/{key}"), &bytes)?;
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &str) -> io::Result<()> {
        if self.objects.remove(key).is_some() {
            self.deletions += usize::from(key.contains(ENTRIES));
            fs::remove_file(self.directory.join(key))?;
        }
        Ok(())
    }
}

impl Failure {
    const fn describe(self) -> &'static str {
        match self {
            Self::Error => "fails with status 503",
            Self::Disconnect => "loses its connection",
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn faults_count_only_when_they_affect_a_request_and_end_with_the_repair() {
        let directory = tempfile::tempdir().unwrap();
        let key = "a/entries/1";
        let mut bucket = Bucket::new(directory.path().to_owned());
        bucket.inject(BucketFault::AmbiguousWrite(Failure::Error));
        assert_eq!(bucket.put(key, &[0; 4]).unwrap(), Some(Failure::Error));
        for (fault, read) in [(BucketFault::Lose, None), (BucketFault::Damage(3), Some(vec![0, 1]))] {
            assert!(bucket.heal());
            bucket.inject(fault);
            assert_eq!(bucket.get(key, 0..4).unwrap(), Some(vec![0; 4]));
            assert!(matches!(bucket.observe(), Observation::Pending(_)));
            assert_eq!(bucket.get(key, 1..3).unwrap(), read);
            assert_eq!(bucket.list("a/", "").count(), read.iter().len());
            assert!(matches!(bucket.observe(), Observation::Effect(_)));
        }
        bucket.put(key, &[0; 4]).unwrap();
        assert_eq!(bucket.overwritten, None);
        bucket.put(key, &[1; 4]).unwrap();
        assert_eq!(bucket.overwritten.as_deref(), Some(key));
    }
}
