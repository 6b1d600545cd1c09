//! Findings about the integrity of stored data.

use serde::{Deserialize, Serialize};

/// The kind of an entry in [`Effects::alarms`](super::Effects::alarms).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmKind {
    /// Part of this node's replica is unreadable. It is only logged, because the catalog shows the damage until it is
    /// repaired.
    Damaged,
    /// A table has reached its limit, and has dropped rows. It is only logged.
    Evicted,
    /// The node records it until an operator acknowledges it.
    Incident(IncidentKind),
}

/// An event that an operator must learn of, even if it is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IncidentKind {
    /// Committed data may be missing.
    SuspectedLoss,
    /// The broker found a state that its protocols rule out.
    ViolatedInvariant,
    /// A reader left out stored data that it could not decode or convert.
    SkippedData,
}

impl IncidentKind {
    /// All kinds, the most severe first.
    pub const ALL: [Self; 3] = [Self::SuspectedLoss, Self::ViolatedInvariant, Self::SkippedData];

    /// The kind's name in the API, metrics and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::SuspectedLoss => "suspected-loss",
            Self::ViolatedInvariant => "violated-invariant",
            Self::SkippedData => "skipped-data",
        }
    }
}
