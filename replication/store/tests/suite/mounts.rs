//! Runs a test in namespaces of its own, in which it may mount small disks.

use std::io::{Write, stderr};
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
        return skip(&format!("unshare {} is not permitted", options.join(" ")));
    }
    let directory = tempfile::tempdir().unwrap();
    let thread = std::thread::current();
    let mut again = Command::new("unshare");
    again.args(options).arg(std::env::current_exe().unwrap()).args(["--exact", thread.name().unwrap(), "--nocapture"]);
    let output = again.env(INSIDE, directory.path()).output().unwrap();
    let [results, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success() && results.contains("1 passed"), "{results}{errors}");
    // Not captured, because the test may have been skipped inside.
    stderr().write_all(&output.stderr).unwrap();
}

/// Reports that the calling test cannot run here. Unlike `eprintln!`, this is not captured.
pub(crate) fn skip(why: &str) {
    // The test harness may have begun a line.
    let line = format!("\nSKIPPED: {}: {why}\n", std::thread::current().name().unwrap());
    stderr().write_all(line.as_bytes()).unwrap();
}

/// Runs `mount`, and returns whether it succeeded.
pub(crate) fn mount(arguments: &[&str], at: &Path) -> bool {
    Command::new("mount").args(arguments).arg(at).status().unwrap().success()
}
