//! After a failed fsync, the page cache has data that the disk lacks. These tests change the image of a disk instead.

use std::fs::{self, File};
use std::io::{PipeReader, pipe};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::SystemTime;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags};
use warren_store::{LogStore, Options, StoreError, open};

use crate::damage::{position, small};
use crate::mounts::{mount, skip, unshared};
use crate::segments::{append, copy, files, large};
use crate::{Q, eventually, indices, start};

const PAGE: usize = 4096;

/// A data directory whose second entry is only in the page cache.
struct Unwritten {
    data: PathBuf,
    /// The file with that entry, and the entry's offset in it.
    file: PathBuf,
    offset: u64,
}

impl Unwritten {
    /// Keeps the entry's page in the cache until the pipe is dropped: a pipe refers to a page instead of copying it.
    fn pin(&self) -> PipeReader {
        let (reader, writer) = pipe().unwrap();
        let mut offset = self.offset;
        assert_eq!(rustix::fs::sendfile(writer, File::open(&self.file).unwrap(), Some(&mut offset), 1), Ok(1));
        reader
    }

    /// The entry's first byte, read past the page cache.
    fn first_byte_on_disk(&self) -> u8 {
        #[repr(align(4096))]
        struct Aligned([u8; PAGE]);

        let direct = File::from(rustix::fs::open(&self.file, OFlags::DIRECT, Mode::empty()).unwrap());
        let within = self.offset as usize % PAGE;
        let mut page = Aligned([0; PAGE]);
        let length = direct.read_at(&mut page.0, self.offset - within as u64).unwrap();
        page.0[..length][within]
    }

    /// Whether this process has opened the file for direct reads, which a start does after its first eviction.
    fn is_being_verified(&self) -> bool {
        let flags = |descriptor: &Path| {
            let info = fs::read_to_string(Path::new("/proc/self/fdinfo").join(descriptor.file_name()?)).ok()?;
            let octal = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
            Some(OFlags::from_bits_retain(u32::from_str_radix(octal.trim(), 8).unwrap()))
        };
        let mut descriptors = files(Path::new("/proc/self/fd"));
        descriptors.retain(|descriptor| fs::read_link(descriptor).is_ok_and(|file| file == self.file));
        descriptors.iter().filter_map(|descriptor| flags(descriptor)).any(|flags| flags.contains(OFlags::DIRECT))
    }
}

/// Runs the check for an entry in the write-ahead log, and for one in a segment. The check receives a pin of the page.
fn with_unwritten_entries(check: fn(&Unwritten, PipeReader)) {
    unshared(&["--mount"], |directory| {
        let [image, disk, sources, snapshots] =
            ["image", "disk", "source", "snapshot"].map(|name| directory.join(name));
        fs::create_dir(&disk).unwrap();
        File::create(&image).unwrap().set_len(32 << 20).unwrap();
        let made = Command::new("mkfs.ext4").args(["-q", "-b", "4096"]).arg(&image).status();
        if !made.is_ok_and(|status| status.success()) || !mount(&["-o", "loop", image.to_str().unwrap()], &disk) {
            return skip("mkfs.ext4 or a loop device is missing");
        }
        for (part, entry, index) in [("db", small as fn(u64) -> Bytes, 0x7777), ("segments", large, 0x7878)] {
            let source = sources.join(part);
            let snapshot = snapshots.join(part);
            let data = disk.join(part);
            let store = start(&source);
            store.commit(&append(Q, 1, entry(1))).unwrap();
            copy(&source, &snapshot, "db");
            store.commit(&append(Q, 2, entry(index))).unwrap();
            copy(&source, &snapshot, part);
            // The copy of a running store may be repeated, which would leave the entry in freed blocks of the image too.
            crate::directory::copy(&snapshot, &data);
            rustix::fs::syncfs(File::open(&disk).unwrap()).unwrap();

            let find = |file: &Path| Some(position(&fs::read(file).unwrap(), &entry(index)[..64])? as u64);
            let holder = files(&data.join(part)).into_iter().find_map(|file| Some((find(&file)?, file)));
            let (offset, file) = holder.unwrap();
            let unwritten = Unwritten { data, file, offset };
            let pin = unwritten.pin();
            File::options().write(true).open(&image).unwrap().write_all_at(&[0; 64], find(&image).unwrap()).unwrap();
            assert_eq!(unwritten.first_byte_on_disk(), 0, "the disk lacks the entry in {part}");
            assert_eq!(find(&unwritten.file), Some(offset), "the cache still has the entry in {part}");
            check(&unwritten, pin);
        }
    });
}

#[test]
fn a_start_recovers_from_the_disk_and_not_from_the_page_cache() {
    with_unwritten_entries(|unwritten, pin| {
        drop(pin);
        assert_eq!(indices(&*start(&unwritten.data)), [1], "{}", unwritten.file.display());
    });
}

#[test]
fn a_start_evicts_an_unwritten_page_once_it_is_released() {
    with_unwritten_entries(|unwritten, pin| {
        let data = unwritten.data.clone();
        let starting = thread::spawn(move || indices(&*start(&data)));
        eventually("the first eviction", || unwritten.is_being_verified() || starting.is_finished());
        drop(pin);
        assert_eq!(starting.join().unwrap(), [1], "{}", unwritten.file.display());
    });
}

#[test]
fn a_start_is_refused_while_an_unwritten_page_cannot_be_evicted() {
    with_unwritten_entries(|unwritten, pin| {
        let recovered = open(&unwritten.data, &Options::new("a")).map(|store| indices(&*store));
        let error = recovered.unwrap_err().to_string();
        assert!(error.contains(unwritten.file.to_str().unwrap()) && error.contains("restart the machine"), "{error}");
        drop(pin);
        assert_eq!(indices(&*start(&unwritten.data)), [1], "{}", unwritten.file.display());
    });
}

/// A running node's writes also make the two reads of its log differ. Here a pinned page causes the difference.
#[test]
fn a_log_that_is_being_written_is_reported_as_in_use() {
    with_unwritten_entries(|unwritten, _pin| {
        // Segments are only read while the directory is locked.
        if !unwritten.file.starts_with(unwritten.data.join("db")) {
            return;
        }
        let data = unwritten.data.clone();
        let opening = thread::spawn(move || open(data, &Options::new("a")).map(drop));
        let log = File::options().write(true).open(&unwritten.file).unwrap();
        eventually("the end of the start", || {
            log.set_modified(SystemTime::now()).unwrap();
            opening.is_finished()
        });
        let error = opening.join().unwrap().unwrap_err();
        assert!(matches!(error, StoreError::Locked { .. }), "{error}");
    });
}
