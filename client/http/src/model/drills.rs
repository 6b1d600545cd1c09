//! Drills: what can be started from the management page, and the records of those that were.

use serde::{Deserialize, Serialize};

/// The directory with the drill records, inside the directory of a test cluster.
pub const DRILLS: &str = "drills";

/// `GET /api/drills`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillsView {
    /// The directory of the test cluster; `None` if this cluster is not one, so that nothing can be started.
    pub folder: Option<String>,
    /// The drills that there are.
    pub drills: Vec<DrillRow>,
    /// Those that were started, the latest first.
    pub runs: Vec<DrillRun>,
}

/// A drill of the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillRow {
    /// Its name.
    pub drill: String,
    /// A one-sentence description.
    pub about: String,
    /// Its steps, in order.
    pub steps: Vec<String>,
    /// Why it cannot be carried out on this cluster, if it cannot.
    pub cannot: Option<String>,
}

/// A drill that was started. Its record is a file in `drills` in the cluster's directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillRun {
    /// The name of its file: when it was started, in milliseconds since 1970.
    pub id: u64,
    /// The drill's name.
    pub drill: String,
    /// A one-sentence description.
    pub about: String,
    /// `running`, `passed`, `failed`, or `ended` if it was not carried out to its end.
    pub state: String,
    /// The process that carries it out.
    pub process: u32,
}

/// `GET /api/drills/{id}`: what a drill has done so far, and what it found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillRecord {
    /// Which drill it is.
    #[serde(flatten)]
    pub run: DrillRun,
    /// The steps taken, with their times, in milliseconds since 1970.
    pub told: Vec<Mark>,
    /// When its load began, in milliseconds since 1970.
    pub since: u64,
    /// The load over time.
    pub watch: Watch,
    /// Why it was aborted, if it was.
    pub error: Option<String>,
    /// The findings, as `warren drill --json` prints them.
    pub report: serde_json::Value,
}

/// The record of a drill's load.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The counters, several times a second.
    pub moments: Vec<Moment>,
    /// The steps.
    pub marks: Vec<Mark>,
}

/// The counters at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// Milliseconds since the load began.
    pub at: u64,
    /// Messages confirmed so far.
    pub confirmed: u64,
    /// Messages delivered so far.
    pub delivered: u64,
}

/// Something that was done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// When, in milliseconds.
    pub at: u64,
    /// A description.
    pub what: String,
}
