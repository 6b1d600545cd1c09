//! The process's limit of open files and sockets (`ulimit -n`, systemd's `LimitNOFILE`), and its division among the
//! parts of a node. Clients can never use the descriptors that are reserved for the store and for peers.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Higher limits are capped at this value, which is more than any node needs.
const MAX_LIMIT: usize = 1 << 20;

/// Raises the limit as far as the system allows without privileges.
pub fn raise() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        // On failure the old limit stays in effect. Components that need more report that themselves.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

/// The limit of open files and sockets.
#[must_use]
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(MAX_LIMIT).min(MAX_LIMIT)
}

/// The number of open descriptors, if the system reports it.
#[must_use]
pub fn open() -> Option<usize> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2, the size of the directory is the number. Earlier kernels report 0.
    if let Some(size) = std::fs::metadata(DIRECTORY).ok().map(|it| it.len()).filter(|size| *size > 0) {
        return usize::try_from(size).ok();
    }
    // One of them is the directory that is being read.
    std::fs::read_dir(DIRECTORY).ok().map(|open| open.count().saturating_sub(1))
}

/// The number of descriptors that each part of a node may have open. The remainder is for peers, links to other
/// brokers, and short-lived files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Table files of the store.
    pub store: i32,
    /// Connections of the management API.
    pub http: usize,
    /// Sockets of AMQP clients.
    pub clients: usize,
}

impl Shares {
    /// Divides this limit.
    #[must_use]
    pub fn of(limit: usize) -> Self {
        let store = (limit / 4).clamp(32, 512);
        let http = (limit / 16).clamp(8, 1024);
        let others = (limit / 8).clamp(32, 256);
        Self {
            store: i32::try_from(store).unwrap_or(i32::MAX),
            http,
            clients: limit.saturating_sub(store + http + others).max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_peers() {
        for limit in [256, 1024, 4096, 65_536, MAX_LIMIT] {
            let Shares { store, http, clients } = Shares::of(limit);
            let taken = usize::try_from(store).unwrap_or(0) + http + clients;
            assert!(taken + 32 <= limit && clients * 2 >= limit, "{limit}: {taken}");
        }
        assert_eq!(Shares::of(1024), Shares { store: 256, http: 64, clients: 576 });
    }

    #[test]
    fn open_descriptors_are_counted() {
        let before = open();
        let files: Vec<_> = (0..50).filter_map(|_| std::fs::File::open("/proc/self/status").ok()).collect();
        // Other tests of this process open and close files, too.
        assert!(open() > before.map(|before| before.saturating_sub(40)), "{before:?}");
        assert!(open() <= Some(limit()) && files.len() == 50);
    }
}
