//! The machines that processes run on, the paths between them, and the faults of both.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde::Deserialize;
use warren_history::Rng;

/// The value of a process's variable `SIMULATED_MACHINE`, which is empty if it has none.
pub(super) type MachineName = Rc<str>;

/// A correct wall clock's reading, as the time since 1970, while the monotonic clocks read zero.
const WALL_ORIGIN: Duration = Duration::from_secs(1_800_000_000);
/// The ranges of the times of a healthy path and a healthy disk, in microseconds.
const LATENCY_MICROS: (u64, u64) = (50, 400);
const SYNC_MICROS: (u64, u64) = (100, 3_000);

/// Replaces the faults of a machine or a path. Absent fields are healthy.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Fault {
    Machine { name: MachineName, faults: Machine },
    Path { from: MachineName, to: MachineName, faults: Path },
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Machine {
    /// Its processes do not run, but its clocks and its network do.
    is_frozen: bool,
    /// Its processes pause for `pause_ms` after each `run_ms`.
    pause_ms: u64,
    run_ms: u64,
    /// The time that is added to each sync of a file.
    sync_ms: u64,
    /// How far its wall clock is ahead.
    clock_error_ms: i64,
    /// How often these faults have delayed something.
    #[serde(skip)]
    effects: u64,
}

/// One direction between two machines.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Path {
    is_cut: bool,
    delay_ms: u64,
    /// How often these faults have dropped or delayed a packet.
    #[serde(skip)]
    effects: u64,
}

#[derive(Debug)]
pub(super) struct Machines {
    machines: BTreeMap<MachineName, Machine>,
    paths: BTreeMap<(MachineName, MachineName), Path>,
    rng: Rng,
}

impl Machines {
    pub(super) fn new(rng: Rng) -> Self {
        Self { machines: BTreeMap::new(), paths: BTreeMap::new(), rng }
    }

    /// Returns how often the replaced faults have had an effect, by which a test proves that they did.
    pub(super) fn set(&mut self, fault: Fault) -> u64 {
        match fault {
            Fault::Machine { name, faults } => self.machines.insert(name, faults).map_or(0, |old| old.effects),
            Fault::Path { from, to, faults } => self.paths.insert((from, to), faults).map_or(0, |old| old.effects),
        }
    }

    /// The first time from `now` on at which the machine's processes may run; `None` while it is frozen.
    pub(super) fn next_run(&mut self, name: &str, now: Duration) -> Option<Duration> {
        let Some(machine) = self.machines.get_mut(name) else { return Some(now) };
        let period = Duration::from_millis(machine.run_ms + machine.pause_ms);
        let phase = Duration::from_nanos(now.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0) as u64);
        let is_paused = machine.pause_ms > 0 && phase >= Duration::from_millis(machine.run_ms);
        machine.effects += u64::from(is_paused || machine.is_frozen);
        (!machine.is_frozen).then(|| if is_paused { now + (period - phase) } else { now })
    }

    /// The reading of the machine's wall clock, as the time since 1970, minus the true time.
    pub(super) fn wall_origin(&self, name: &str) -> Duration {
        let error = self.machines.get(name).map_or(0, |machine| machine.clock_error_ms);
        Duration::from_millis((WALL_ORIGIN.as_millis() as u64).saturating_add_signed(error))
    }

    pub(super) fn draw_sync_time(&mut self, name: &str) -> Duration {
        let usual = Duration::from_micros(self.rng.between(SYNC_MICROS.0, SYNC_MICROS.1));
        let Some(machine) = self.machines.get_mut(name).filter(|machine| machine.sync_ms > 0) else { return usual };
        machine.effects += 1;
        usual + Duration::from_millis(machine.sync_ms)
    }

    /// Whether a packet is dropped that is sent now.
    pub(super) fn drops(&mut self, from: &MachineName, to: &MachineName) -> bool {
        let cut = self.paths.get_mut(&(Rc::clone(from), Rc::clone(to))).filter(|path| path.is_cut);
        cut.map(|path| path.effects += 1).is_some()
    }

    /// The time that a packet takes.
    pub(super) fn draw_latency(&mut self, from: &MachineName, to: &MachineName) -> Duration {
        if from == to {
            return Duration::ZERO;
        }
        let usual = Duration::from_micros(self.rng.between(LATENCY_MICROS.0, LATENCY_MICROS.1));
        let slow = self.paths.get_mut(&(Rc::clone(from), Rc::clone(to))).filter(|path| path.delay_ms > 0);
        let Some(path) = slow else { return usual };
        path.effects += 1;
        usual + Duration::from_millis(path.delay_ms)
    }
}
