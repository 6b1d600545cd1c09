//! Runs a test in namespaces of its own, in which it may mount small disks.

use std::path::Path;
use std::process::Command;

const INSIDE: &str = "WARREN_TEST_NAMESPACE";

/// The options of `unshare` for a test that mounts a tmpfs.
pub(crate) const MOUNTS: &[&str] = &["--mount", "--map-root-user"];

/// Runs the calling test again under `unshare` with these options, and there calls `test` with an empty directory.
/// The test is skipped if the system does not permit that.
pub(crate) fn unshared(options: &[&str], test: impl FnOnce(&Path)) {
    if let Some(directory) = std::env::var_os(INSIDE) {
        return test(directory.as_ref());
    }
    if !Command::new("unshare").args(options).arg("true").output().is_ok_and(|output| output.status.success()) {
        return eprintln!("skipped: unshare {options:?} is not permitted");
    }
    let (directory, thread) = (tempfile::tempdir().unwrap(), std::thread::current());
    let mut again = Command::new("unshare");
    again.args(options).arg(std::env::current_exe().unwrap()).args(["--exact", thread.name().unwrap(), "--nocapture"]);
    let output = again.env(INSIDE, directory.path()).output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}{stderr}");
    eprint!("{stderr}");
}

/// Runs `mount`, and returns whether it succeeded.
pub(crate) fn mount(arguments: &[&str], at: &Path) -> bool {
    Command::new("mount").args(arguments).arg(at).status().unwrap().success()
}
