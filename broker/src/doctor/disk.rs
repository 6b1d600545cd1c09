//! Checks the data directory: permissions, free space, and whether the fsync latency is acceptable and plausible.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use warren_config::{Config, data_directory};

use super::Finding;
use crate::cli::bytes;

const DATA: &str = "data";
const SPACE: &str = "space";
const DISK: &str = "disk";

/// The write before each sync, about the size of a small group commit.
const BLOCK: usize = 4 << 10;
/// Limits on the number and the total duration of the timed syncs.
const SYNCS: usize = 200;
const MAX_SYNC_TEST_TIME: Duration = Duration::from_secs(2);
/// A faster sync cannot have reached the disk.
const TOO_QUICK: Duration = Duration::from_micros(8);
/// Every confirm waits for one sync on each node.
const SLOW_SYNC: Duration = Duration::from_millis(20);

/// Unsuitable file systems, by their Linux magic numbers.
const UNFIT: [(i64, &str); 4] = [
    (0x0102_1994, "tmpfs: its contents are lost on reboot"),
    (0x6969, "NFS: its locking and fsync semantics are not safe for the store"),
    (0xff53_4d42, "CIFS: its locking and fsync semantics are not safe for the store"),
    (0xfe53_4d42, "SMB: its locking and fsync semantics are not safe for the store"),
];

pub(super) fn check(config: &Config) -> Vec<Finding> {
    let data = &config.node.data;
    if let Err(error) = data_directory::check_contents(data) {
        return vec![Finding::problem(DATA, error.to_string(), "the node does not start with this directory")];
    }
    // Before the first start, the nearest existing ancestor stands in for the data directory.
    let Some(directory) = data
        .ancestors()
        .map(|directory| if directory.as_os_str().is_empty() { Path::new(".") } else { directory })
        .find(|directory| directory.exists())
    else {
        return Vec::new();
    };
    // The file keeps its name until the end, because ZFS skips the sync of an unlinked file.
    let (file, _name) = match tempfile::NamedTempFile::new_in(directory) {
        Ok(file) => file.into_parts(),
        Err(error) => {
            let says = format!("{} is not writable: {error}", directory.display());
            return vec![Finding::problem(
                DATA,
                says,
                "run this command as the node's user, who must own the directory",
            )];
        }
    };
    vec![permissions(data, directory), space(config, directory), kind(directory), sync(file, directory)]
}

fn permissions(data: &Path, directory: &Path) -> Finding {
    if data != directory {
        return Finding::ok(DATA, format!("{} will be created at the first start", data.display()));
    }
    let mode = directory.metadata().map_or(0, |directory| directory.permissions().mode());
    match mode & 0o007 {
        0 => Finding::ok(DATA, format!("{} is not accessible to other users", directory.display())),
        _ if !data_directory::is_exposed(data) => {
            Finding::ok(DATA, format!("the messages in {} are not accessible to other users", data.display()))
        }
        _ => {
            let says = format!("{} contains messages and is accessible to all local users", directory.display());
            Finding::warning(DATA, says, format!("chmod o= {}", directory.display()))
        }
    }
}

fn space(config: &Config, directory: &Path) -> Finding {
    let free = warren_node::free(directory).unwrap_or(u64::MAX);
    let limit = config.alarms.min_disk_free(warren_node::memory("self"));
    let says = format!("{} free; publishers are blocked below {}", bytes(free), bytes(limit));
    let advice = "free up disk space, or lower alarms.disk-free-limit";
    match free {
        free if free < limit => Finding::problem(SPACE, says, advice),
        free if free / 2 < limit => Finding::warning(SPACE, says, advice),
        _ => Finding::ok(SPACE, says),
    }
}

fn kind(directory: &Path) -> Finding {
    let kind = rustix::fs::statfs(directory).map_or(0, |system| system.f_type);
    match UNFIT.iter().find(|(unfit, _)| *unfit == kind) {
        Some((_, what)) => {
            let says = format!("{} is on {what}", directory.display());
            Finding::problem(DISK, says, "set node.data to a directory on a local disk")
        }
        None => Finding::ok(DISK, format!("{} is on a local disk", directory.display())),
    }
}

/// Times syncs of a file.
fn sync(mut file: File, directory: &Path) -> Finding {
    let begun = Instant::now();
    let mut took = Vec::with_capacity(SYNCS);
    while took.len() < SYNCS && begun.elapsed() < MAX_SYNC_TEST_TIME {
        let started = Instant::now();
        if let Err(error) = file.write_all(&[0x77; BLOCK]).and_then(|()| file.sync_data()) {
            let says = format!("a write to {} failed: {error}", directory.display());
            return Finding::problem(DISK, says, "see the kernel's log (dmesg)");
        }
        took.push(started.elapsed());
    }
    judge(&mut took)
}

fn judge(took: &mut [Duration]) -> Finding {
    took.sort_unstable();
    let at = |share: usize| took.get(took.len() * share / 100).copied().unwrap_or_default();
    let median = at(50);
    let slowest = at(99);
    let says = format!("fsync latency is {median:.0?} (median), {slowest:.0?} (p99)");
    if median < TOO_QUICK {
        let says = format!("{says}: too fast for a disk, so fsync does not reach it");
        let advice = "confirmed messages may be lost in a power failure: check for a virtual disk that ignores flushes \
         (`cache=unsafe`), libeatmydata, or a file system without barriers";
        return Finding::problem(DISK, says, advice);
    }
    match median > SLOW_SYNC {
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
    fn slow_and_implausibly_fast_syncs_are_reported() {
        let judged = |micros: u64| judge(&mut [Duration::from_micros(micros); 10]).grade;
        assert_eq!([2, 90, 30_000].map(judged), [Grade::Problem, Grade::Ok, Grade::Warning]);
    }

    #[test]
    fn the_data_directory_must_be_private_and_the_check_leaves_no_files() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data = directory.path().join("to/come");
        let about = |config: &Config| {
            let found = check(config);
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
        assert!(check(&config).iter().any(|finding| finding.about == SPACE && finding.grade == Grade::Problem));
    }
}
