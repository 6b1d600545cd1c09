//! The data directory and its disk: who can read it, how much is free, how quick a sync is, and whether it can
//! be true that something is on the disk after one.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use warren_config::Config;

use super::Finding;
use crate::cli::bytes;

const DATA: &str = "data";
const SPACE: &str = "space";
const DISK: &str = "disk";

/// What one sync writes: about as much as a small group commit.
const BLOCK: usize = 4 << 10;
/// How many syncs are timed at most, and for how long.
const SYNCS: usize = 200;
const LONGEST: Duration = Duration::from_secs(2);
/// No disk needs less than this for a write that it really keeps: it takes as long to ask the fastest one.
const TOO_QUICK: Duration = Duration::from_micros(8);
/// Every confirm waits for one sync on each node.
const SLOW: Duration = Duration::from_millis(20);

/// File systems that no data directory should be on, by the numbers that Linux gives them.
const UNFIT: [(i64, &str); 4] = [
    (0x0102_1994, "tmpfs: its contents are lost on reboot"),
    (0x6969, "NFS: its locking and fsync semantics are not safe for the store"),
    (0xff53_4d42, "CIFS: its locking and fsync semantics are not safe for the store"),
    (0xfe53_4d42, "SMB: its locking and fsync semantics are not safe for the store"),
];

pub(super) fn look(config: &Config) -> Vec<Finding> {
    let data = &config.node.data;
    // Before the first start it is made in the nearest directory that is there.
    let Some(folder) = data
        .ancestors()
        .map(|folder| if folder.as_os_str().is_empty() { Path::new(".") } else { folder })
        .find(|folder| folder.exists())
    else {
        return Vec::new();
    };
    let file = match tempfile::tempfile_in(folder) {
        Ok(file) => file,
        Err(error) => {
            let says = format!("{} is not writable: {error}", folder.display());
            return vec![Finding::problem(
                DATA,
                says,
                "run this command as the node's user, who must own the directory",
            )];
        }
    };
    vec![permissions(data, folder), space(config, folder), kind(folder), sync(file, folder)]
}

fn permissions(data: &Path, folder: &Path) -> Finding {
    if data != folder {
        return Finding::ok(DATA, format!("{} will be created at the first start", data.display()));
    }
    let mode = folder.metadata().map_or(0, |folder| folder.permissions().mode());
    match mode & 0o007 {
        0 => Finding::ok(DATA, format!("{} is not accessible to other users", folder.display())),
        _ => {
            let says = format!("{} contains messages and is accessible to all local users", folder.display());
            Finding::warning(DATA, says, format!("chmod o= {}", folder.display()))
        }
    }
}

fn space(config: &Config, folder: &Path) -> Finding {
    let (free, limit) =
        (warren_node::free(folder).unwrap_or(u64::MAX), config.alarms.min_disk_free(warren_node::memory("self")));
    let says = format!("{} free; publishers are blocked below {}", bytes(free), bytes(limit));
    let advice = "free up disk space, or lower alarms.disk-free-limit";
    match free {
        free if free < limit => Finding::problem(SPACE, says, advice),
        free if free / 2 < limit => Finding::warning(SPACE, says, advice),
        _ => Finding::ok(SPACE, says),
    }
}

fn kind(folder: &Path) -> Finding {
    let kind = rustix::fs::statfs(folder).map_or(0, |system| system.f_type);
    match UNFIT.iter().find(|(unfit, _)| *unfit == kind) {
        Some((_, what)) => {
            let says = format!("{} is on {what}", folder.display());
            Finding::problem(DISK, says, "set node.data to a directory on a local disk")
        }
        None => Finding::ok(DISK, format!("{} is on a local disk", folder.display())),
    }
}

/// Times syncs of a file.
fn sync(mut file: File, folder: &Path) -> Finding {
    let (begun, mut took) = (Instant::now(), Vec::with_capacity(SYNCS));
    while took.len() < SYNCS && begun.elapsed() < LONGEST {
        let started = Instant::now();
        if let Err(error) = file.write_all(&[0x77; BLOCK]).and_then(|()| file.sync_data()) {
            let says = format!("a write to {} failed: {error}", folder.display());
            return Finding::problem(DISK, says, "see the kernel's log (dmesg)");
        }
        took.push(started.elapsed());
    }
    judge(&mut took)
}

fn judge(took: &mut [Duration]) -> Finding {
    took.sort_unstable();
    let at = |share: usize| took.get(took.len() * share / 100).copied().unwrap_or_default();
    let (median, slowest) = (at(50), at(99));
    let says = format!("fsync latency is {median:.0?} (median), {slowest:.0?} (p99)");
    if median < TOO_QUICK {
        let says = format!("{says}: too fast for a disk, so fsync does not reach it");
        let advice = "confirmed messages may be lost in a power failure: check for a virtual disk that ignores flushes \
         (`cache=unsafe`), libeatmydata, or a file system without barriers";
        return Finding::problem(DISK, says, advice);
    }
    match median > SLOW {
        true => Finding::warning(DISK, says, "every confirm waits for an fsync: use a disk with lower write latency"),
        false => Finding::ok(DISK, says),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::Grade;
    use super::*;

    #[test]
    fn a_sync_is_neither_slower_nor_quicker_than_a_disk() {
        let judged = |micros: u64| judge(&mut [Duration::from_micros(micros); 10]).grade;
        assert_eq!([2, 90, 30_000].map(judged), [Grade::Problem, Grade::Ok, Grade::Warning]);
    }

    #[test]
    fn a_data_folder_is_for_its_owner_and_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data = folder.path().join("to/come");
        let about = |config: &Config| {
            let found = look(config);
            found.into_iter().find(|finding| finding.about == DATA).unwrap()
        };
        assert!(about(&config).says.ends_with("will be created at the first start"));
        std::fs::create_dir_all(&config.node.data).unwrap();
        for (mode, grade) in [(0o755, Grade::Warning), (0o750, Grade::Ok)] {
            std::fs::set_permissions(&config.node.data, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(about(&config).grade, grade);
        }
        assert_eq!(std::fs::read_dir(&config.node.data).unwrap().count(), 0);
        config.alarms.disk_free_limit = warren_config::Size::bytes(u64::MAX);
        assert!(look(&config).iter().any(|finding| finding.about == SPACE && finding.grade == Grade::Problem));
    }
}
