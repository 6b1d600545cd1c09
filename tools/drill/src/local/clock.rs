//! Gives nodes their own wall clocks with libfaketime; the machine's clock stays as it is. Other
//! clocks, such as the one that measures leases, are not affected.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use warren_local_cluster::Node;
use warren_trust::Trust;

use super::POLL_INTERVAL;
use super::inject::{Check, check};
use crate::FaultError;
use crate::evidence::Observation;

/// Where distributions install the library, in a directory per architecture.
const LIBRARIES: &str = "/usr/lib";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";
/// The file in a node's directory that sets its clock.
const CLOCK: &str = "clock";
/// How long [`reports_clock`] waits for a node that has just been started.
const STARTUP_WAIT: Duration = Duration::from_secs(10);

/// The path of libfaketime.
pub(super) fn library() -> Result<PathBuf, FaultError> {
    let directories = fs::read_dir(LIBRARIES).into_iter().flatten().flatten();
    directories.map(|directory| directory.path().join(LIBRARY)).find(|path| path.exists()).ok_or(FaultError::NoFaketime)
}

/// The library and the environment variables that give a node its own clock.
pub(super) fn prepare(directory: &Path) -> Result<(PathBuf, [String; 3]), FaultError> {
    let clock = directory.join(CLOCK);
    if !clock.exists() {
        set(directory, 0)?;
    }
    let variables = [
        format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
        // How many seconds a node may take to notice a jump.
        "FAKETIME_CACHE_DURATION=1".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
    ];
    Ok((library()?, variables))
}

/// Sets the node's clock this many seconds ahead of the true time; behind it if negative.
pub(super) fn jump(node: &Node, seconds: i64) -> Result<Check, FaultError> {
    set(&node.directory, seconds)?;
    let name = node.name.clone();
    Ok(check(move |local| {
        local.pid(&name)?;
        Ok(match read(local.node(&name)?) {
            Ok(reading) => reading.compare(seconds),
            Err(reason) => Observation::Pending(format!("the node does not report its clock: {reason}")),
        })
    }))
}

/// Whether a jump of this node's clock could be observed now. A node that starts without a majority does not respond.
pub(crate) fn reports_clock(node: &Node) -> bool {
    let deadline = Instant::now() + STARTUP_WAIT;
    while read(node).is_err() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

fn set(directory: &Path, seconds: i64) -> Result<(), FaultError> {
    // A running node must never read an empty file.
    let clock = directory.join(CLOCK);
    let new = directory.join(CLOCK).with_extension("new");
    fs::write(&new, format!("{seconds:+}\n")).and_then(|()| fs::rename(&new, &clock)).map_err(FaultError::file(&clock))
}

/// The offset of a node's clock from this process's.
struct Reading {
    ahead_ms: i64,
    /// The node has read its clock at some moment of the round trip.
    round_trip: Duration,
}

impl Reading {
    /// Offsets are whole seconds, so a reading counts only if it rules out the neighbouring ones.
    fn compare(&self, seconds: i64) -> Observation {
        let error = Duration::from_millis(self.ahead_ms.abs_diff(seconds.saturating_mul(1000))) + self.round_trip / 2;
        let ahead = self.ahead_ms as f64 / 1000.0;
        let margin = self.round_trip.as_secs_f64() / 2.0;
        let state = format!("the node reports its clock at {ahead:+.2} s (± {margin:.2} s)");
        Observation::of(error < Duration::from_secs(1), state)
    }
}

/// Asks for the node's greeting, which has the system clock from which the node derives the time of its queues.
fn read(node: &Node) -> Result<Reading, Box<dyn std::error::Error>> {
    let secret = node.config.cluster.secret_file.as_deref();
    let trust = secret.map_or_else(|| Ok(Trust::everybody()), |file| Trust::read(file, false))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let address = node.config.membership.listen.to_string();
    let asked = Instant::now();
    let info = runtime.block_on(warren_membership::probe(&address, &trust))?.ok_or("its release is too old")?;
    Ok(Reading { ahead_ms: info.ahead, round_trip: asked.elapsed() })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_a_precise_reading_of_the_new_offset_is_evidence() {
        let is_effect = |ahead_ms, round_trip, seconds| {
            let reading = Reading { ahead_ms, round_trip: Duration::from_millis(round_trip) };
            matches!(reading.compare(seconds), Observation::Effect(_))
        };
        assert!(is_effect(-1900, 400, -2) && is_effect(3_600_001, 2, 3600) && is_effect(3, 10, 0));
        assert!(!is_effect(0, 2, 3600) && !is_effect(0, 2, -2) && !is_effect(2000, 2, 0));
        assert!(!is_effect(2000, 4000, 2), "an unchanged clock that is read late gives the same reading");
    }

    #[test]
    fn the_clock_file_contains_the_offset() {
        let directory = tempfile::tempdir().unwrap();
        for (seconds, expected) in [(3600, "+3600\n"), (-60, "-60\n"), (0, "+0\n")] {
            set(directory.path(), seconds).unwrap();
            assert_eq!(fs::read_to_string(directory.path().join(CLOCK)).unwrap(), expected);
        }
    }
}
