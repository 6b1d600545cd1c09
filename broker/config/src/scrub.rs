//! The options of the scrubber.

use serde::{Deserialize, Serialize};

use crate::units::{Period, Size};

/// `[scrub]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ScrubConfig {
    /// Whether the node verifies its replicas in the background.
    pub enabled: bool,
    /// The most bytes per second that it reads.
    pub bandwidth: Size,
    /// The time from the start of one pass to the start of the next.
    pub interval: Period,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { enabled: true, bandwidth: Size::mib(8), interval: Period::secs(24 * 60 * 60) }
    }
}
