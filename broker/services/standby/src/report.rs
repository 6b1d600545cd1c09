//! The progress that nodes report to each other.

use serde::{Deserialize, Serialize};
use warren_http_client::model::StandbyLag;
use warren_types::QueueId;

/// The result of comparing queues with those of the active site.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) lag: StandbyLag,
    /// How many queues were compared.
    pub(crate) compared: u64,
    /// The queues that lacked nothing.
    pub(crate) level: Vec<QueueId>,
}

/// One node's last comparison, and its current problems.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report(pub(crate) Comparison, pub(crate) Vec<String>);
