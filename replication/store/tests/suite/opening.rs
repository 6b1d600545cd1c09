//! A directory that cannot be opened: the error names the file and a remedy, and no data is deleted.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use warren_store::{LogStore, Options, open};

use crate::mounts::{MOUNTS, mount, unshared};
use crate::segments::{OTHER, append, files, large};
use crate::{Q, eventually, start};

/// Fills a directory with a segment and with tables, the last of which is flushed while the store is open.
fn fill(data: &Path) {
    start(data).commit(&append(Q, 1, large(1))).unwrap();
    let store = start(data);
    store.commit(&append(OTHER, 1, "small".into())).unwrap();
    let db = store.rocksdb();
    db.flush_cfs_opt(&["log", "meta"].map(|name| db.cf_handle(name).unwrap()), &Default::default()).unwrap();
}

fn find(data: &Path, part: &str) -> Vec<PathBuf> {
    let directories = ["", "db", "segments"].map(|name| data.join(name));
    let all = directories.iter().filter(|directory| directory.exists()).flat_map(|directory| files(directory));
    all.filter(|file| file.file_name().unwrap().to_str().unwrap().contains(part)).collect()
}

fn assert_refused(data: &Path, file: &Path, advice: &str) {
    let before = [".sst", ".seg"].map(|part| find(data, part));
    for _ in 0..2 {
        let Err(error) = open(data, &Options::new("a")) else { panic!("opened despite {}", file.display()) };
        let error = error.to_string();
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!([data.to_str().unwrap(), name, advice].iter().all(|part| error.contains(part)), "{name}: {error}");
    }
    assert!(before.iter().flatten().all(|file| file.exists()), "data was deleted");
}

#[test]
fn a_damaged_or_missing_file_is_named() {
    let remove = |file: &Path| fs::remove_file(file).unwrap();
    let overwrite = |file: &Path| fs::write(file, vec![b'x'; file.metadata().unwrap().len() as usize]).unwrap();
    let cut = |file: &Path| {
        fs::File::options().write(true).open(file).unwrap().set_len(file.metadata().unwrap().len() - 10).unwrap();
    };
    let faults: [&dyn Fn(&Path); 3] = [&remove, &overwrite, &cut];
    for (part, fault) in ["CURRENT", "MANIFEST", ".sst"].into_iter().flat_map(|part| faults.map(|it| (part, it))) {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path());
        let file = find(dir.path(), part).pop().unwrap();
        fault(&file);
        assert_refused(dir.path(), &file, "Delete nothing");
    }
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path());
    overwrite(&dir.path().join("vouched"));
    assert_refused(dir.path(), "vouched".as_ref(), "holds no messages");
}

#[test]
fn a_lost_database_is_not_replaced_by_an_empty_one() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path());
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    assert_refused(dir.path(), "CURRENT".as_ref(), "Delete nothing");

    // Everything is in the first write-ahead log, and that is lost.
    let dir = tempfile::tempdir().unwrap();
    start(dir.path()).commit(&append(Q, 1, large(1))).unwrap();
    fs::write(find(dir.path(), ".log").pop().unwrap(), []).unwrap();
    assert_refused(dir.path(), "db".as_ref(), "Delete nothing");
}

#[test]
fn a_newer_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    let db = store.rocksdb();
    db.put_cf(db.cf_handle("meta").unwrap(), "n/format", 7u64.to_be_bytes()).unwrap();
    drop(store);
    assert_refused(dir.path(), "format 7".as_ref(), "start the newer version");
}

#[test]
fn wrong_permissions_are_not_mistaken_for_damage() {
    // Root has no privileges in a namespace to which it is not mapped.
    unshared(&["--user"], |directory| {
        for (nth, part) in [".seg", ".sst", "LOCK", "MANIFEST", "vouched"].into_iter().enumerate() {
            let data = directory.join(nth.to_string());
            fill(&data);
            let file = find(&data, part).pop().unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o000)).unwrap();
            assert_refused(&data, &file, "read and write access");
        }
    });
}

#[test]
fn a_read_only_file_system_is_named() {
    unshared(MOUNTS, |data| {
        assert!(mount(&["-t", "tmpfs", "tmpfs"], data));
        fill(data);
        assert!(mount(&["-o", "remount,ro,bind"], data));
        assert_refused(data, "db".as_ref(), "Mount the file system for writing");
    });
}

/// §5.5: the last writes before a pause are recorded too, so that startup detects their loss.
#[test]
fn an_idle_store_records_its_last_sequence_number() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    (1..=3).for_each(|index| store.commit(&append(Q, index, "entry".into())).unwrap());
    let latest = store.rocksdb().latest_sequence_number().to_be_bytes();
    eventually("the recorded sequence number", || fs::read(dir.path().join("vouched")).unwrap().starts_with(&latest));
}

/// §5.5: a node that has lost the end of its log must be able to detect that without its peers.
#[test]
fn the_announced_sequence_number_never_exceeds_the_recorded_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    for index in 1..=20 {
        store.commit(&append(Q, index, "entry".into())).unwrap();
        let announced = store.vouched();
        let file = fs::read(dir.path().join("vouched")).unwrap();
        assert!(announced > 0 && announced.to_be_bytes()[..] <= file[..8], "{announced}");
    }
}
