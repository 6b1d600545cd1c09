//! Holds back publishers when memory or disk run low: compares this node's with their limits, and
//! takes in the other nodes' alarms. An alarm on one live node holds back the publishers of all
//! nodes, since their messages go everywhere. It clears automatically. Only reading from publishing
//! connections stops: mirrors, consumers and acknowledgements continue, as the alarm could not clear
//! otherwise. (`lag.rs`, `file_limit.rs`, `incidents.rs`, membership, the standby service and the watcher of the policy
//! file have alarms that are reported with these, but do not hold back publishers.)

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tracing::{info, warn};
use warren_config::{AlarmConfig, Config, Size};
use warren_http_client::model::Resources;
use warren_membership::{Membership, clock};
use warren_store::DiskSpace;
use warren_trust::Trust;

/// How often memory and disk are measured.
const LOOK: Duration = Duration::from_millis(500);
/// How often the size of the memory is read. That takes several files, and it rarely changes.
const RESIZE_INTERVAL: Duration = Duration::from_secs(10);

/// Names of the alarms for measured resources.
const MEMORY: &str = warren_membership::MEMORY_ALARM;
const DISK: &str = warren_membership::DISK_ALARM;

/// The alarm for a node whose ports for other nodes are open to everybody on its network. It stays
/// for as long as the node runs, and blocks no publisher.
pub(super) fn unguarded(config: &Config, trust: &Trust) -> watch::Receiver<Option<String>> {
    let alarm = (config.is_reachable() && trust.is_open()).then(|| {
        warn!(
            "anyone who can reach peer.listen and membership.listen can join this cluster: set \
             cluster.secret-file, and remove cluster.admit-without-secret once all nodes have the secret"
        );
        "security: nodes are accepted without a secret (cluster.secret-file)".to_owned()
    });
    watch::channel(alarm).1
}

/// Limits the memory for the state of backlogs. The rest of that state moves to disk.
pub(super) fn limit_backlogs(config: &Config) {
    let Resources { memory_limit, disk_free_limit, .. } = measure(&config.alarms, &config.node.data);
    let budget = config.node.backlog_memory.map_or(memory_limit / 2, Size::get);
    warren_broker::storage::spill::enable(&config.node.data, budget, disk_free_limit);
}

/// Watches the resources until the task is dropped.
pub(super) async fn watch(
    membership: Membership,
    mut limits: watch::Receiver<AlarmConfig>,
    data: PathBuf,
    others: [watch::Receiver<Option<String>>; 8],
    blocked: watch::Sender<Option<Arc<str>>>,
    measured: watch::Sender<Resources>,
) {
    let mut reported: Vec<String> = Vec::new();
    let mut own: Vec<String> = Vec::new();
    let mut total = memory("self");
    let mut total_read_at = Instant::now();
    loop {
        if total_read_at.elapsed() >= RESIZE_INTERVAL || !own.is_empty() {
            total = memory("self");
            total_read_at = Instant::now();
        }
        let mut resources = measure_with(total, &limits.borrow_and_update().clone(), &data);
        // Freed memory must not block publishers.
        if resources.memory_used > resources.memory_limit {
            warren_allocator::purge();
            resources.memory_used = resident().unwrap_or(0);
        }
        // No other node can take over from a lone one, so publishers must not use up its reserve, whatever the limit.
        if resources.disk_free == 0 && membership.nodes().len() <= 1 {
            resources.disk_free_limit = resources.disk_free_limit.max(1);
        }
        measured.send_replace(resources);
        let now = alarms(&resources);
        if now != own {
            match now.is_empty() {
                true => info!("resource alarms cleared; publishers are unblocked"),
                false => warn!(alarms = now.join(", "), "resource alarm: publishers are blocked on all nodes"),
            }
            own = now;
        }
        // These alarms block no publishers, or only those of some queues, by other means.
        let all: Vec<String> = own.iter().cloned().chain(others.iter().filter_map(|it| it.borrow().clone())).collect();
        if all != reported {
            membership.set_alarms(all.clone());
            reported = all;
        }
        let reason = reason(&membership, &own);
        blocked.send_if_modified(|blocked| {
            let changed = *blocked != reason;
            *blocked = reason;
            changed
        });
        tokio::select! {
            () = clock::tick(LOOK) => {}
            Ok(()) = limits.changed() => total = memory("self"),
        }
    }
}

/// Why publishers are held back, in RabbitMQ's words; `None` if they are not.
fn reason(membership: &Membership, own: &[String]) -> Option<Arc<str>> {
    let mut raised: Vec<String> = own.to_vec();
    for node in membership.nodes().into_iter().filter(|node| node.alive) {
        raised.extend(node.alarms);
    }
    let low = |alarm: &str| raised.iter().any(|raised| raised == alarm);
    match (low(MEMORY), low(DISK)) {
        (true, true) => Some("low on memory & disk".into()),
        (true, false) => Some(warren_broker::operations::alarm::LOW_ON_MEMORY.into()),
        (false, true) => Some("low on disk".into()),
        (false, false) => None,
    }
}

pub(super) fn measure(limits: &AlarmConfig, data: &Path) -> Resources {
    measure_with(memory("self"), limits, data)
}

/// `total` is the result of [`memory`].
fn measure_with(total: Option<u64>, limits: &AlarmConfig, data: &Path) -> Resources {
    Resources {
        // A resource that cannot be measured raises no alarm.
        memory_used: resident().unwrap_or(0),
        memory_limit: limits.memory_high_watermark.of(total.unwrap_or(u64::MAX)),
        disk_free: DiskSpace::of(data).map_or(u64::MAX, DiskSpace::available),
        disk_free_limit: limits.min_disk_free(total),
    }
}

pub(super) fn alarms(resources: &Resources) -> Vec<String> {
    let low_on_memory = resources.memory_used > resources.memory_limit;
    let low_on_disk = resources.disk_free < resources.disk_free_limit;
    [(low_on_memory, MEMORY), (low_on_disk, DISK)]
        .into_iter()
        .filter(|(raised, _)| *raised)
        .map(|(_, name)| name.to_owned())
        .collect()
}

/// This process's resident memory in bytes, without mapped files. The kernel can evict those, and the program alone can
/// exceed the watermark of a small node.
pub(super) fn resident() -> Option<u64> {
    static STATISTICS: OnceLock<File> = OnceLock::new();
    // A failure is not remembered, because the process may only have run out of files for a moment.
    if STATISTICS.get().is_none() {
        let _ = STATISTICS.set(File::open("/proc/self/statm").ok()?);
    }
    let statistics = STATISTICS.get()?;
    let mut buffer = [0; 256];
    let length = statistics.read_at(&mut buffer, 0).ok()?;
    let pages = str::from_utf8(buffer.get(..length)?).ok()?;
    let mut fields = pages.split_ascii_whitespace().skip(1);
    let resident: u64 = fields.next()?.parse().ok()?;
    let mapped: u64 = fields.next()?.parse().ok()?;
    Some(resident.saturating_sub(mapped) * rustix::param::page_size() as u64)
}

/// The memory available to a process in bytes: the machine's, or less if a control group limits it.
/// `process` is its number, or `self`.
#[must_use]
pub fn memory(process: &str) -> Option<u64> {
    total(Path::new("/"), process)
}

fn total(root: &Path, process: &str) -> Option<u64> {
    let memory = std::fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let line = memory.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: u64 = line.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(group_limit(root, process).map_or(kib * 1024, |limit| limit.min(kib * 1024)))
}

/// The lowest limit of the process's control group and those above it. "max" and missing files set no
/// limit.
fn group_limit(root: &Path, process: &str) -> Option<u64> {
    let groups = std::fs::read_to_string(root.join("proc").join(process).join("cgroup")).ok()?;
    let limit = |file: PathBuf| std::fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    // Version 2 has one hierarchy, `0::/path`; version 1 has one for each controller. A path may contain colons.
    let mounted = root.join("sys/fs/cgroup");
    let (group, mount, name) = groups.lines().find_map(|line| match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        ["0", "", path] => Some((path, mounted.clone(), "memory.max")),
        [_, controllers, path] if controllers.split(',').any(|name| name == "memory") => {
            Some((path, mounted.join("memory"), "memory.limit_in_bytes"))
        }
        _ => None,
    })?;
    // Inside a container the path may be the host's; the container's own group is then the mount.
    let own = Path::new(group.trim_start_matches('/'));
    own.ancestors().filter_map(|above| limit(mount.join(above).join(name))).min()
}

/// Free bytes on the directory's disk.
#[must_use]
pub fn free(directory: &Path) -> Option<u64> {
    DiskSpace::of(directory).map(|space| space.free)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_config::{Share, Size};

    use super::*;

    #[test]
    fn both_resources_are_measured() {
        let calm = AlarmConfig {
            memory_high_watermark: Share::Percent(100),
            disk_free_limit: Size::bytes(0),
            disk_free_limit_relative: None,
        };
        assert!(alarms(&measure(&calm, Path::new("/"))).is_empty());
        let strict =
            AlarmConfig { memory_high_watermark: Share::Percent(0), disk_free_limit: Size::bytes(u64::MAX), ..calm };
        let relative = AlarmConfig { disk_free_limit_relative: Some(2.0), ..calm };
        assert_eq!(measure(&relative, Path::new("/")).disk_free_limit, 2 * memory("self").unwrap());
        assert_eq!(alarms(&measure(&strict, Path::new("/"))), [MEMORY, DISK]);
        assert!(resident().unwrap() < memory("self").unwrap());
    }

    #[test]
    fn a_control_group_may_leave_less_than_the_machine_has() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("proc/meminfo", "MemTotal:       1000 kB\nMemFree: 1 kB\n");
        assert_eq!(total(root.path(), "self"), Some(1_024_000));
        write("proc/self/cgroup", "0::/a/b:c\n");
        write("sys/fs/cgroup/a/b:c/memory.max", "max\n");
        assert_eq!(total(root.path(), "self"), Some(1_024_000));
        write("sys/fs/cgroup/a/memory.max", "5000\n");
        assert_eq!(total(root.path(), "self"), Some(5000));
        write("proc/self/cgroup", "5:cpu:/x\n4:memory:/pod.slice:cri-containerd:x\n");
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "7000\n");
        assert_eq!(total(root.path(), "self"), Some(7000));
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(total(root.path(), "self"), Some(1_024_000));
    }
}
