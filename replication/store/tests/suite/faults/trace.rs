//! Attaches `strace` to a thread of this process, and parses its output.
//!
//! `strace` counts calls per thread. If it followed all threads, the writer would reach each number first, and the
//! calls of the background threads would never be the first to fail.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{PTracer, getpid, set_ptracer};

use crate::eventually;

/// The thread that opens the store and performs the workload.
pub(super) const WRITER: &str = "writer";
pub(super) const RECLAIMER: &str = "reclaimer";
/// RocksDB flushes on its thread of high priority, and compacts on the other.
pub(super) const THREADS: [&str; 5] = [WRITER, RECLAIMER, "sweeper", "rocksdb:high", "rocksdb:low"];

/// The calls that get faults. A question mark lets `strace` ignore a call that the architecture lacks.
const CALLS: &str = "write,pwrite64,pwritev,fsync,fdatasync,?sync_file_range,fallocate,ftruncate,\
                     ?rename,?renameat,renameat2,?unlink,unlinkat,?rmdir,?mkdir,mkdirat";

/// Traces the thread with this name until it ends, and appends its calls to `output`.
pub(super) fn attach(thread: &str, inject: Option<&str>, output: &Path) {
    // Yama otherwise forbids a process to trace its parent. The call fails on a kernel without Yama.
    let _ = set_ptracer(PTracer::ProcessID(getpid()));
    let mut id = None;
    eventually(thread, || {
        let mut tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
        id = tasks.find(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == thread));
        id.is_some()
    });
    let mut strace = Command::new("strace");
    strace.args(["-y", "-s0", "-A", "-e", &format!("trace={CALLS}"), "-o"]).arg(output);
    strace.args(inject.map(|inject| format!("--inject={inject}"))).arg("-p").arg(id.unwrap().file_name());
    let mut messages = BufReader::new(strace.stderr(Stdio::piped()).spawn().unwrap().stderr.unwrap());
    let mut message = String::new();
    messages.read_line(&mut message).unwrap();
    assert!(message.contains("attached"), "{message}");
    // A closed pipe would terminate strace at its next message.
    std::mem::forget(messages);
}

/// A traced system call.
pub(super) struct Call<'a> {
    pub(super) name: &'a str,
    /// The last file in its arguments, relative to the data directory.
    pub(super) file: &'a str,
    pub(super) is_injected: bool,
    pub(super) has_succeeded: bool,
}

impl<'a> Call<'a> {
    /// Parses a line such as `fdatasync(7</tmp/a/data/vouched>) = -1 EIO (Input/output error) (INJECTED)`.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let (name, rest) = line.split_once('(')?;
        let file = rest.rsplit_once("/data/").and_then(|(_, path)| path.split(['>', '"']).next()).unwrap_or(".");
        let has_succeeded = rest.rsplit_once(" = ").is_some_and(|(_, result)| !result.starts_with(['-', '?']));
        Some(Self { name, file, is_injected: rest.ends_with("(INJECTED)"), has_succeeded })
    }

    /// Whether the file is a write-ahead log or a segment.
    pub(super) fn is_on_log(&self) -> bool {
        self.file.starts_with("segments/") || (self.file.starts_with("db/") && self.file.ends_with(".log"))
    }

    /// Whether durability depends on this call, so that its failure must be reported. The store may work around others,
    /// such as the creation of a segment, the deletion of a file, or a write to RocksDB's diagnostic log.
    pub(super) fn is_essential(&self) -> bool {
        let is_data = self.is_on_log() || self.file == "vouched" || self.file.ends_with(".sst");
        (is_data && ["write", "pwrite64", "pwritev", "fdatasync"].contains(&self.name))
            || (self.file.starts_with("aside") && !self.name.starts_with("mkdir"))
    }
}

/// The sequence number of each success in the writer's trace.
pub(super) fn vouched(trace: &str) -> impl Iterator<Item = u64> {
    trace.lines().filter_map(|line| line.strip_prefix("ok ")?.parse().ok())
}

pub(super) fn read_trace(directory: &Path, thread: &str) -> String {
    fs::read_to_string(directory.join(thread)).unwrap_or_default()
}
